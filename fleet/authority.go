package fleet

import (
	"net/url"
	"slices"
	"time"
)

// CAState is what the control plane knows of a certificate authority beside its configuration: whether it may be asked,
// and what was asked of it. All members have it, so that a new leader asks no sooner and no more than the last.
type CAState struct {
	// Directory is the URL of its ACME directory.
	Directory string `json:"directory"`
	// Failures counts answers in a row that were none, up to AuthorityAway; Problem is the last of them.
	Failures int    `json:"failures,omitempty"`
	Problem  string `json:"problem,omitempty"`
	// Since is when the first of them came.
	Since time.Time `json:"since,omitzero"`
	// RetryAfter: it is not asked before; it was away. Pause is how long it rested last.
	RetryAfter time.Time     `json:"retry_after,omitzero"`
	Backoff    time.Duration `json:"pause,omitempty"`
	// RateLimitedUntil: it is not asked before; it said so (429).
	RateLimitedUntil time.Time `json:"limited,omitzero"`
	// Orders are the orders that it was asked for, by time.
	Orders []CAOrderCount `json:"orders,omitempty"`
	Meta
}

// CAOrderCount is what was asked of an authority within AuthorityStep from At.
type CAOrderCount struct {
	At time.Time `json:"at"`
	N  int       `json:"n"`
}

// Limits and times of authorities.
const (
	// MaxCAs bounds the authorities that are remembered.
	MaxCAs = 16
	// CAFailureThreshold is after how many answers in a row that were none an authority is away.
	CAFailureThreshold = 3
	// CAOrderWindow is the time over which orders are counted, AuthorityStep the exactness.
	CAOrderWindow = 3 * time.Hour
	CAOrderBucket = 10 * time.Minute
	// FailureWindow is the time over which failed validations of a name are counted, MaxOrderFailures how many are
	// remembered.
	FailureWindow    = time.Hour
	MaxOrderFailures = 16
	// CertificateWindow is the time over which certificates of a registered domain are counted.
	CertificateWindow = 7 * 24 * time.Hour
)

// IsUnavailable reports whether the authority has not answered for so often that another is asked.
func (a CAState) IsUnavailable() bool { return a.Failures >= CAFailureThreshold }

// RecordOrder adds an order.
func (a CAState) RecordOrder(now time.Time) CAState {
	at := now.UTC().Truncate(CAOrderBucket)
	a.Orders = slices.DeleteFunc(slices.Clone(a.Orders), func(c CAOrderCount) bool { return !c.inWindow(now) })
	if n := len(a.Orders); n > 0 && a.Orders[n-1].At.Equal(at) {
		a.Orders[n-1].N++
		return a
	}
	a.Orders = append(a.Orders, CAOrderCount{At: at, N: 1})
	return a
}

// inWindow reports whether any of c may lie within the window.
func (c CAOrderCount) inWindow(now time.Time) bool {
	return now.Before(c.At.Add(CAOrderBucket + CAOrderWindow))
}

// RecentOrders is how many orders count now, and, if these are limit or more, when fewer than limit will.
func (a CAState) RecentOrders(now time.Time, limit int) (n int, free time.Time) {
	for _, c := range a.Orders {
		if c.inWindow(now) {
			n += c.N
		}
	}
	over := n - limit
	for _, c := range a.Orders {
		if over < 0 || !c.inWindow(now) {
			continue
		}
		over -= c.N
		free = c.At.Add(CAOrderBucket + CAOrderWindow)
	}
	return n, free
}

// CAName is how people are told of the authority with a directory: by its host.
func CAName(directory string) string {
	if u, err := url.Parse(directory); err == nil && u.Host != "" {
		return u.Host
	}
	return directory
}

// RecentFailures are the failed validations of an order that count now.
func (o Order) RecentFailures(now time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(o.FailedValidations), func(t time.Time) bool { return !now.Before(t.Add(FailureWindow)) })
}
