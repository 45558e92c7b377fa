package fsm

import (
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// maxLockText is the maximum length in bytes of a lock's name and holder.
const maxLockText = 512

// lockAcquire grants a lock that is free, already held by the same holder, or expired at the time of the command. Locks
// are internal to the ACME client and are not audited.
func (p *processor) lockAcquire(b *command.LockAcquire) (any, error) {
	if b.Name == "" || len(b.Name) > maxLockText || b.Holder == "" || len(b.Holder) > maxLockText {
		return nil, fleet.Invalid("lock", "the name and holder of a lock must have 1 to %d bytes", maxLockText)
	}
	now := p.header.Time
	if lease := b.Until.Sub(now); lease <= 0 || lease > fleet.MaxLockLease {
		return nil, fleet.Invalid("until", "invalid lease of %v: it must be positive and at most %v", lease.Round(time.Millisecond), fleet.MaxLockLease)
	}
	if held, ok := p.tx.StorageLock(b.Name); ok && held.Holder != b.Holder && held.Until.After(now) {
		return nil, fleet.NewError(fleet.ErrConflict, "lock", "lock %s is held until %s", b.Name, held.Until.UTC().Format(time.RFC3339))
	}
	for _, l := range p.tx.StorageLocks() {
		if !l.Until.After(now) {
			p.tx.DeleteStorageLock(l.Name) // abandoned locks may never be requested again
		}
	}
	l := fleet.StorageLock{Name: b.Name, Holder: b.Holder, Until: b.Until}
	p.tx.PutStorageLock(l)
	return l, nil
}

func (p *processor) lockRelease(b *command.LockRelease) error {
	held, ok := p.tx.StorageLock(b.Name)
	if !ok || held.Holder != b.Holder {
		return fleet.NewError(fleet.ErrConflict, "lock", "lock %s was lost: its lease expired", b.Name)
	}
	p.tx.DeleteStorageLock(b.Name)
	return nil
}
