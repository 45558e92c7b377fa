package fleet

import "time"

// RateLimit limits the rate of requests that share a key. Each node counts locally and exchanges counts with the other
// nodes every few seconds.
type RateLimit struct {
	// Requests is the number of requests allowed per period, from 1 to 1,000,000.
	Requests int `json:"requests" yaml:"requests"`
	// PerSeconds is the length of the period in seconds, at most 86,400. The default is 1.
	PerSeconds int `json:"per_seconds,omitempty" yaml:"per_seconds,omitempty"`
	// Burst is the number of requests allowed at once. The default is the number allowed per period.
	Burst int `json:"burst,omitempty" yaml:"burst,omitempty"`
	// DelayMS is the maximum time in milliseconds, up to 5,000, that an excess request is queued. A request that would
	// wait longer is rejected.
	DelayMS int `json:"delay_ms,omitempty" yaml:"delay_ms,omitempty"`
	// Status is the HTTP status for rejected requests, from 400 to 599. The default is 429.
	Status int `json:"status,omitempty" yaml:"status,omitempty"`
}

// Interval returns the time between requests at the sustained rate.
func (l RateLimit) Interval() time.Duration {
	return time.Duration(max(1, l.PerSeconds)) * time.Second / time.Duration(max(1, l.Requests))
}

// EffectiveBurst returns Burst with the default applied.
func (l RateLimit) EffectiveBurst() int {
	if l.Burst > 0 {
		return l.Burst
	}
	return l.Requests
}

// Delay returns DelayMS as a duration.
func (l RateLimit) Delay() time.Duration { return time.Duration(l.DelayMS) * time.Millisecond }

func (l RateLimit) validate() error {
	for _, f := range []struct {
		name                string
		n, minimum, maximum int
	}{
		{"rate_limit.requests", l.Requests, 1, 1_000_000},
		{"rate_limit.per_seconds", l.PerSeconds, 0, 86_400},
		{"rate_limit.burst", l.Burst, 0, 1_000_000},
		{"rate_limit.delay_ms", l.DelayMS, 0, 5_000},
	} {
		if f.n < f.minimum || f.n > f.maximum {
			return Invalid(f.name, "%d is out of range: use %d to %d", f.n, f.minimum, f.maximum)
		}
	}
	if l.Status != 0 && (l.Status < 400 || l.Status > 599) {
		return Invalid("rate_limit.status", "%d is not an error status: use 400 to 599, or omit it for 429", l.Status)
	}
	return nil
}
