package hosts

import (
	"time"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

// jobClass is the priority class of a job. Lower values run first.
type jobClass int

const (
	// classRenewal and classOrder are order attempts for hosts with and without a certificate. They share a separate
	// worker pool.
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
		case now.Sub(cond.Since) < time.Duration(float64(hoststate.Fresh)*s.Scale):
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
	// limits caps the running jobs per class. In addition, workers caps all order attempts and lookups caps all other
	// jobs.
	limits  [numClasses]int
	workers int
	lookups int
	busy    map[job]jobClass
	counts  [numClasses]int
}

func newQueues(workers, lookups int) *queues {
	q := &queues{workers: workers, lookups: lookups, busy: map[job]jobClass{}}
	q.limits = [numClasses]int{classRenewal: fractionOf(workers, 3, 4), classOrder: workers, classFresh: fractionOf(lookups, 7, 8), classRoutine: fractionOf(lookups, 3, 4), classStale: fractionOf(lookups, 1, 2)}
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
