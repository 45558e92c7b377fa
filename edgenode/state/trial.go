package state

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Trial is a tenant's change as one of its hosts sees it, while this node runs it before the others, as the canary of its group. It
// finds out whether the change locks the host's visitors out: whether requests are blocked in which nothing was found before, and
// nobody gets through any more. It is safe for concurrent use.
type Trial struct {
	// Before is the host as it was before the change.
	Before *Host
	// set is the head set that brought the change, began when that was.
	set   uint64
	began time.Time

	open atomic.Bool
	out  atomic.Int64

	mu      sync.Mutex
	clients map[netip.Addr]bool
}

const (
	// maxBlocked bounds the clients that a trial looks at.
	maxBlocked = 1000
	// proven is for how long a change has to run before the next one is held against it, although it locks clients out.
	proven = time.Minute
)

// Pass notes that a visitor gets through.
func (t *Trial) Pass() { t.open.Store(true) }

// Ask reports whether to look at what was found before in a blocked request of a client: once for each client, as long as nobody
// gets through.
func (t *Trial) Ask(client netip.Addr) bool {
	if t.open.Load() {
		return false
	}
	if client.Is6() { // a client has as many addresses as it likes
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

// LockOut counts a client of which a request is blocked in which nothing was found before.
func (t *Trial) LockOut() { t.out.Add(1) }

// LockedOut is how many clients are locked out; 0 if anybody gets through.
func (t *Trial) LockedOut() int {
	if t.open.Load() {
		return 0
	}
	return int(t.out.Load())
}

// next is the trial of one more change; old is the host as it is until then. What a change is held against is what ran well: not one
// that came with the same head set, or that locks clients out and is replaced before the other nodes have it.
func (t *Trial) next(old *Host, set uint64) *Trial {
	if t != nil && (t.set == set || t.LockedOut() > 0 && time.Since(t.began) < proven) {
		old = t.Before
	}
	return &Trial{Before: old, set: set, began: time.Now()}
}

// trials are the changes that this node runs as the canary, by host. before is what was served until now; after a restart nothing is
// known of it.
func (s *Store) trials(before *Snapshot) map[fleet.HostName]*Trial {
	config, ruleset := s.current[fleet.ManifestConfig], s.current[fleet.ManifestRuleset]
	if before == nil || config == nil || !config.own() && !ruleset.own() {
		return nil
	}
	trials := map[fleet.HostName]*Trial{}
	for tenant, p := range config.tenants {
		changed := !s.published[fleet.ManifestConfig].has(tenant, p.digest) || ruleset != nil && !s.published[fleet.ManifestRuleset].has(tenant, ruleset.tenants[tenant].digest)
		for _, h := range p.hosts {
			t := before.Trials[h.Name]
			if old := before.Hosts[h.Name]; changed && old != nil {
				t = t.next(old, s.sets)
			}
			if t != nil {
				trials[h.Name] = t
			}
		}
	}
	return trials
}

// own reports whether the head is this node's own, as a canary's is; t may be nil.
func (t *tree) own() bool { return t != nil && t.head.Node != "" }

// has reports whether a tenant's bundle in the tree is the one with digest d; t may be nil.
func (t *tree) has(tenant fleet.TenantID, d fleet.Digest) bool {
	return t != nil && t.tenants[tenant].digest == d
}
