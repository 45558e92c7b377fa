// Package admission shares a node's inspection capacity between tenants and their clients.
//
// Inspection uses two resources: CPU time, which is handed out as slots, and memory for buffered request bodies. Each
// request opens a Ticket on the Controller and acquires both through it. Both are divided first between tenants and
// then between the clients of a tenant:
//
//   - A free slot goes to the tenant that recently used the least inspection time, and within it to the client that
//     used the least. Under overload the heaviest client therefore waits longest and times out first.
//   - Expensive inspections occupy at most one slot per CPU. The other slots stay available, so that a cheap request
//     does not wait for an expensive one to finish.
//   - When memory runs out, it is taken from the client that holds the most in the tenant that holds the most.
//
// An idle node places no limit on a tenant or client: one client alone can use every CPU and all of the memory.
package admission

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

var (
	// ErrOverloaded is returned when a request gets no slot in time or no memory.
	ErrOverloaded = errors.New("inspection capacity exceeded")
	// ErrOverQuota is an ErrOverloaded that was caused by other requests of the same client.
	ErrOverQuota = fmt.Errorf("%w by the client's own requests", ErrOverloaded)
)

// Options configures a Controller. Zero fields take their defaults.
type Options struct {
	// CPUs is the number of expensive inspections that may run at once. The default is GOMAXPROCS.
	CPUs int
	// MemoryBytes limits the sum of all reservations. The default is 64 MiB.
	MemoryBytes int
	// Timeout limits the wait for a slot. The default is 5 s.
	Timeout time.Duration
}

// Controller hands out inspection slots and memory. It is safe for concurrent use and starts no goroutines.
type Controller struct {
	options Options
	// cpuTime returns the CPU time that the calling thread has used.
	cpuTime func() time.Duration

	mu      sync.Mutex
	tenants map[fleet.TenantID]*tenant
	// waiting holds the tenants that have queued jobs.
	waiting map[*tenant]struct{}
	// running counts the occupied slots. expensive counts those that run expensive jobs.
	running, expensive int
	reserved           int
	decayed            time.Time
}

// account is the resource usage of a tenant or a client.
type account struct {
	// used is the recent inspection time, including the estimates of running jobs. It halves every halfLife.
	used time.Duration
	// reserved is the memory held, in bytes.
	reserved int
}

type tenant struct {
	account
	clients map[Client]*client
	// waiting holds the clients that have queued jobs.
	waiting map[*client]struct{}
	running int
}

type client struct {
	account
	tenant     *tenant
	background bool
	tickets    map[*Ticket]struct{}
	// queue is sorted by job.rank.
	queue []*job
}

// New returns a Controller.
func New(o Options) *Controller {
	o.CPUs = cmp.Or(o.CPUs, runtime.GOMAXPROCS(0))
	o.MemoryBytes = cmp.Or(o.MemoryBytes, 64<<20)
	o.Timeout = cmp.Or(o.Timeout, 5*time.Second)
	return &Controller{
		options: o, cpuTime: threadCPUTime,
		tenants: map[fleet.TenantID]*tenant{}, waiting: map[*tenant]struct{}{}, decayed: time.Now(),
	}
}

// Client identifies a client within a tenant.
type Client struct {
	Network netip.Prefix
	// Background marks inspections that no request waits for. They have no backpressure, so they are accounted
	// separately from the client's other inspections and always count as expensive.
	Background bool
}

// Ticket is the handle through which one request acquires slots and memory. It is safe for concurrent use.
type Ticket struct {
	controller *Controller
	client     *client
	evicted    chan struct{}

	// The remaining fields are guarded by the controller's mutex.
	reserved int
	// err is set once the ticket is evicted or closed.
	err error
}

// Open returns a ticket for one request. The caller must close it.
func (c *Controller) Open(id fleet.TenantID, key Client) *Ticket {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.decay(time.Now())
	tn := c.tenants[id]
	if tn == nil {
		tn = &tenant{clients: map[Client]*client{}, waiting: map[*client]struct{}{}}
		c.tenants[id] = tn
	}
	cl := tn.clients[key]
	if cl == nil {
		cl = &client{tenant: tn, background: key.Background, tickets: map[*Ticket]struct{}{}}
		tn.clients[key] = cl
	}
	t := &Ticket{controller: c, client: cl, evicted: make(chan struct{})}
	cl.tickets[t] = struct{}{}
	return t
}

var errClosed = errors.New("admission ticket is closed")

// Close releases the ticket's memory. All calls of Run must have returned.
func (t *Ticket) Close() {
	t.controller.mu.Lock()
	defer t.controller.mu.Unlock()
	t.account(-t.reserved)
	t.err = cmp.Or(t.err, errClosed)
	delete(t.client.tickets, t)
}

// Stats is the current load of a Controller.
type Stats struct {
	// Running and Queued count inspections.
	Running, Queued int
	ReservedBytes   int
}

// Stats returns the current load.
func (c *Controller) Stats() Stats {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := Stats{Running: c.running, ReservedBytes: c.reserved}
	for tn := range c.waiting {
		for cl := range tn.waiting {
			s.Queued += len(cl.queue)
		}
	}
	return s
}

const (
	// halfLife is the interval at which recorded inspection time is halved.
	halfLife = 2 * time.Second
	// negligible is the recorded inspection time below which an idle client is deleted.
	negligible = 5 * time.Millisecond
)

// decay ages the recorded inspection time and deletes idle accounts.
func (c *Controller) decay(now time.Time) {
	halvings := now.Sub(c.decayed) / halfLife
	if halvings <= 0 {
		return
	}
	c.decayed = c.decayed.Add(halvings * halfLife)
	for id, tn := range c.tenants {
		tn.used >>= halvings
		for key, cl := range tn.clients {
			if cl.used >>= halvings; cl.used < negligible && len(cl.tickets) == 0 {
				delete(tn.clients, key)
			}
		}
		if tn.used < negligible && len(tn.clients) == 0 {
			delete(c.tenants, id)
		}
	}
}
