package cli

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

// sensitivity are the flags for how much it takes for the managed rules to call a request malicious.
type sensitivity struct {
	cmd              *cobra.Command
	level, threshold int
	responses        bool
}

func sensitivityFlags(cmd *cobra.Command) *sensitivity {
	s := &sensitivity{cmd: cmd}
	f := cmd.Flags()
	f.IntVar(&s.level, "paranoia-level", 0, "managed rules that look at requests: 1 (seldom mistake people for attackers) to 4 (all); 0 for the nodes' own level")
	f.IntVar(&s.threshold, "threshold", 0, "score from which the managed rules call a request malicious; one attack scores 5; 0 for 5")
	f.BoolVar(&s.responses, "inspect-responses", false, "look for error messages of databases, source code and web shells in what the origin answers; =false ends it")
	return s
}

func (s *sensitivity) given() bool {
	return s.cmd.Flags().Changed("paranoia-level") || s.cmd.Flags().Changed("threshold") || s.cmd.Flags().Changed("inspect-responses")
}

// on is the host's sensitivity with what was given.
func (s *sensitivity) on(was fleet.Sensitivity) (fleet.Sensitivity, error) {
	if s.cmd.Flags().Changed("paranoia-level") {
		was.ParanoiaLevel = s.level
	}
	if s.cmd.Flags().Changed("threshold") {
		was.Threshold = s.threshold
	}
	if s.cmd.Flags().Changed("inspect-responses") {
		was.InspectResponses = s.responses
	}
	return was, was.Validate()
}

func sensitivityText(s fleet.Sensitivity) string {
	level := "the nodes' paranoia level"
	if s.ParanoiaLevel > 0 {
		level = fmt.Sprintf("paranoia level %d", s.ParanoiaLevel)
	}
	if s.InspectResponses {
		level += " for requests and responses"
	}
	return fmt.Sprintf("%s, malicious from a score of %d", level, cmp.Or(s.Threshold, fleet.DefaultThreshold))
}
