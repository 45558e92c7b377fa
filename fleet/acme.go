package fleet

import (
	"net/url"
	"slices"
	"time"
)

// CAState is the availability and recent order history of a certificate authority (CA). It is replicated so that a new
// leader continues the backoff and rate limiting of its predecessor.
type CAState struct {
	// Directory is the URL of the CA's ACME directory.
	Directory string `json:"directory"`
	// Failures is the number of consecutive failed requests, capped at 3 (CAFailureThreshold).
	Failures int `json:"failures,omitempty"`
	// Problem is the error of the last failed request.
	Problem string `json:"problem,omitempty"`
	// Since is the time of the first of the consecutive failures.
	Since time.Time `json:"since,omitzero"`
	// RetryAfter is the time until which no requests are sent because the CA was unavailable.
	RetryAfter time.Time `json:"retry_after,omitzero"`
	// Backoff is the most recent backoff duration in nanoseconds.
	Backoff time.Duration `json:"backoff,omitempty"`
	// RateLimitedUntil is the time until which no requests are sent because the CA responded with status 429.
	RateLimitedUntil time.Time `json:"rate_limited_until,omitzero"`
	// Orders is the number of recently submitted orders per time bucket, oldest first.
	Orders []CAOrderCount `json:"orders,omitempty"`
	Meta
}

// CAOrderCount is the number of orders submitted to a CA in one bucket of 10 minutes (CAOrderBucket).
type CAOrderCount struct {
	// At is the start of the bucket.
	At time.Time `json:"at"`
	// N is the number of orders.
	N int `json:"n"`
}

// Limits and accounting windows for CAs.
const (
	// MaxCAs is the maximum number of CAs whose state is stored.
	MaxCAs = 16
	// CAFailureThreshold is the number of consecutive failures after which a CA is considered unavailable.
	CAFailureThreshold = 3
	// CAOrderWindow is the sliding window in which orders are counted, at a resolution of CAOrderBucket.
	CAOrderWindow = 3 * time.Hour
	CAOrderBucket = 10 * time.Minute
	// FailureWindow is the sliding window in which the failed validations of a name are counted. An order stores at
	// most MaxOrderFailures of them.
	FailureWindow    = time.Hour
	MaxOrderFailures = 16
	// CertificateWindow is the sliding window in which the certificates of a registered domain are counted.
	CertificateWindow = 7 * 24 * time.Hour
)

// IsUnavailable reports whether the CA has failed often enough to switch to a fallback CA.
func (a CAState) IsUnavailable() bool { return a.Failures >= CAFailureThreshold }

// RecordOrder returns a with an order added at now and expired buckets removed.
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

// inWindow reports whether the bucket overlaps the order window.
func (c CAOrderCount) inWindow(now time.Time) bool {
	return now.Before(c.At.Add(CAOrderBucket + CAOrderWindow))
}

// RecentOrders returns n, the number of orders in CAOrderWindow. If n is at least limit, free is the time at which the
// count drops below limit. Otherwise, free is zero.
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

// CAName returns the display name of a CA: the host of its directory URL.
func CAName(directory string) string {
	if u, err := url.Parse(directory); err == nil && u.Host != "" {
		return u.Host
	}
	return directory
}

// RecentFailures returns the times of the failed validations within FailureWindow.
func (o Order) RecentFailures(now time.Time) []time.Time {
	return slices.DeleteFunc(slices.Clone(o.FailedValidations), func(t time.Time) bool {
		return !now.Before(t.Add(FailureWindow))
	})
}

// MaxLockLease is the maximum time for which a StorageLock is held without renewal.
const MaxLockLease = 10 * time.Minute

// StorageLock is a leased lock in the ACME client's storage. It is freed when the lease expires, so a crashed holder
// cannot block others.
type StorageLock struct {
	// Name is the name of the lock.
	Name string `json:"name"`
	// Holder is the unique ID of the current acquisition.
	Holder string `json:"holder"`
	// Until is when the lease expires, by the clock of the member that granted it.
	Until time.Time `json:"until"`
}
