package certstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// lease is how long a lock outlives a crashed holder. A live holder renews it three times per lease.
	lease = 30 * time.Second
	// lockPollInterval is how often a waiter retries a lock. A failed try is only an in-memory read.
	lockPollInterval = 250 * time.Millisecond
	// unlockTimeout limits the time to release a lock, even after the caller's context is canceled.
	unlockTimeout = 5 * time.Second
)

var (
	_ certmagic.TryLocker        = (*Store)(nil)
	_ certmagic.LockLeaseRenewer = (*Store)(nil)
)

// Locks provides named locks with leases, measured by the leader's clock.
type Locks interface {
	// TakeLock durably acquires the named lock for holder or extends holder's lease. It returns false if another holder
	// has an unexpired lease.
	TakeLock(ctx context.Context, name, holder string, lease time.Duration) (bool, error)
	// ReleaseLock releases the named lock. It returns fleet.ErrConflict if holder no longer holds it.
	ReleaseLock(ctx context.Context, name, holder string) error
}

// locks tracks the locks that a Store holds.
type locks struct {
	mu   sync.Mutex
	held map[string]*heldLock
}

// heldLock is an acquired lock. Its lease is renewed until stop is called or the context passed to Lock is done.
type heldLock struct {
	holder string
	stop   context.CancelFunc
	done   chan struct{}
}

// Lock blocks until it acquires the named lock or ctx is done. The lease is renewed until Unlock is called or ctx is
// done. A crashed holder loses the lock when its lease expires.
func (s *Store) Lock(ctx context.Context, name string) error {
	tick := time.NewTicker(lockPollInterval)
	defer tick.Stop()
	for {
		acquired, err := s.TryLock(ctx, name)
		if acquired || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("wait for lock %s: %w", name, context.Cause(ctx))
		}
	}
}

// TryLock is like Lock but returns false instead of waiting.
func (s *Store) TryLock(ctx context.Context, name string) (bool, error) {
	key, err := cleanKey(name)
	if err != nil {
		return false, err
	}
	if ctx.Err() != nil {
		return false, fmt.Errorf("acquire lock %s: %w", name, context.Cause(ctx))
	}
	holder := rand.Text()
	acquired, err := s.kv.TakeLock(ctx, key, holder, lease)
	if err != nil {
		return false, fmt.Errorf("acquire lock %s: %w", name, err)
	}
	if !acquired {
		return false, nil
	}
	renewing, stop := context.WithCancel(ctx)
	h := &heldLock{holder: holder, stop: stop, done: make(chan struct{})}
	s.locks.mu.Lock()
	previous := s.locks.held[key]
	s.locks.held[key] = h
	s.locks.mu.Unlock()
	if previous != nil {
		previous.stop() // its lease has expired, or the lock would not have been free
	}
	go func() {
		defer close(h.done)
		s.renew(renewing, key, holder)
	}()
	return true, nil
}

// renew extends a lease until ctx is done or the lock is lost.
func (s *Store) renew(ctx context.Context, key, holder string) {
	tick := time.NewTicker(lease / 3)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if acquired, err := s.kv.TakeLock(ctx, key, holder, lease); err == nil && !acquired {
			return
		}
	}
}

// RenewLockLease resets the lease of a held lock to leaseDuration, clamped between the default lease and
// fleet.MaxLockLease.
func (s *Store) RenewLockLease(ctx context.Context, lockKey string, leaseDuration time.Duration) error {
	key, err := cleanKey(lockKey)
	if err != nil {
		return err
	}
	s.locks.mu.Lock()
	h := s.locks.held[key]
	s.locks.mu.Unlock()
	if h == nil {
		return errNotHeld(lockKey)
	}
	acquired, err := s.kv.TakeLock(ctx, key, h.holder, min(max(leaseDuration, lease), fleet.MaxLockLease))
	if err != nil {
		return fmt.Errorf("renew lock %s: %w", lockKey, err)
	}
	if !acquired {
		return fleet.NewError(fleet.ErrConflict, "lock",
			"lock %s was lost: its lease expired and another holder acquired it", lockKey)
	}
	return nil
}

// Unlock releases the named lock, even if ctx is done. It returns fleet.ErrConflict if this Store does not hold the
// lock.
func (s *Store) Unlock(ctx context.Context, name string) error {
	key, err := cleanKey(name)
	if err != nil {
		return err
	}
	s.locks.mu.Lock()
	h := s.locks.held[key]
	delete(s.locks.held, key)
	s.locks.mu.Unlock()
	if h == nil {
		return errNotHeld(name)
	}
	h.stop()
	<-h.done
	ctx, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), unlockTimeout,
		errors.New("unlock timed out; the lock will expire with its lease"))
	defer cancel()
	if err := s.kv.ReleaseLock(ctx, key, h.holder); err != nil {
		return fmt.Errorf("unlock %s: %w", name, err)
	}
	return nil
}

func errNotHeld(name string) error {
	return fleet.NewError(fleet.ErrConflict, "lock", "lock %s is not held", name)
}
