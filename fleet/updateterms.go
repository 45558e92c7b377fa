package fleet

import "time"

// LastRing is the ring of the groups that receive releases last. A binary release is available to ring 0 when it is
// published and is then promoted one ring at a time.
const LastRing = 3

// Promotion records the rings that a binary release is available to.
type Promotion struct {
	// Ring is the highest ring, from 0 to 3, whose groups may deploy the release.
	Ring int `json:"ring"`
	// IgnoredFindings is the list of critical findings that were open at the last promotion and overridden.
	IgnoredFindings []string `json:"ignored_findings,omitempty"`
}

// UpdatePolicy is a tenant's restrictions on rollouts. It applies while the tenant is alone in its node group. Where it
// differs from the vendor's policy and freezes, the stricter setting wins. Emergency rollouts ignore the ring and
// windows, but not the hold.
type UpdatePolicy struct {
	// Ring is the earliest ring that the group may be in, from 0 to 3.
	Ring int `json:"ring,omitempty"`
	// Windows is the list of maintenance windows in which nodes may switch. Empty means any time.
	Windows []Window `json:"windows,omitempty"`
	// HoldUntil is the time until which rollouts are held.
	HoldUntil time.Time `json:"hold_until,omitzero"`
	// Pin is a binary release version that is exempt from the hold. With a pin, patch plans and managed rules are also
	// exempt.
	Pin string `json:"pin,omitempty"`
}

// Validate checks the invariants of u.
func (u UpdatePolicy) Validate() error {
	if u.Pin != "" && (!validVersion(u.Pin) || u.HoldUntil.IsZero()) {
		return Invalid("pin", "invalid pin %.40q: specify a version such as 1.4.2 and a hold with an end time", u.Pin)
	}
	if len(u.Windows) > MaxWindows {
		return Invalid("windows", "%d windows; the limit is %d", len(u.Windows), MaxWindows)
	}
	for _, w := range u.Windows {
		if w.Owner != Client {
			return Invalid("windows", "invalid window owner %.40q: a tenant's windows must have the owner %s", string(w.Owner), Client)
		}
		if err := w.validate(); err != nil {
			return err
		}
	}
	return validateRing(u.Ring)
}

// Freeze returns the hold of u as a Freeze. Without a hold, the result has already expired.
func (u UpdatePolicy) Freeze() Freeze {
	f := Freeze{ID: "hold", Owner: Client, Reason: "see 'fleetctl tenant update-policy'", Except: u.Pin, Expires: u.HoldUntil}
	if u.Pin != "" {
		f.ID = "pin"
	}
	return f
}

func validateRing(ring int) error {
	if ring < 0 || ring > LastRing {
		return Invalid("ring", "invalid ring %d: use 0 (receives releases first) to %d", ring, LastRing)
	}
	return nil
}
