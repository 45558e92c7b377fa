package fleet

// Sensitivity is how much it takes for the managed rules to call a request malicious.
type Sensitivity struct {
	// ParanoiaLevel is which rules look at requests; 0 is the node's own.
	ParanoiaLevel int `json:"paranoia_level,omitempty" yaml:"paranoia_level,omitempty" minimum:"0" maximum:"4" doc:"rules that look at requests: 1 are those that seldom mistake people for attackers, 4 are all; 0 is the node's own level, as a rule 1"`
	// Threshold is the score from which a request is malicious; 0 is DefaultThreshold.
	Threshold int `json:"threshold,omitempty" yaml:"threshold,omitempty" minimum:"0" maximum:"10000" doc:"score from which a request is malicious; a match that is an attack by itself scores 5; 0 is 5"`
	// InspectResponses has the managed rules look at what origins answer, too.
	InspectResponses bool `json:"inspect_responses,omitempty" yaml:"inspect_responses,omitempty" doc:"look for error messages of databases, source code and web shells at the beginning of the origin's responses"`
}

const (
	// MaxParanoiaLevel is the level of all managed rules.
	MaxParanoiaLevel = 4
	// DefaultThreshold is the score of one match that is an attack by itself.
	DefaultThreshold = 5
	// MaxThreshold bounds Sensitivity.Threshold.
	MaxThreshold = 10_000
)

// Validate checks s.
func (s Sensitivity) Validate() error {
	if s.ParanoiaLevel < 0 || s.ParanoiaLevel > MaxParanoiaLevel {
		return Invalid("sensitivity.paranoia_level", "%d is not a paranoia level: give 1 to %d, or 0 for the nodes' own", s.ParanoiaLevel, MaxParanoiaLevel)
	}
	if s.Threshold < 0 || s.Threshold > MaxThreshold {
		return Invalid("sensitivity.threshold", "%d is not a threshold: give 1 to %d, or 0 for %d", s.Threshold, MaxThreshold, DefaultThreshold)
	}
	return nil
}
