package session

import (
	"maps"
	"slices"
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
)

// mailbox stores the latest pushed manifest set for each subject. Each set is complete for its subject, so a slow node
// can skip superseded sets without missing any content.
type mailbox struct {
	// ready is signaled when there is a set to take.
	ready chan struct{}

	mu   sync.Mutex
	sets map[string]fleet.ManifestSet
}

func newMailbox() *mailbox {
	return &mailbox{ready: make(chan struct{}, 1), sets: map[string]fleet.ManifestSet{}}
}

// put replaces the set for subject. It never blocks.
func (m *mailbox) put(subject string, set fleet.ManifestSet) {
	m.mu.Lock()
	m.sets[subject] = set
	m.mu.Unlock()
	trigger(m.ready)
}

// take empties the mailbox. It returns the node's manifests first, because they are newer than the group's.
func (m *mailbox) take() []fleet.ManifestSet {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []fleet.ManifestSet
	for _, subject := range slices.Backward(slices.Sorted(maps.Keys(m.sets))) {
		out = append(out, m.sets[subject])
	}
	clear(m.sets)
	return out
}
