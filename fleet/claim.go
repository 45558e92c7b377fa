package fleet

import "time"

// ClaimLifetime is how long a tenant has to prove ownership of a host before the host is deleted.
const ClaimLifetime = 14 * 24 * time.Hour

// Unproven reports whether h's tenant has never proved ownership of the name. An unproven host excludes no other tenant.
func (h Host) Unproven() bool { return !h.Desired.ClaimExpiresAt.IsZero() }

// ClaimExpired reports whether h is unproven and its deadline has passed.
func (h Host) ClaimExpired(now time.Time) bool {
	return h.Unproven() && !now.Before(h.Desired.ClaimExpiresAt)
}

// Base returns h without its wildcard label. Two names overlap if their bases are equal or one is below the other.
func (h HostName) Base() HostName {
	base, _ := h.Wildcard()
	return base
}
