package integrations

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// boot is one life of a node; its events are numbered without gaps.
type boot struct {
	node fleet.NodeID
	name string
}

// place is where an event of a boot is.
type place struct {
	seq uint64
	at  int64
}

// span are sequence numbers, both ends included.
type span struct{ from, to uint64 }

// queue are the places of a boot's events that are to be sent, by number.
type queue struct {
	places []place
	// through is the last number that was taken.
	through uint64
	// passed are the numbers that were waited for in vain; events with them are still taken if they come.
	passed []span
	// blocked is since when the first place has waited for events before it; zero if it does not.
	blocked time.Time
}

// pending are the places of a tenant's events that are to be sent. The events stay in the store.
type pending struct {
	boots map[boot]*queue
	n     int
}

// holdFor is how long events wait for those that their node numbered before them.
const holdFor = 10 * time.Minute

// newPending begins after marks.
func newPending(marks []fleet.IntegrationCursor) *pending {
	p := &pending{boots: map[boot]*queue{}}
	for _, m := range marks {
		p.boots[boot{m.Node, m.Boot}] = &queue{through: m.Seq}
	}
	return p
}

// add takes a place, unless it was taken before.
func (p *pending) add(at events.Position) {
	if p.took(at.ID) {
		return
	}
	node, name, seq, _ := fleet.ParseEventID(at.ID) // took refuses what is none
	q := p.boots[boot{node, name}]
	if q == nil {
		q = &queue{}
		p.boots[boot{node, name}] = q
	}
	i, found := slices.BinarySearchFunc(q.places, seq, func(o place, seq uint64) int {
		switch {
		case o.seq < seq:
			return -1
		case o.seq > seq:
			return 1
		}
		return 0
	})
	if !found {
		q.places = slices.Insert(q.places, i, place{seq, at.Time.UnixNano()})
		p.n++
	}
}

// waiting are the boots that have places.
func (p *pending) waiting() map[boot]uint64 {
	out := map[boot]uint64{}
	for b, q := range p.boots {
		if len(q.places) > 0 {
			out[b] = 0
		}
	}
	return out
}

// take removes the next places, at most n: a boot's in the order of their numbers, and of the boots' next ones the earliest. No
// place is taken before all that its node numbered before it is settled, but for what was waited for too long.
func (p *pending) take(n int, now time.Time, settled map[boot]uint64) []events.Position {
	free := map[boot]int{}
	for b, through := range settled {
		free[b] = p.boots[b].free(through, now)
	}
	var out []events.Position
	for len(out) < n {
		var next boot
		var first *queue
		for b, left := range free {
			q := p.boots[b]
			if left > 0 && (first == nil || q.places[0].at < first.places[0].at || q.places[0].at == first.places[0].at && (b.node < next.node || b.node == next.node && b.name < next.name)) {
				next, first = b, q
			}
		}
		if first == nil {
			break
		}
		at := first.places[0]
		first.places = first.places[1:]
		first.pass(at.seq)
		free[next]--
		p.n--
		out = append(out, events.Position{Time: time.Unix(0, at.at).UTC(), ID: fleet.NewEventID(next.node, next.name, at.seq)})
	}
	return out
}

// free counts the places that may be taken when all up to through is settled.
func (q *queue) free(through uint64, now time.Time) int {
	n := 0
	for n < len(q.places) && q.places[n].seq <= through {
		n++
	}
	switch {
	case n > 0:
		q.blocked = time.Time{}
	case q.blocked.IsZero():
		q.blocked = now
	case now.Sub(q.blocked) >= holdFor:
		before := max(q.through, through)
		for _, p := range q.places {
			if p.seq > before+1 {
				q.passed = append(q.passed, span{before + 1, p.seq - 1})
			}
			before = max(before, p.seq)
		}
		return len(q.places)
	}
	return n
}

// pass notes that a number was taken.
func (q *queue) pass(seq uint64) {
	q.through = max(q.through, seq)
	for i, s := range q.passed {
		if seq < s.from || seq > s.to {
			continue
		}
		q.passed = slices.Delete(q.passed, i, i+1)
		if seq > s.from {
			q.passed = append(q.passed, span{s.from, seq - 1})
		}
		if seq < s.to {
			q.passed = append(q.passed, span{seq + 1, s.to})
		}
		return
	}
}

// took reports whether an event was taken before.
func (p *pending) took(id fleet.EventID) bool {
	node, name, seq, err := fleet.ParseEventID(id)
	q := p.boots[boot{node, name}]
	return err != nil || q != nil && seq <= q.through && !slices.ContainsFunc(q.passed, func(s span) bool { return seq >= s.from && seq <= s.to })
}
