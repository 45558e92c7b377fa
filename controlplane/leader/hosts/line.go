package hosts

import "github.com/edgefleet/edgefleet/fleet"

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
