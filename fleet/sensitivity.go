package fleet

// Sensitivity configures how readily the managed rules classify a request as malicious.
type Sensitivity struct {
	// ParanoiaLevel is the level of managed rules to apply, from 1 (fewest false positives) to 4 (all rules). 0 selects
	// the node's default, normally 1.
	ParanoiaLevel int `json:"paranoia_level,omitempty" yaml:"paranoia_level,omitempty" minimum:"0" maximum:"4" doc:"level of managed rules, from 1 (fewest false positives) to 4 (all rules); 0 selects the node's default, normally 1"`
	// Threshold is the anomaly score at which a request is malicious. A single critical match scores 5, the default.
	Threshold int `json:"threshold,omitempty" yaml:"threshold,omitempty" minimum:"0" maximum:"10000" doc:"anomaly score at which a request is malicious; a single critical match scores 5; default 5"`
	// InspectResponses reports whether the start of origin responses is inspected for database errors, source code and
	// web shells.
	InspectResponses bool `json:"inspect_responses,omitempty" yaml:"inspect_responses,omitempty" doc:"inspect the start of origin responses for database errors, source code and web shells"`
}

const (
	// MaxParanoiaLevel is the level that enables all managed rules.
	MaxParanoiaLevel = 4
	// DefaultThreshold is the score of a single critical match.
	DefaultThreshold = 5
	// MaxThreshold is the maximum value of Sensitivity.Threshold.
	MaxThreshold = 10_000
)

// Validate checks s.
func (s Sensitivity) Validate() error {
	if s.ParanoiaLevel < 0 || s.ParanoiaLevel > MaxParanoiaLevel {
		return Invalid("sensitivity.paranoia_level", "invalid paranoia level %d: use 1 to %d, or 0 for the node's default", s.ParanoiaLevel, MaxParanoiaLevel)
	}
	if s.Threshold < 0 || s.Threshold > MaxThreshold {
		return Invalid("sensitivity.threshold", "invalid threshold %d: use 1 to %d, or 0 for the default of %d", s.Threshold, MaxThreshold, DefaultThreshold)
	}
	return nil
}
