package hosts

import (
	"container/heap"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// agenda schedules hosts for reconciliation. A host is due when it has been marked as changed or its wake time has
// passed.
type agenda struct {
	entries map[fleet.HostName]*agendaEntry
	due     dueHeap
	marked  []*agendaEntry
	// waiting is the set of hosts that wait for nodes to acknowledge a certificate.
	waiting map[fleet.HostName]bool
}

// agendaEntry is the scheduling state of a host.
type agendaEntry struct {
	host fleet.HostName
	wake time.Time
	// index is the position in the heap, or -1.
	index int
	// marked is set while the entry is in the marked list, checkDNS requests an immediate DNS check, and retryOrder an
	// immediate attempt of the order.
	marked, checkDNS, retryOrder bool
}

func newAgenda() *agenda {
	return &agenda{entries: map[fleet.HostName]*agendaEntry{}, waiting: map[fleet.HostName]bool{}}
}

func (b *agenda) entry(h fleet.HostName) *agendaEntry {
	e := b.entries[h]
	if e == nil {
		e = &agendaEntry{host: h, index: -1}
		b.entries[h] = e
	}
	return e
}

// mark schedules a host for the next step, ahead of hosts that are due by time.
func (b *agenda) mark(h fleet.HostName) {
	if e := b.entry(h); !e.marked {
		e.marked = true
		b.marked = append(b.marked, e)
	}
}

// requestCheck schedules an immediate check of a host.
func (b *agenda) requestCheck(p checkRequest) {
	b.mark(p.host)
	e := b.entry(p.host)
	e.checkDNS, e.retryOrder = true, e.retryOrder || p.manual
}

// scheduleAt sets or replaces the wake time of a host.
func (b *agenda) scheduleAt(h fleet.HostName, when time.Time) {
	e := b.entry(h)
	e.wake = when
	if e.index >= 0 {
		heap.Fix(&b.due, e.index)
		return
	}
	heap.Push(&b.due, e)
}

// remove deletes a host from the agenda.
func (b *agenda) remove(h fleet.HostName) {
	e := b.entries[h]
	if e == nil {
		return
	}
	if e.index >= 0 {
		heap.Remove(&b.due, e.index)
	}
	delete(b.entries, h)
	delete(b.waiting, h)
}

// next removes and returns up to limit due hosts. Marked hosts come first, in FIFO order, but a quarter of the limit is
// reserved for the hosts that have been due longest.
func (b *agenda) next(now time.Time, limit int) []*agendaEntry {
	var out []*agendaEntry
	for len(b.marked) > 0 && (len(out) < limit*3/4 || !b.hasDue(now) && len(out) < limit) {
		e := b.marked[0]
		b.marked[0] = nil
		b.marked = b.marked[1:]
		e.marked = false
		if b.entries[e.host] == e { // skip entries that were removed after being marked
			out = append(out, e)
		}
	}
	for b.hasDue(now) && len(out) < limit {
		e, _ := heap.Pop(&b.due).(*agendaEntry)
		if !e.marked {
			out = append(out, e)
		}
	}
	return out
}

func (b *agenda) hasDue(now time.Time) bool { return len(b.due) > 0 && !b.due[0].wake.After(now) }

// nextWake returns the time at which the next host is due, but no later than latest.
func (b *agenda) nextWake(now, latest time.Time) time.Time {
	switch {
	case len(b.marked) > 0:
		return now
	case len(b.due) > 0 && b.due[0].wake.Before(latest):
		return b.due[0].wake
	}
	return latest
}

// dueHeap is a min-heap of entries by wake time.
type dueHeap []*agendaEntry

// Len implements heap.Interface.
func (d dueHeap) Len() int { return len(d) }

// Less implements heap.Interface.
func (d dueHeap) Less(i, j int) bool {
	if d[i].wake.Equal(d[j].wake) {
		return d[i].host < d[j].host
	}
	return d[i].wake.Before(d[j].wake)
}

// Swap implements heap.Interface.
func (d dueHeap) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].index, d[j].index = i, j
}

// Push implements heap.Interface.
func (d *dueHeap) Push(x any) {
	if e, ok := x.(*agendaEntry); ok {
		e.index = len(*d)
		*d = append(*d, e)
	}
}

// Pop implements heap.Interface.
func (d *dueHeap) Pop() any {
	old := *d
	e := old[len(old)-1]
	old[len(old)-1] = nil
	*d = old[:len(old)-1]
	e.index = -1
	return e
}
