package cli

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

// sensitivity holds the flags that tune the managed rules for a host.
type sensitivity struct {
	cmd              *cobra.Command
	level, threshold int
	responses        bool
}

func sensitivityFlags(cmd *cobra.Command) *sensitivity {
	s := &sensitivity{cmd: cmd}
	f := cmd.Flags()
	f.IntVar(&s.level, "paranoia-level", 0, "paranoia level from 1 (fewest false positives) to 4 (all managed rules); 0 uses the node default")
	f.IntVar(&s.threshold, "threshold", 0, "anomaly score at which a request is malicious; one attack scores 5; 0 restores the default of 5")
	f.BoolVar(&s.responses, "inspect-responses", false, "inspect responses for database errors, source code and web shells; set to false to disable")
	return s
}

func (s *sensitivity) given() bool {
	return s.cmd.Flags().Changed("paranoia-level") || s.cmd.Flags().Changed("threshold") || s.cmd.Flags().Changed("inspect-responses")
}

// apply returns current updated with the flags that were set.
func (s *sensitivity) apply(current fleet.Sensitivity) (fleet.Sensitivity, error) {
	if s.cmd.Flags().Changed("paranoia-level") {
		current.ParanoiaLevel = s.level
	}
	if s.cmd.Flags().Changed("threshold") {
		current.Threshold = s.threshold
	}
	if s.cmd.Flags().Changed("inspect-responses") {
		current.InspectResponses = s.responses
	}
	return current, current.Validate()
}

func sensitivityText(s fleet.Sensitivity) string {
	level := "default paranoia level"
	if s.ParanoiaLevel > 0 {
		level = fmt.Sprintf("paranoia level %d", s.ParanoiaLevel)
	}
	if s.InspectResponses {
		level += " for requests and responses"
	}
	return fmt.Sprintf("%s, anomaly threshold %d", level, cmp.Or(s.Threshold, fleet.DefaultThreshold))
}
