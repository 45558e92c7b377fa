package state

import (
	"slices"
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
)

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
