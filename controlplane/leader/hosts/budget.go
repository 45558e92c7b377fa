package hosts

import (
	"context"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

// Limits are the rate limits of a CA. Zero means unlimited.
type Limits struct {
	// Orders limits the orders of the account per three hours.
	Orders int
	// Failures limits the failed validations per name and hour.
	Failures int
	// Certificates limits the certificates per registered domain and week. Renewals are exempt.
	Certificates int
}

// Reserved returns the part of an order limit that is reserved for renewals, which take priority over new hosts.
func Reserved(orders int) int { return orders / 10 }

// checkBudget returns a deferral if creating o at ca would exceed a rate limit.
func (l *Loop) checkBudget(ca *CA, o fleet.OrderRecord, now time.Time) *deferral {
	v, limits := l.o.State.Read(), ca.Limits
	renewal := o.Generation > 1
	name := fleet.CAName(ca.Directory)
	if limit := limits.Orders; limit > 0 {
		if !renewal {
			limit -= Reserved(limit)
		}
		if n, availableAt := v.CA(ca.Directory).RecentOrders(now, limit); n >= limit {
			return rateLimited(availableAt, "the limit of %d orders per 3 hours at %s is reached (%d are reserved for renewals)", limits.Orders, name, Reserved(limits.Orders))
		}
	}
	if failed := o.RecentFailures(now); limits.Failures > 0 && len(failed) >= limits.Failures {
		return rateLimited(failed[len(failed)-limits.Failures].Add(fleet.FailureWindow), "%d validations of %s failed within an hour, the limit at %s", len(failed), o.Host, name)
	}
	if limits.Certificates > 0 && !renewal {
		domain := hostname.Registered(o.Host)
		if n, availableAt := CountIssued(v, ca.Directory, domain, now, limits.Certificates); n >= limits.Certificates {
			return rateLimited(availableAt, "%s has reached its weekly limit of %d certificates for %s", name, n, domain)
		}
	}
	return nil
}

func rateLimited(until time.Time, format string, args ...any) *deferral {
	return &deferral{reason: fleet.ReasonCARateLimited, message: fmt.Sprintf(format, args...), until: until}
}

// CountedUntil returns when c stops counting against its domain's limit at the given CA, or the zero time if it does
// not count. The window starts with the host's first certificate, regardless of renewals.
func CountedUntil(c fleet.Certificate, directory string, now time.Time) time.Time {
	if at := c.CreatedAt.Add(fleet.CertificateWindow); c.CA == directory && now.Before(at) {
		return at
	}
	return time.Time{}
}

// CountIssued counts the first certificates that a CA issued for a registered domain in the last week. If the count has
// reached limit, it also returns when the oldest certificate leaves the window.
func CountIssued(v *state.View, directory, domain string, now time.Time, limit int) (n int, availableAt time.Time) {
	count := func(h fleet.HostName) {
		c, ok := v.Certificate(h)
		at := CountedUntil(c.Certificate, directory, now)
		if !ok || at.IsZero() {
			return
		}
		n++
		// The oldest certificate leaves the window first.
		if availableAt.IsZero() || at.Before(availableAt) {
			availableAt = at
		}
	}
	count(fleet.HostName(domain))
	for h := range v.HostsBelow(fleet.HostName(domain)) {
		count(h.Name)
	}
	if n < limit {
		availableAt = time.Time{}
	}
	return n, availableAt
}

// saveFunc returns the Save callback of an issuance request. For a new order, it checks the budget and counts the order
// atomically.
func (l *Loop) saveFunc(ca *CA, o fleet.OrderRecord) func(context.Context, bool, string) error {
	return func(ctx context.Context, submitted bool, url string) error {
		if url == "" {
			l.caMu.Lock()
			defer l.caMu.Unlock()
			if w := l.checkBudget(ca, o, l.o.Now()); w != nil {
				return w
			}
		}
		progress := command.OrderProgress{ID: o.ID, Submitted: submitted, URL: url, CA: ca.Directory}
		if _, err := l.o.Proposer.Propose(ctx, leader.Header(loopName, l.o.Now()), progress); err != nil {
			return fmt.Errorf("commit order progress: %w", err)
		}
		return nil
	}
}
