package state

import (
	"context"
	"sync"
)

// writeLock is a pausable mutex that serializes state changes. While it is paused it cannot be acquired, so another
// process can use the state directory.
type writeLock struct {
	sem chan struct{}

	mu sync.Mutex
	// interrupt cancels the holder's context.
	interrupt context.CancelFunc
	paused    bool
}

func newWriteLock() *writeLock { return &writeLock{sem: make(chan struct{}, 1)} }

// acquire waits for the lock and returns false if ctx is done first. The holder must call done to release it.
func (t *writeLock) acquire(ctx context.Context) (lockCtx context.Context, done func(), ok bool) {
	select {
	case t.sem <- struct{}{}:
	case <-ctx.Done():
		return ctx, nil, false
	}
	lockCtx, cancel := context.WithCancel(ctx)
	t.mu.Lock()
	t.interrupt = cancel
	if t.paused {
		cancel()
	}
	t.mu.Unlock()
	return lockCtx, func() { cancel(); <-t.sem }, true
}

// Pause blocks until the store has stopped writing to its directory, so another process can read and modify it until
// Resume. The served state is unchanged. A manifest set that is being applied is aborted and must be offered again.
// Pause and Resume are idempotent and must be called from a single goroutine.
func (s *Store) Pause() {
	if !s.writeLock.setPaused(true) {
		return
	}
	s.writeLock.sem <- struct{}{}
}

// Resume ends a Pause.
func (s *Store) Resume() {
	if s.writeLock.setPaused(false) {
		<-s.writeLock.sem
	}
}

// setPaused sets the paused flag and reports whether it changed.
func (t *writeLock) setPaused(on bool) bool {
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
