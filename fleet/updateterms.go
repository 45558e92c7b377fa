package fleet

import "time"

// LastRing is the ring of the node groups that get releases last. A release of the programs is open to ring 0 once it is published, and is
// promoted from there ring by ring.
const LastRing = 3

// Promotion is how far a release of the programs may go.
type Promotion struct {
	// Ring is the last one whose groups may take it.
	Ring int `json:"ring"`
	// IgnoredFindings names the critical findings that were open when it was promoted last.
	IgnoredFindings []string `json:"ignored_findings,omitempty"`
}

// UpdatePolicy are a customer's say in rollouts. They count while it has its node group to itself, beside the vendor's policy and freezes: the
// more restrictive wins. A rollout for an emergency passes over ring and windows, and not over a hold.
type UpdatePolicy struct {
	// Ring is the earliest in which the group is, 0 to LastRing.
	Ring int `json:"ring,omitempty"`
	// Windows are when nodes may switch; none is always.
	Windows []Window `json:"windows,omitempty"`
	// HoldUntil is until when no rollout goes on. With Pin, that version of the programs does, and so do patches and managed rules.
	HoldUntil time.Time `json:"hold_until,omitzero"`
	Pin       string    `json:"pin,omitempty"`
}

// Validate checks the invariants of u.
func (u UpdatePolicy) Validate() error {
	if u.Pin != "" && (!validVersion(u.Pin) || u.HoldUntil.IsZero()) {
		return Invalid("pin", "a pin to %.40q: give a version such as 1.4.2, and a hold that says until when", u.Pin)
	}
	if len(u.Windows) > MaxWindows {
		return Invalid("windows", "%d windows; the limit is %d", len(u.Windows), MaxWindows)
	}
	for _, w := range u.Windows {
		if w.Owner != Client {
			return Invalid("windows", "a window of %.40q: a customer's have the owner %s", string(w.Owner), Client)
		}
		if err := w.validate(); err != nil {
			return err
		}
	}
	return validateRing(u.Ring)
}

// Freeze is the hold of u; it has expired if there is none.
func (u UpdatePolicy) Freeze() Freeze {
	f := Freeze{ID: "hold", Owner: Client, Reason: "see 'fleetctl tenant update-policy'", Except: u.Pin, Expires: u.HoldUntil}
	if u.Pin != "" {
		f.ID = "pin"
	}
	return f
}

func validateRing(ring int) error {
	if ring < 0 || ring > LastRing {
		return Invalid("ring", "%d is not a ring: give 0, which gets releases first, to %d", ring, LastRing)
	}
	return nil
}
