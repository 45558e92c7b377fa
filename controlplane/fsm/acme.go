package fsm

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// maxURL is the maximum length of a stored URL from a CA.
const maxURL = 1024

// orderProgress checkpoints an order. It is not audited: the audit log records only the creation, failures and
// completion of an order.
func (p *processor) orderProgress(b *command.OrderProgress) (any, error) {
	o, ok := p.tx.Order(b.ID)
	if !ok || o.State != fleet.OrderQueued {
		return nil, fleet.NewError(fleet.ErrConflict, "order", "order %s is not in progress", b.ID)
	}
	if len(b.URL) > maxURL {
		return nil, fleet.NewError(fleet.ErrTooLarge, "url", "order URL has %d bytes; the limit is %d", len(b.URL), maxURL)
	}
	if b.CA != "" {
		if o.CA = b.CA; b.Submitted && b.URL == "" {
			if err := p.countOrder(b.CA); err != nil {
				return nil, err
			}
		}
	}
	o.Submitted, o.URL, o.Meta = b.Submitted, b.URL, p.meta(o.Meta)
	p.tx.PutOrder(o)
	return o.Order, nil
}

func (p *processor) renewalPlan(b *command.RenewalPlan) (any, error) {
	c, ok := p.tx.Certificate(b.Host)
	if !ok || c.Generation != b.Generation {
		return nil, fleet.NewError(fleet.ErrStale, "certificate", "host %s does not have certificate generation %d",
			b.Host, b.Generation)
	}
	if b.Renewal.At.IsZero() || len(b.Renewal.Explanation) > maxURL {
		return nil, fleet.Invalid("renewal", "a renewal of %s needs a time and an explanation of at most %d bytes",
			b.Host, maxURL)
	}
	c.Renewal = b.Renewal
	p.tx.PutCertificate(c)
	return c.Certificate, nil
}

// lookupCA returns the stored or initial state of the CA with the given directory URL. It fails if a new CA would
// exceed the limit.
func (p *processor) lookupCA(directory string) (fleet.CAState, error) {
	if directory == "" || len(directory) > maxURL {
		return fleet.CAState{}, fleet.Invalid("directory", "directory URL has %d bytes; it must have 1 to %d",
			len(directory), maxURL)
	}
	all := p.tx.CAs()
	i := slices.IndexFunc(all, func(a fleet.CAState) bool { return a.Directory == directory })
	if i >= 0 {
		return all[i], nil
	}
	if len(all) >= fleet.MaxCAs {
		return fleet.CAState{}, fleet.NewError(fleet.ErrTooLarge, "directory", "there are %d CAs; the limit is %d",
			len(all), fleet.MaxCAs)
	}
	return fleet.CAState{Directory: directory}, nil
}

func (p *processor) caObserve(b *command.CAObserve) (any, error) {
	before, err := p.lookupCA(b.CA.Directory)
	if err != nil {
		return nil, err
	}
	if len(b.CA.Problem) > 2*maxURL {
		return nil, fleet.NewError(fleet.ErrTooLarge, "problem", "problem description has %d bytes; the limit is %d",
			len(b.CA.Problem), 2*maxURL)
	}
	a := b.CA
	a.Orders, a.Meta = before.Orders, p.meta(before.Meta)
	a.Failures = min(max(a.Failures, 0), fleet.CAFailureThreshold)
	p.tx.PutCA(a)
	return a, nil
}

// countOrder counts an order that is about to be submitted to a CA.
func (p *processor) countOrder(directory string) error {
	a, err := p.lookupCA(directory)
	if err != nil {
		return err
	}
	a = a.RecordOrder(p.header.Time)
	a.Meta = p.meta(a.Meta)
	p.tx.PutCA(a)
	return nil
}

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
		return nil, fleet.Invalid("until", "invalid lease of %v: it must be positive and at most %v",
			lease.Round(time.Millisecond), fleet.MaxLockLease)
	}
	if held, ok := p.tx.StorageLock(b.Name); ok && held.Holder != b.Holder && held.Until.After(now) {
		return nil, fleet.NewError(fleet.ErrConflict, "lock", "lock %s is held until %s", b.Name,
			held.Until.UTC().Format(time.RFC3339))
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
