package state

import (
	"context"
	"sync"
)

// turn is held by whoever changes the state, one at a time. While it is paused nobody gets it: another process may then use
// the state directory.
type turn struct {
	free chan struct{}

	mu sync.Mutex
	// interrupt ends what the holder waits for.
	interrupt context.CancelFunc
	paused    bool
}

func newTurn() *turn { return &turn{free: make(chan struct{}, 1)} }

// take waits for the turn; false if ctx ends first. Whoever has it calls done at the end.
func (t *turn) take(ctx context.Context) (own context.Context, done func(), ok bool) {
	select {
	case t.free <- struct{}{}:
	case <-ctx.Done():
		return ctx, nil, false
	}
	own, cancel := context.WithCancel(ctx)
	t.mu.Lock()
	t.interrupt = cancel
	if t.paused {
		cancel()
	}
	t.mu.Unlock()
	return own, func() { cancel(); <-t.free }, true
}

// Pause returns once nothing writes to the state directory any more, and nothing will until Resume: another process may read
// and change it. What is served stays. A head set that is being applied is broken off, to be offered again. Pause and Resume
// are called by one goroutine; twice is as once.
func (s *Store) Pause() {
	if !s.turn.pause(true) {
		return
	}
	s.turn.free <- struct{}{}
}

// Resume ends a Pause.
func (s *Store) Resume() {
	if s.turn.pause(false) {
		<-s.turn.free
	}
}

// pause reports whether that is a change.
func (t *turn) pause(on bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.paused == on {
		return false
	}
	t.paused = on
	if on && t.interrupt != nil {
		t.interrupt()
	}
	return true
}
