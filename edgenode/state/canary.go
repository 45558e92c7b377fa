package state

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Canary tracks the effect of a tenant's change on one host while this node is its group's canary. It detects a
// lockout, in which requests that had no findings before the change are blocked and no client gets through. It is safe
// for concurrent use.
type Canary struct {
	// Before is the host as it was before the change.
	Before *Host
	// applyCount identifies the manifest set that brought the change, and start is when it was applied.
	applyCount uint64
	start      time.Time

	passed    atomic.Bool
	lockedOut atomic.Int64

	mu      sync.Mutex
	clients map[netip.Addr]bool
}

const (
	// maxBlocked limits the blocked clients that a canary evaluates.
	maxBlocked = 1000
	// baselineAfter is how long a change that locks out clients must run before it becomes the baseline for the next
	// change.
	baselineAfter = time.Minute
)

// RecordPass records that a client got through.
func (t *Canary) RecordPass() { t.passed.Store(true) }

// ShouldCompare reports whether a client's blocked request should be inspected again with the previous rules. It
// returns true once per client, until any client gets through.
func (t *Canary) ShouldCompare(client netip.Addr) bool {
	if t.passed.Load() {
		return false
	}
	if client.Is6() { // a client can use any address in its /64
		p, _ := client.Prefix(64)
		client = p.Addr()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.clients[client] || len(t.clients) == maxBlocked {
		return false
	}
	if t.clients == nil {
		t.clients = map[netip.Addr]bool{}
	}
	t.clients[client] = true
	return true
}

// RecordLockout counts a blocked client whose request had no findings before the change.
func (t *Canary) RecordLockout() { t.lockedOut.Add(1) }

// LockedOut returns the number of locked-out clients, or 0 if any client got through.
func (t *Canary) LockedOut() int {
	if t.passed.Load() {
		return 0
	}
	return int(t.lockedOut.Load())
}

// next returns the canary for a further change to the host old. t may be nil. The baseline of t is retained in two
// cases: its change came in the same manifest set, or its change locked out clients and ran for less than
// baselineAfter.
func (t *Canary) next(old *Host, applyCount uint64) *Canary {
	if t != nil && (t.applyCount == applyCount || t.LockedOut() > 0 && time.Since(t.start) < baselineAfter) {
		old = t.Before
	}
	return &Canary{Before: old, applyCount: applyCount, start: time.Now()}
}

// canaries returns, by host, the changes that this node runs as a canary. before is the previous snapshot, which is nil
// after a restart.
func (s *Store) canaries(before *Snapshot) map[fleet.HostName]*Canary {
	config, ruleset := s.current[fleet.ManifestConfig], s.current[fleet.ManifestRuleset]
	if before == nil || config == nil || !config.isNodeSpecific() && !ruleset.isNodeSpecific() {
		return nil
	}
	canaries := map[fleet.HostName]*Canary{}
	for tenant, p := range config.tenants {
		changed := !s.published[fleet.ManifestConfig].hasBundle(tenant, p.digest) ||
			ruleset != nil && !s.published[fleet.ManifestRuleset].hasBundle(tenant, ruleset.tenants[tenant].digest)
		for _, h := range p.hosts {
			t := before.Canaries[h.Name]
			if old := before.Hosts[h.Name]; changed && old != nil {
				t = t.next(old, s.applyCount)
			}
			if t != nil {
				canaries[h.Name] = t
			}
		}
	}
	return canaries
}

// isNodeSpecific reports whether the manifest is addressed to this node alone, as it is for a canary. t may be nil.
func (t *tree) isNodeSpecific() bool { return t != nil && t.manifest.Node != "" }

// hasBundle reports whether the tenant's bundle has digest d. t may be nil.
func (t *tree) hasBundle(tenant fleet.TenantID, d fleet.Digest) bool {
	return t != nil && t.tenants[tenant].digest == d
}
