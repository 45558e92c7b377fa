package hosts

import (
	"math/rand/v2"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
)

// schedule extends hoststate.Schedule with the delays after failed orders. All delays are multiplied by Scale.
type schedule struct{ hoststate.Schedule }

func newSchedule(scale float64) schedule { return schedule{hoststate.Schedule{Scale: scale}} }

func (s schedule) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * s.Scale) }

// retryDelays are the delays after failed validations, which CAs count per name.
var retryDelays = []time.Duration{time.Minute, 10 * time.Minute, 100 * time.Minute, 24 * time.Hour}

// retryDelay returns the delay after the nth failed attempt, counting from 1.
func (s schedule) retryDelay(n int) time.Duration {
	return s.scaled(retryDelays[min(max(n, 1), len(retryDelays))-1])
}

// outageDelay returns the delay after the nth attempt that failed because the CA or the nodes were unavailable. It is
// short, and jittered because an outage affects all hosts at once.
func (s schedule) outageDelay(n int) time.Duration {
	d := s.scaled(retryDelays[min(max(n, 1), 2)-1])
	return d/2 + time.Duration(rand.Int64N(int64(d)+1))
}

// fallbackDelay returns the jittered delay before an order moves to another CA. It is shorter than the minimum backoff
// of the first CA.
func (s schedule) fallbackDelay() time.Duration {
	return time.Duration(rand.Int64N(int64(s.scaled(minCABackoff/4)) + 1))
}
