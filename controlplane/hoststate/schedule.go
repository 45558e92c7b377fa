package hoststate

import "time"

// Schedule provides the intervals of the state machine, each multiplied by Scale.
type Schedule struct{ Scale float64 }

func (s Schedule) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * s.Scale) }

// dnsBackoff maps the age of a wrong record to the check interval. Most users fix DNS within minutes.
var dnsBackoff = []struct{ until, interval time.Duration }{
	{30 * time.Second, time.Second},
	{2 * time.Minute, 5 * time.Second},
	{10 * time.Minute, 15 * time.Second},
	{time.Hour, time.Minute},
	{24 * time.Hour, 5 * time.Minute},
	{dnsTimeout, time.Hour},
}

const (
	// dnsTimeout is how long a host may wait for correct DNS before it fails or, if it was served, is detached. Checks
	// continue daily after that.
	dnsTimeout = 7 * 24 * time.Hour
	// recheckInterval is the check interval for correct records.
	recheckInterval = time.Hour
	// handshakeRetryInterval is the delay after a failed handshake.
	handshakeRetryInterval = 5 * time.Second
	// FreshWindow is how long a newly wrong record is checked with priority over older ones.
	FreshWindow = time.Hour
)

// DNS returns the delay before the next check of records that have been wrong for the given time.
func (s Schedule) DNS(wrongFor time.Duration) time.Duration {
	for _, p := range dnsBackoff {
		if wrongFor < s.scaled(p.until) {
			return s.scaled(p.interval)
		}
	}
	return s.scaled(24 * time.Hour)
}

// Preflight returns the delay before the next preflight check of an order that has waited for the given time. It
// follows the DNS schedule with a minimum of 5 seconds, because preflight makes many queries.
func (s Schedule) Preflight(waited time.Duration) time.Duration {
	return max(s.DNS(waited), s.scaled(5*time.Second))
}
