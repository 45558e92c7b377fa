package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// OrderProgress checkpoints an ACME order before the next request to the CA. The result is a fleet.Order.
	OrderProgress struct {
		ID        fleet.OrderID `json:"id"`
		Submitted bool          `json:"submitted,omitempty"`
		URL       string        `json:"url,omitempty"`
		// CA is the directory URL of the CA. If CA and Submitted are set and URL is empty, the order is counted against
		// that CA.
		CA string `json:"ca,omitempty"`
	}
	// RenewalPlan stores the renewal schedule of a certificate.
	RenewalPlan struct {
		Host       fleet.HostName `json:"host"`
		Generation uint64         `json:"generation"`
		Renewal    fleet.Renewal  `json:"renewal"`
	}
)

// Type implements Body.
func (OrderProgress) Type() Type { return TypeOrderProgress }

// Type implements Body.
func (RenewalPlan) Type() Type { return TypeRenewalPlan }
