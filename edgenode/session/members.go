package session

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
)

// members are the addresses of the control plane.
type members struct {
	dir   string
	fixed []string
	log   *slog.Logger

	mu   sync.Mutex
	list []fleet.Endpoints
	// last is the API address that answered last. It is asked first until stay, because its connection is open.
	last string
	stay time.Time
}

func openMembers(o Options) *members {
	m := &members{dir: o.Dir, fixed: o.ControlPlane, log: o.Telemetry.Logger, list: identity.LearnedMembers(o.Dir)}
	if len(m.list) == 0 {
		m.list = identity.UsableMembers(o.Members)
	}
	return m
}

// learn takes the members of a head set, keeps them for the next start, and returns the NATS addresses if they changed.
func (m *members) learn(ctx context.Context, list []fleet.Endpoints) (servers []string, changed bool) {
	list = identity.UsableMembers(list)
	m.mu.Lock()
	same := slices.Equal(list, m.list)
	if len(list) > 0 && !same {
		m.list = list
	}
	m.mu.Unlock()
	if len(list) == 0 || same {
		return nil, false
	}
	if err := identity.SaveMembers(m.dir, list); err != nil {
		m.log.WarnContext(ctx, "member addresses not stored", "err", err)
	}
	return m.nats(), true
}

// nats are the NATS addresses.
func (m *members) nats() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []string
	for _, e := range m.list {
		if e.NATS != "" {
			out = append(out, e.NATS)
		}
	}
	return out
}

// loyalty is for about how long a node keeps to a member that answers: for a poll, its blobs and the acknowledgement. The next heartbeat goes
// to another, for a member that is cut off answers too, and tells no leader.
const loyalty = 3 * time.Second

// ask calls try with one API address after the other until it succeeds.
func (m *members) ask(try func(address string) error) error {
	var failed error
	for _, address := range m.api() {
		err := try(address)
		if err == nil {
			m.answered(address)
			return nil
		}
		failed = errors.Join(failed, err)
	}
	return cmp.Or(failed, error(errNoMembers))
}

func (m *members) answered(address string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); address != m.last || now.After(m.stay) {
		m.last, m.stay = address, now.Add(jitter(loyalty))
	}
}

// api are the API addresses in the order in which they are asked; the configured ones come last.
func (m *members) api() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	first := slices.IndexFunc(m.list, func(e fleet.Endpoints) bool { return e.API == m.last })
	if first < 0 {
		first = rand.IntN(max(1, len(m.list))) // or all nodes would ask the same
	} else if time.Now().After(m.stay) {
		first++
	}
	var out []string
	for i := range m.list {
		if a := m.list[(first+i)%len(m.list)].API; a != "" {
			out = append(out, a)
		}
	}
	for _, a := range m.fixed {
		if !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}
