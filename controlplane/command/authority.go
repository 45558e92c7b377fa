package command

import "github.com/edgefleet/edgefleet/fleet"

// CAObserve records the availability of a CA. It preserves the order counts, which OrderProgress maintains. The result
// is the stored CA record.
type CAObserve struct {
	CA fleet.CAState `json:"ca"`
}

// Type implements Body.
func (CAObserve) Type() Type { return TypeCAObserve }
