package supervisor

import (
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
)

// mailbox stores the latest control plane messages for this node, received through the worker or directly.
type mailbox struct {
	// ready is signaled when there is a message to take.
	ready chan struct{}

	mu  sync.Mutex
	set fleet.ManifestSet
}

func newMailbox() *mailbox { return &mailbox{ready: make(chan struct{}, 1)} }

// put merges set into the mailbox. It never blocks.
func (m *mailbox) put(set fleet.ManifestSet) {
	m.mu.Lock()
	if set.Assignment == nil { // responses may be partial
		set.Assignment = m.set.Assignment
	}
	if set.Incarnation == nil {
		set.Incarnation = m.set.Incarnation
	}
	m.set = set
	m.mu.Unlock()
	select {
	case m.ready <- struct{}{}:
	default:
	}
}

// take returns the contents of the mailbox and empties it.
func (m *mailbox) take() fleet.ManifestSet {
	m.mu.Lock()
	defer m.mu.Unlock()
	set := m.set
	m.set = fleet.ManifestSet{}
	return set
}
