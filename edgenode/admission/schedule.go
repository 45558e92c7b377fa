package admission

import (
	"context"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// baseCost and byteCost estimate the duration of an inspection from the size of its input. The estimate only orders
	// waiting jobs and is replaced by the measured time.
	baseCost = time.Millisecond
	byteCost = 4 * time.Microsecond
	// expensiveCost is the lowest estimate at which a job counts as expensive.
	expensiveCost = 50 * time.Millisecond
	// quotaTime is the threshold of recent inspection time for a heavy client. All jobs of such a client are expensive,
	// whatever their size, and its timeouts count as ErrOverQuota.
	quotaTime = 250 * time.Millisecond
	// waiterBytes is reserved for each waiting job. It stands for the request's goroutine and bookkeeping, and bounds the
	// length of the queue.
	waiterBytes = 16 << 10
)

// job is an inspection that waits for a slot or holds one.
type job struct {
	client   *client
	estimate time.Duration
	// rank orders the jobs of one client: the time at which the job would have finished on an idle node. Cheap jobs
	// overtake expensive ones, but not indefinitely.
	rank time.Time
	// ready is closed when a job that had to wait gets its slot.
	ready              chan struct{}
	started, expensive bool
}

// Run waits for a slot, calls inspect and charges the CPU time to the ticket's client and tenant. size is the number of
// bytes to inspect.
//
// If ctx ends first, Run returns its cause. If the wait times out or the ticket is evicted, Run returns an error that
// wraps ErrOverloaded. In both cases inspect is not called.
func (t *Ticket) Run(ctx context.Context, size int, inspect func()) error {
	estimate := baseCost + time.Duration(size)*byteCost
	j := &job{client: t.client, estimate: estimate, rank: time.Now().Add(estimate)}
	if err := t.acquire(ctx, j); err != nil {
		return err
	}
	// Measure the thread's CPU time. Elapsed time would include waiting for a CPU, which makes light clients look heavy
	// on a saturated node.
	runtime.LockOSThread()
	start := t.controller.cpuTime()
	defer func() {
		used := t.controller.cpuTime() - start
		runtime.UnlockOSThread()
		t.controller.finish(j, used)
	}()
	inspect()
	return nil
}

func threadCPUTime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ts) // fails only for an unknown clock
	return time.Duration(ts.Nano())
}

func (t *Ticket) acquire(ctx context.Context, j *job) error {
	c := t.controller
	if queued, err := t.submit(j); !queued {
		return err
	}
	timeout := time.NewTimer(c.options.Timeout)
	defer timeout.Stop()
	select {
	case <-j.ready:
	case <-timeout.C:
	case <-t.evicted:
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	t.release(waiterBytes)
	if j.started {
		return nil
	}
	c.dequeue(j)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case t.err != nil:
		return t.err
	case t.client.demand() >= quotaTime:
		return ErrOverQuota
	}
	return ErrOverloaded
}

// submit starts j or queues it.
func (t *Ticket) submit(j *job) (queued bool, err error) {
	c, cl := t.controller, t.client
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.err != nil {
		return false, t.err
	}
	// Starting j at once is fair: any queued job that could use the slot would already have been started.
	if c.canStart(j) {
		c.start(j)
		return false, nil
	}
	if err := t.reserve(waiterBytes); err != nil {
		return false, err
	}
	j.ready = make(chan struct{})
	i, _ := slices.BinarySearchFunc(cl.queue, j, func(queued, j *job) int {
		if queued.rank.After(j.rank) {
			return 1
		}
		return -1
	})
	cl.queue = slices.Insert(cl.queue, i, j)
	cl.tenant.waiting[cl] = struct{}{}
	c.waiting[cl.tenant] = struct{}{}
	return true, nil
}

func (c *Controller) dequeue(j *job) {
	cl := j.client
	i := slices.Index(cl.queue, j)
	if cl.queue = slices.Delete(cl.queue, i, i+1); len(cl.queue) == 0 {
		delete(cl.tenant.waiting, cl)
	}
	if len(cl.tenant.waiting) == 0 {
		delete(c.waiting, cl.tenant)
	}
}

// demand is the client's recent and queued inspection time.
func (cl *client) demand() time.Duration {
	total := cl.used
	for _, j := range cl.queue {
		total += j.estimate
	}
	return total
}

func (j *job) isExpensive() bool {
	return j.estimate >= expensiveCost || j.client.used >= quotaTime || j.client.background
}

// canStart applies the three slot limits: for expensive jobs, for one tenant and for the node. Each limit is higher
// than the previous limit, so slots remain for a tenant's cheap requests and for other tenants.
func (c *Controller) canStart(j *job) bool {
	cpus := c.options.CPUs
	return c.running < 2*cpus+max(1, cpus/2) && j.client.tenant.running < 2*cpus && (c.expensive < cpus || !j.isExpensive())
}

func (c *Controller) start(j *job) {
	j.started, j.expensive = true, j.isExpensive()
	c.running++
	j.client.tenant.running++
	if j.expensive {
		c.expensive++
	}
	j.client.charge(j.estimate)
}

func (c *Controller) finish(j *job, used time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
	j.client.tenant.running--
	if j.expensive {
		c.expensive--
	}
	j.client.charge(used - j.estimate)
	c.decay(time.Now())
	for next := c.next(); next != nil; next = c.next() {
		c.dequeue(next)
		c.start(next)
		close(next.ready)
	}
}

func (cl *client) charge(d time.Duration) {
	cl.used = max(0, cl.used+d)
	cl.tenant.used = max(0, cl.tenant.used+d)
}

// next returns the job that gets the next slot, or nil if none can start.
func (c *Controller) next() *job {
	var best *job
	for tn := range c.waiting {
		if best != nil && tn.used >= best.client.tenant.used {
			continue
		}
		if j := c.nextOf(tn); j != nil {
			best = j
		}
	}
	return best
}

// nextOf returns the next job of tn, or nil if none can start. It selects the client with the lowest sum of used time
// and the estimate of its first runnable job.
func (c *Controller) nextOf(tn *tenant) *job {
	var best *job
	for cl := range tn.waiting {
		j := c.firstRunnable(cl)
		if j == nil {
			continue
		}
		if best == nil {
			best = j
			continue
		}
		if diff := cl.used + j.estimate - best.client.used - best.estimate; diff < 0 ||
			diff == 0 && j.rank.Before(best.rank) {
			best = j
		}
	}
	return best
}

func (c *Controller) firstRunnable(cl *client) *job {
	for _, j := range cl.queue {
		if c.canStart(j) {
			return j
		}
		if j.estimate < expensiveCost {
			break // the limit that blocks a cheap job also blocks the client's other jobs
		}
	}
	return nil
}
