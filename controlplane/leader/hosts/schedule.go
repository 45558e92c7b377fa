package hosts

import (
	"container/heap"
	"math/rand/v2"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

// schedule extends hoststate.Schedule with the delays after failed orders. All delays are multiplied by Scale.
type schedule struct{ hoststate.Schedule }

func newSchedule(scale float64) schedule { return schedule{hoststate.Schedule{Scale: scale}} }

func (s schedule) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * s.Scale) }

// retryDelays are the delays after failed validations, which CAs count per name.
var retryDelays = []time.Duration{time.Minute, 10 * time.Minute, 100 * time.Minute, 24 * time.Hour}

// retryDelay returns the delay after the nth failed attempt, counting from 1.
func (s schedule) retryDelay(n int) time.Duration {
	return s.scaled(retryDelays[min(max(n, 1), len(retryDelays))-1])
}

// outageDelay returns the delay after the nth attempt that failed because the CA or the nodes were unavailable. It is
// short, and jittered because an outage affects all hosts at once.
func (s schedule) outageDelay(n int) time.Duration {
	d := s.scaled(retryDelays[min(max(n, 1), 2)-1])
	return d/2 + time.Duration(rand.Int64N(int64(d)+1))
}

// fallbackDelay returns the jittered delay before an order moves to another CA. It is shorter than the minimum backoff
// of the first CA.
func (s schedule) fallbackDelay() time.Duration {
	return time.Duration(rand.Int64N(int64(s.scaled(minCABackoff/4)) + 1))
}

// checkSchedule schedules hosts for reconciliation. A host is due when it has been marked as changed or its wake time has
// passed.
type checkSchedule struct {
	entries map[fleet.HostName]*scheduleEntry
	due     dueHeap
	marked  []*scheduleEntry
	// waiting is the set of hosts that wait for nodes to acknowledge a certificate.
	waiting map[fleet.HostName]bool
}

// scheduleEntry is the scheduling state of a host.
type scheduleEntry struct {
	host fleet.HostName
	wake time.Time
	// index is the position in the heap, or -1.
	index int
	// marked is set while the entry is in the marked list. checkDNS requests an immediate DNS check. retryOrder
	// requests an immediate attempt of the order.
	marked, checkDNS, retryOrder bool
}

func newCheckSchedule() *checkSchedule {
	return &checkSchedule{entries: map[fleet.HostName]*scheduleEntry{}, waiting: map[fleet.HostName]bool{}}
}

func (b *checkSchedule) entry(h fleet.HostName) *scheduleEntry {
	e := b.entries[h]
	if e == nil {
		e = &scheduleEntry{host: h, index: -1}
		b.entries[h] = e
	}
	return e
}

// mark schedules a host for the next step, ahead of hosts that are due by time.
func (b *checkSchedule) mark(h fleet.HostName) {
	if e := b.entry(h); !e.marked {
		e.marked = true
		b.marked = append(b.marked, e)
	}
}

// requestCheck schedules an immediate check of a host.
func (b *checkSchedule) requestCheck(p checkRequest) {
	b.mark(p.host)
	e := b.entry(p.host)
	e.checkDNS, e.retryOrder = true, e.retryOrder || p.manual
}

// scheduleAt sets or replaces the wake time of a host.
func (b *checkSchedule) scheduleAt(h fleet.HostName, when time.Time) {
	e := b.entry(h)
	e.wake = when
	if e.index >= 0 {
		heap.Fix(&b.due, e.index)
		return
	}
	heap.Push(&b.due, e)
}

// remove deletes a host from the schedule.
func (b *checkSchedule) remove(h fleet.HostName) {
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
func (b *checkSchedule) next(now time.Time, limit int) []*scheduleEntry {
	var out []*scheduleEntry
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
		e, _ := heap.Pop(&b.due).(*scheduleEntry)
		if !e.marked {
			out = append(out, e)
		}
	}
	return out
}

func (b *checkSchedule) hasDue(now time.Time) bool {
	return len(b.due) > 0 && !b.due[0].wake.After(now)
}

// nextWake returns the time at which the next host is due, but no later than latest.
func (b *checkSchedule) nextWake(now, latest time.Time) time.Time {
	switch {
	case len(b.marked) > 0:
		return now
	case len(b.due) > 0 && b.due[0].wake.Before(latest):
		return b.due[0].wake
	}
	return latest
}

// dueHeap is a min-heap of entries by wake time.
type dueHeap []*scheduleEntry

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
	if e, ok := x.(*scheduleEntry); ok {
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

// jobClass is the priority class of a job. Lower values run first.
type jobClass int

const (
	// classRenewal covers order attempts for hosts with a certificate, and classOrder those for hosts without. The two
	// classes share a worker pool that is separate from the other classes.
	classRenewal jobClass = iota
	classOrder
	// classFresh covers handshakes and DNS checks of records that are being set up.
	classFresh
	// classRoutine covers DNS checks of correct records.
	classRoutine
	// classStale covers DNS checks of records that have long been wrong. Their name servers are often slow or gone.
	classStale
	numClasses
)

// classOf returns the class of a DNS check of a host.
func classOf(o fleet.HostObserved, now time.Time, s hoststate.Schedule) jobClass {
	c := classRoutine
	for _, cond := range []fleet.Condition{o.Ownership, o.Routing} {
		switch {
		case cond.State == fleet.ConditionTrue:
		case now.Sub(cond.Since) < time.Duration(float64(hoststate.FreshWindow)*s.Scale):
			return classFresh
		default:
			c = classStale
		}
	}
	return c
}

// queues holds the waiting jobs by class and tracks the running jobs. Per-class limits prevent starvation.
type queues struct {
	waiting [numClasses]*fairQueue
	// limits caps the running jobs per class. In addition, the workers field caps all order attempts together, and the
	// lookups field caps all other jobs together.
	limits  [numClasses]int
	workers int
	lookups int
	busy    map[job]jobClass
	counts  [numClasses]int
}

func newQueues(workers, lookups int) *queues {
	q := &queues{workers: workers, lookups: lookups, busy: map[job]jobClass{}}
	q.limits = [numClasses]int{
		classRenewal: fractionOf(workers, 3, 4), classOrder: workers, classFresh: fractionOf(lookups, 7, 8),
		classRoutine: fractionOf(lookups, 3, 4), classStale: fractionOf(lookups, 1, 2),
	}
	for c := range q.waiting {
		q.waiting[c] = newFairQueue()
	}
	return q
}

func fractionOf(n, num, den int) int { return max(1, n*num/den) }

func (q *queues) add(j job, c jobClass) {
	if _, running := q.busy[j]; !running {
		q.waiting[c].add(j)
	}
}

func (q *queues) isRunning(j job) bool {
	_, ok := q.busy[j]
	return ok
}

// next returns a job for which a worker is free. The caller must call done when the job ends.
func (q *queues) next() (job, bool) {
	for c := range numClasses {
		for q.hasCapacity(c) {
			j, ok := q.waiting[c].next()
			if !ok {
				break
			}
			if q.isRunning(j) { // already running in another class
				continue
			}
			q.busy[j] = c
			q.counts[c]++
			return j, true
		}
	}
	return job{}, false
}

func (q *queues) hasCapacity(c jobClass) bool {
	busy, limit := q.counts[classFresh]+q.counts[classRoutine]+q.counts[classStale], q.lookups
	if c == classRenewal || c == classOrder {
		busy, limit = q.counts[classRenewal]+q.counts[classOrder], q.workers
	}
	return busy < limit && q.counts[c] < q.limits[c]
}

func (q *queues) done(j job) {
	c, ok := q.busy[j]
	if ok {
		delete(q.busy, j)
		q.counts[c]--
	}
}

// fairQueue is a job queue that serves tenants round-robin, so a tenant with 10,000 hosts delays another by only one
// job. Each tenant's jobs are FIFO.
type fairQueue struct {
	jobs    map[fleet.TenantID][]job
	tenants []fleet.TenantID
	queued  map[job]bool
}

func newFairQueue() *fairQueue {
	return &fairQueue{jobs: map[fleet.TenantID][]job{}, queued: map[job]bool{}}
}

// add appends j to its tenant's jobs unless it is already queued.
func (l *fairQueue) add(j job) {
	if l.queued[j] {
		return
	}
	l.queued[j] = true
	if len(l.jobs[j.tenant]) == 0 {
		l.tenants = append(l.tenants, j.tenant)
	}
	l.jobs[j.tenant] = append(l.jobs[j.tenant], j)
}

// next removes and returns the first job of the next tenant.
func (l *fairQueue) next() (j job, ok bool) {
	if len(l.tenants) == 0 {
		return job{}, false
	}
	t := l.tenants[0]
	l.tenants = l.tenants[1:]
	j, rest := l.jobs[t][0], l.jobs[t][1:]
	delete(l.queued, j)
	if len(rest) == 0 {
		delete(l.jobs, t)
		return j, true
	}
	l.jobs[t] = rest
	l.tenants = append(l.tenants, t)
	return j, true
}
