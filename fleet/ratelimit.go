package fleet

import "time"

// RateLimit is how fast requests may come that are counted together. Each node counts by itself, and compares
// with the others every few seconds.
type RateLimit struct {
	// Requests may come in each PerSeconds; 0 is 1 second.
	Requests   int `json:"requests" yaml:"requests"`
	PerSeconds int `json:"per_seconds,omitempty" yaml:"per_seconds,omitempty"`
	// Burst is how many may come at one time; 0 is Requests.
	Burst int `json:"burst,omitempty" yaml:"burst,omitempty"`
	// DelayMS is for how long a request that comes too early waits for its turn, in milliseconds; one that would have to wait
	// longer is refused.
	DelayMS int `json:"delay_ms,omitempty" yaml:"delay_ms,omitempty"`
	// Status is 400 to 599; 0 is 429.
	Status int `json:"status,omitempty" yaml:"status,omitempty"`
}

// Interval is the time between two requests at the limit.
func (l RateLimit) Interval() time.Duration {
	return time.Duration(max(1, l.PerSeconds)) * time.Second / time.Duration(max(1, l.Requests))
}

// EffectiveBurst is how many requests may come at one time.
func (l RateLimit) EffectiveBurst() int {
	if l.Burst > 0 {
		return l.Burst
	}
	return l.Requests
}

// Delay is for how long a request may wait.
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
			return Invalid(f.name, "%d: give %d to %d", f.n, f.minimum, f.maximum)
		}
	}
	if l.Status != 0 && (l.Status < 400 || l.Status > 599) {
		return Invalid("rate_limit.status", "%d is not the status of an error: give 400 to 599, or none for 429", l.Status)
	}
	return nil
}
