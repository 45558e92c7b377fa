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

// members tracks the addresses of the control plane members.
type members struct {
	dir        string
	configured []string
	log        *slog.Logger

	mu   sync.Mutex
	list []fleet.Endpoints
	// last is the API address that responded last. It is preferred until stickyUntil, because its connection is open.
	last        string
	stickyUntil time.Time
}

func openMembers(o Options) *members {
	m := &members{dir: o.Dir, configured: o.ControlPlane, log: o.Telemetry.Logger, list: identity.LearnedMembers(o.Dir)}
	if len(m.list) == 0 {
		m.list = identity.UsableMembers(o.Members)
	}
	return m
}

// update stores the member list from a manifest set and persists it. It returns the NATS addresses if the list changed.
func (m *members) update(ctx context.Context, list []fleet.Endpoints) (servers []string, changed bool) {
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
		m.log.WarnContext(ctx, "failed to store member addresses", "err", err)
	}
	return m.nats(), true
}

// nats returns the NATS addresses.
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

// stickiness is roughly how long a node prefers a responsive member. It is long enough for a poll, its blobs and the
// acknowledgment. It is short so that the next heartbeat goes to another member: a partitioned member still responds,
// but cannot forward reports to the leader.
const stickiness = 3 * time.Second

// tryEach calls try with each API address until a call succeeds.
func (m *members) tryEach(try func(address string) error) error {
	var errs error
	for _, address := range m.api() {
		err := try(address)
		if err == nil {
			m.markResponsive(address)
			return nil
		}
		errs = errors.Join(errs, err)
	}
	return cmp.Or(errs, error(errNoMembers))
}

func (m *members) markResponsive(address string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); address != m.last || now.After(m.stickyUntil) {
		m.last, m.stickyUntil = address, now.Add(jitter(stickiness))
	}
}

// api returns the API addresses in the order to try them, with the configured addresses last.
func (m *members) api() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	first := slices.IndexFunc(m.list, func(e fleet.Endpoints) bool { return e.API == m.last })
	if first < 0 {
		first = rand.IntN(max(1, len(m.list))) // spread the nodes across members
	} else if time.Now().After(m.stickyUntil) {
		first++
	}
	var out []string
	for i := range m.list {
		if a := m.list[(first+i)%len(m.list)].API; a != "" {
			out = append(out, a)
		}
	}
	for _, a := range m.configured {
		if !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}
