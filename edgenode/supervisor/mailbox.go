package supervisor

import (
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
)

// mailbox has what members said of the host since it was emptied, by way of the worker or to the supervisor itself.
type mailbox struct {
	// came has a value when there is something to take.
	came chan struct{}

	mu  sync.Mutex
	set fleet.ManifestSet
}

func newMailbox() *mailbox { return &mailbox{came: make(chan struct{}, 1)} }

// put never blocks.
func (m *mailbox) put(set fleet.ManifestSet) {
	m.mu.Lock()
	if set.Assignment == nil { // not each of them says all
		set.Assignment = m.set.Assignment
	}
	if set.Incarnation == nil {
		set.Incarnation = m.set.Incarnation
	}
	m.set = set
	m.mu.Unlock()
	select {
	case m.came <- struct{}{}:
	default:
	}
}

// take empties the mailbox.
func (m *mailbox) take() fleet.ManifestSet {
	m.mu.Lock()
	defer m.mu.Unlock()
	set := m.set
	m.set = fleet.ManifestSet{}
	return set
}
