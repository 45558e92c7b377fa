package state

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/edgefleet/edgefleet/fleet"
)

// changes tracks the log index of the last change to each table on this member. After a restore, the snapshot's index
// is the lower bound for all tables.
type changes struct {
	base   atomic.Uint64
	tables map[Table]*atomic.Uint64
}

func newChanges() *changes {
	c := &changes{tables: map[Table]*atomic.Uint64{}}
	for _, d := range descriptors {
		c.tables[d.name] = &atomic.Uint64{}
	}
	return c
}

// ChangedAt returns an upper bound for the log index of the last change to any of the tables. It covers every change
// that is visible in a view taken before the call.
func (s *Store) ChangedAt(tables ...Table) uint64 {
	c := s.current.Load().changes
	last := c.base.Load()
	for _, t := range tables {
		last = max(last, c.tables[t].Load())
	}
	return last
}

// markWritten records a write to table.
func (t *Tx) markWritten(table Table) {
	t.writes++
	if t.written == nil {
		t.written = map[Table]bool{}
	}
	t.written[table] = true
}

// recordChanges updates the change index of the tables that t wrote. It must run before the commit becomes visible.
func (t *Tx) recordChanges() {
	index := t.Index()
	for table := range t.written {
		t.gen.changes.tables[table].Store(index)
	}
}

// HostFeed collects the names of hosts whose row, orders, certificate or challenges changed. A watch channel reports
// only that a table changed, which is too coarse for 100,000 hosts.
type HostFeed struct {
	subscribers *subscribers
	wake        chan struct{}
	names       map[fleet.HostName]struct{}
	all         bool
}

// subscribers is the set of a store's open feeds. It survives restores.
type subscribers struct {
	mu    sync.Mutex
	feeds map[*HostFeed]struct{}
}

// SubscribeHosts opens a feed. The first Take reports that all hosts may have changed. The caller must close the feed.
func (s *Store) SubscribeHosts() *HostFeed {
	f := &HostFeed{subscribers: &s.subscribers, wake: make(chan struct{}, 1), names: map[fleet.HostName]struct{}{}, all: true}
	f.wake <- struct{}{}
	f.subscribers.mu.Lock()
	defer f.subscribers.mu.Unlock()
	if f.subscribers.feeds == nil {
		f.subscribers.feeds = map[*HostFeed]struct{}{}
	}
	f.subscribers.feeds[f] = struct{}{}
	return f
}

// Close unsubscribes the feed.
func (f *HostFeed) Close() {
	f.subscribers.mu.Lock()
	defer f.subscribers.mu.Unlock()
	delete(f.subscribers.feeds, f)
}

// Changed returns a channel that is ready when Take has changes to return.
func (f *HostFeed) Changed() <-chan struct{} { return f.wake }

// Take returns the sorted names of the hosts that changed since the last call. If all is true, any host may have
// changed. A view taken after the call includes these changes.
func (f *HostFeed) Take() (names []fleet.HostName, all bool) {
	f.subscribers.mu.Lock()
	defer f.subscribers.mu.Unlock()
	all, f.all = f.all, false
	for n := range f.names {
		names = append(names, n)
	}
	clear(f.names)
	select {
	case <-f.wake:
	default:
	}
	slices.Sort(names)
	return names, all
}

// notify adds the hosts changed by a commit to every feed.
func (fs *subscribers) notify(names map[fleet.HostName]struct{}, all bool) {
	if len(names) == 0 && !all {
		return
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for f := range fs.feeds {
		f.all = f.all || all
		for n := range names {
			f.names[n] = struct{}{}
		}
		select {
		case f.wake <- struct{}{}:
		default: // already signaled
		}
	}
}

// touch records that the transaction changes a host.
func (t *Tx) touch(n fleet.HostName) {
	if t.subscribers == nil { // a restore marks all hosts as changed
		return
	}
	if t.hosts == nil {
		t.hosts = map[fleet.HostName]struct{}{}
	}
	t.hosts[n] = struct{}{}
}

// Reads is the read set of a tracked view. A cache uses it to detect that a derived value is stale.
type Reads struct {
	gen     *generation
	changed []<-chan struct{}
	missed  []missedRead
}

// missedRead is a lookup that found nothing. Its watch channel also fires for neighboring keys, or for the whole table
// if the key has no neighbors. ChangedIn therefore repeats the lookup before it reports a change.
type missedRead struct {
	table   Table
	index   string
	args    []any
	changed <-chan struct{}
}

// Tracked returns a copy of the view that records lookups by ID and lists by index. Paginated reads and the audit log
// are not recorded. The copy is not safe for concurrent use.
func (v *View) Tracked() (*View, *Reads) {
	r := &Reads{gen: v.gen, changed: []<-chan struct{}{v.gen.replaced}}
	return &View{txn: v.txn, gen: v.gen, reads: r}, r
}

// Changed reports whether anything in the read set may have changed. It accounts for every commit that is visible in
// any view.
func (r *Reads) Changed() bool {
	r.gen.commitMu.RLock()
	defer r.gen.commitMu.RUnlock()
	for i := range r.missed {
		if isClosed(r.missed[i].changed) {
			return true
		}
	}
	return r.hitsChanged()
}

// ChangedIn is like Changed but ignores missing objects that are still missing in v. The view must not be older than
// the read set. ChangedIn is not safe for concurrent use.
func (r *Reads) ChangedIn(v *View) bool {
	r.gen.commitMu.RLock()
	defer r.gen.commitMu.RUnlock()
	if r.hitsChanged() {
		return true
	}
	for i := range r.missed {
		m := &r.missed[i]
		if !isClosed(m.changed) {
			continue
		}
		changed, row, err := v.txn.FirstWatch(string(m.table), m.index, m.args...)
		if err != nil || row != nil {
			return true
		}
		m.changed = changed
	}
	return false
}

// hitsChanged reports whether an object or list that was found has changed, or the state was restored.
func (r *Reads) hitsChanged() bool { return slices.ContainsFunc(r.changed, isClosed) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (r *Reads) add(changed <-chan struct{}) {
	if r != nil {
		r.changed = append(r.changed, changed)
	}
}

func (r *Reads) miss(table Table, index string, args []any, changed <-chan struct{}) {
	if r != nil {
		r.missed = append(r.missed, missedRead{table, index, args, changed})
	}
}
