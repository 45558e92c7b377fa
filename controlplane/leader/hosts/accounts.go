package hosts

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// Accounts implements the certstore backend on top of the replicated state. Values are already encrypted when they
// reach it. It is used only on the leader, whose reads see its writes.
type Accounts struct {
	State    *state.Store
	Proposer leader.Proposer
	Now      func() time.Time
}

// Get implements certstore.KV.
func (a *Accounts) Get(_ context.Context, key string) (value []byte, modified time.Time, ok bool, err error) {
	e, ok := a.State.Read().Entry(key)
	return e.Value, e.UpdatedAt, ok, nil
}

// Put implements certstore.KV.
func (a *Accounts) Put(ctx context.Context, key string, value []byte) error {
	if _, err := a.Proposer.Propose(ctx, leader.Header(loopName, a.Now()),
		command.EntryPut{Key: key, Value: value}); err != nil {
		return fmt.Errorf("put entry: %w", err)
	}
	return nil
}

// Delete implements certstore.KV.
func (a *Accounts) Delete(ctx context.Context, key string) error {
	if _, ok := a.State.Read().Entry(key); !ok {
		return nil
	}
	if _, err := a.Proposer.Propose(ctx, leader.Header(loopName, a.Now()), command.EntryDelete{Key: key}); err != nil {
		return fmt.Errorf("delete entry: %w", err)
	}
	return nil
}

// List implements certstore.KV.
func (a *Accounts) List(_ context.Context, prefix string) ([]string, error) {
	var keys []string
	for _, e := range a.State.Read().EntriesBelow(prefix) {
		keys = append(keys, e.Key)
	}
	return keys, nil
}

// TakeLock implements certstore.Locks.
func (a *Accounts) TakeLock(ctx context.Context, lock, holder string, lease time.Duration) (bool, error) {
	now := a.Now()
	if a.lockedByAnother(lock, holder, now) {
		return false, nil // avoid a proposal while the lock is held
	}
	_, err := a.Proposer.Propose(ctx, leader.Header(loopName, now),
		command.LockAcquire{Name: lock, Holder: holder, Until: now.Add(lease)})
	if errors.Is(err, fleet.ErrConflict) && fleet.AsError(err).Field == "lock" {
		return false, nil // another holder won the race
	}
	if err != nil {
		return false, fmt.Errorf("acquire lock: %w", err)
	}
	return true, nil
}

func (a *Accounts) lockedByAnother(lock, holder string, now time.Time) bool {
	l, ok := a.State.Read().StorageLock(lock)
	return ok && l.Holder != holder && l.Until.After(now)
}

// ReleaseLock implements certstore.Locks.
func (a *Accounts) ReleaseLock(ctx context.Context, lock, holder string) error {
	if _, err := a.Proposer.Propose(ctx, leader.Header(loopName, a.Now()),
		command.LockRelease{Name: lock, Holder: holder}); err != nil {
		return fmt.Errorf("release lock: %w", err)
	}
	return nil
}
