// Package pacing throttles background work, such as Raft snapshots and backups, so that CPU time and disk bandwidth
// remain available for requests.
package pacing

import "time"

const (
	// idleFraction is the fraction of elapsed time spent pausing.
	idleFraction = 0.75
	// maxPause limits one pause, so that work that was delayed for another reason is not delayed further.
	maxPause = 100 * time.Millisecond
)

// Pacer inserts pauses between the steps of one task. The zero value is ready to use. It is not safe for concurrent
// use.
type Pacer struct {
	// stepStart is when the previous pause ended.
	stepStart time.Time
}

// Pause sleeps for three times the duration of the previous step, but at most 100ms, or until stop is closed. The first
// call only starts the clock.
func (p *Pacer) Pause(stop <-chan struct{}) {
	if !p.stepStart.IsZero() {
		work := time.Since(p.stepStart)
		pause := time.NewTimer(min(time.Duration(float64(work)*idleFraction/(1-idleFraction)), maxPause))
		defer pause.Stop()
		select {
		case <-pause.C:
		case <-stop:
		}
	}
	p.stepStart = time.Now()
}

// Skip starts the next step without pausing.
func (p *Pacer) Skip() { p.stepStart = time.Now() }
