package testenv

import (
	"testing"
	"time"
)

// Poller waits for a condition that offers no notification. A test package declares its timing once:
//
//	var eventually = testenv.Poller{Timeout: 30 * time.Second, Interval: 10 * time.Millisecond}.Eventually
//
// The condition runs on the caller's goroutine, so it may call t.Fatal. A Poller also works inside a synctest bubble.
type Poller struct {
	// Timeout limits the wait. The condition is checked at least once.
	Timeout time.Duration
	// Interval is the time between checks.
	Interval time.Duration
}

// Poll calls ok until it returns true, and reports whether that happened before the timeout.
func (p Poller) Poll(ok func() bool) bool {
	deadline := time.NewTimer(p.Timeout)
	defer deadline.Stop()
	tick := time.NewTicker(p.Interval)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-deadline.C:
			return false
		}
	}
	return true
}

// Eventually calls ok until it returns true. On timeout it fails the test, naming the condition.
func (p Poller) Eventually(t testing.TB, condition string, ok func() bool) {
	t.Helper()
	if !p.Poll(ok) {
		t.Fatalf("timed out after %s waiting for: %s", p.Timeout, condition)
	}
}

// EventuallySucceeds calls try until it returns nil. On timeout it fails the test with the last error.
func (p Poller) EventuallySucceeds(t testing.TB, condition string, try func() error) {
	t.Helper()
	var err error
	if !p.Poll(func() bool { err = try(); return err == nil }) {
		t.Fatalf("timed out after %s waiting for: %s: %v", p.Timeout, condition, err)
	}
}
