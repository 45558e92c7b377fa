package admission_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/admission"
	"github.com/edgefleet/edgefleet/fleet"
)

// work is the size and the true duration of an inspection. All tests run on fake time.
type work struct {
	size int
	cost time.Duration
}

var (
	cheap = work{500, 2 * time.Millisecond}
	large = work{110 << 10, time.Second}
	// deceptive is small and expensive, as a compressed body can be.
	deceptive = work{500, time.Second}
)

func newController(o admission.Options) *admission.Controller {
	c := admission.New(o)
	c.ChargeElapsedTime()
	return c
}

func network(i int) admission.Client {
	return admission.Client{Network: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}), 32)}
}

// inspect runs one inspection and returns how long it waited for its slot.
func inspect(ctx context.Context, c *admission.Controller, tenant fleet.TenantID, client int, w work) (time.Duration, error) {
	ticket := c.Open(tenant, network(client))
	defer ticket.Close()
	start := time.Now()
	var waited time.Duration
	err := ticket.Run(ctx, w.size, func() {
		waited = time.Since(start)
		time.Sleep(w.cost)
	})
	return waited, err
}

// load counts the results of a flood.
type load struct{ served, overQuota, overloaded atomic.Int64 }

// flood sends work in a closed loop on each connection until the test ends. Connections are spread over the clients
// numbered from 1.
func flood(t *testing.T, c *admission.Controller, tenant fleet.TenantID, clients, connections int, w work) *load {
	l := &load{}
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for i := range connections {
		wg.Go(func() {
			for t.Context().Err() == nil {
				switch _, err := inspect(t.Context(), c, tenant, 1+i%clients, w); {
				case err == nil:
					l.served.Add(1)
				case errors.Is(err, admission.ErrOverQuota):
					l.overQuota.Add(1)
				case errors.Is(err, admission.ErrOverloaded):
					l.overloaded.Add(1)
				}
			}
		})
	}
	return l
}

func TestRun_CheapRequestsDoNotWaitBehindAFlood(t *testing.T) {
	for _, tc := range []struct {
		name                 string
		clients, connections int
		work                 work
	}{
		{"large bodies", 4, 8, large},
		{"large bodies, many connections", 4, 32, large},
		{"large bodies, many clients", 200, 200, large},
		{"small expensive bodies", 4, 32, deceptive},
		{"many cheap requests of one client", 1, 128, cheap},
	} {
		for _, cpus := range []int{1, 2, 8} {
			t.Run(fmt.Sprintf("%s/%d CPUs", tc.name, cpus), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newController(admission.Options{CPUs: cpus})
					flood(t, c, "a", tc.clients, tc.connections, tc.work)
					time.Sleep(3 * time.Second)
					for range 8 {
						for _, tenant := range []fleet.TenantID{"a", "b"} {
							if waited, err := inspect(t.Context(), c, tenant, 0, cheap); err != nil || waited > 0 {
								t.Fatalf("tenant %s: waited %s, error %v; want a slot at once", tenant, waited, err)
							}
						}
						time.Sleep(250 * time.Millisecond)
					}
				})
			})
		}
	}
}

func TestRun_BackgroundBacklogDoesNotDelayItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{CPUs: 2})
		var wg sync.WaitGroup
		defer wg.Wait()
		for i := range 2000 {
			key := network(i % 1000)
			key.Background = true
			wg.Go(func() {
				ticket := c.Open("a", key)
				defer ticket.Close()
				_ = ticket.Run(t.Context(), cheap.size, func() { time.Sleep(cheap.cost) })
			})
		}
		synctest.Wait()
		if waited, err := inspect(t.Context(), c, "a", 0, cheap); err != nil || waited > 0 {
			t.Errorf("waited %s, error %v; want a slot at once", waited, err)
		}
	})
}

func TestRun_TenantsShareTimeEqually(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{CPUs: 2})
		// The first tenant has more clients, more connections and jobs that cost four times as much.
		a := flood(t, c, "a", 50, 100, work{100 << 10, 400 * time.Millisecond})
		b := flood(t, c, "b", 1, 4, work{25 << 10, 100 * time.Millisecond})
		time.Sleep(time.Minute)
		if ratio := float64(4*a.served.Load()) / float64(b.served.Load()); ratio < 0.7 || ratio > 1.4 {
			t.Errorf("tenant a got %.2f times the inspection time of tenant b, want about 1", ratio)
		}
	})
}

func TestRun_ShedsTheHeaviestClientFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{CPUs: 2})
		heavy := flood(t, c, "a", 4, 64, large)
		time.Sleep(3 * time.Second)
		for range 5 {
			if _, err := inspect(t.Context(), c, "a", 0, large); err != nil {
				t.Fatalf("occasional large request: %v", err)
			}
			time.Sleep(5 * time.Second)
		}
		if heavy.overQuota.Load() == 0 || heavy.overloaded.Load() != 0 {
			t.Errorf("heavy clients got ErrOverQuota %d times and ErrOverloaded %d times, want only the former",
				heavy.overQuota.Load(), heavy.overloaded.Load())
		}
	})
}

// On a saturated node an inspection spends most of its time waiting for a CPU. Its client is not charged for that.
func TestRun_ChargesOnlyCPUTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const busy = 20 * time.Millisecond
		ticket := admission.New(admission.Options{}).Open("a", network(1))
		defer ticket.Close()
		err := ticket.Run(t.Context(), cheap.size, func() {
			for start := admission.ThreadCPUTime(); admission.ThreadCPUTime()-start < busy; {
				runtime.Gosched()
			}
			time.Sleep(time.Second)
		})
		if got := ticket.Used(); err != nil || got < busy || got >= time.Second {
			t.Errorf("charged %s with error %v, want about %s", got, err, busy)
		}
	})
}

func TestRun_OneClientCanUseEveryCPU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := flood(t, newController(admission.Options{CPUs: 4}), "a", 1, 8, large)
		time.Sleep(10*time.Second + time.Millisecond)
		if got := l.served.Load(); got != 40 {
			t.Errorf("served %d jobs of one second in ten seconds on four CPUs, want 40", got)
		}
	})
}

func TestRun_LightClientTimeoutIsNotOverQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{CPUs: 1})
		flood(t, c, "a", 1, 1, work{large.size, time.Minute})
		synctest.Wait()
		if _, err := inspect(t.Context(), c, "a", 0, large); !errors.Is(err, admission.ErrOverloaded) ||
			errors.Is(err, admission.ErrOverQuota) {
			t.Errorf("got %v, want ErrOverloaded", err)
		}
	})
}

func TestRun_CanceledWaitIsDequeued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{CPUs: 1})
		flood(t, c, "a", 1, 1, work{large.size, time.Minute})
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := inspect(ctx, c, "a", 0, large); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the context's error", err)
		}
		if got, want := c.Stats(), (admission.Stats{Running: 1}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestRun_PanicFreesTheSlot(t *testing.T) {
	c := newController(admission.Options{})
	defer func() {
		if recover() == nil || c.Stats().Running != 0 {
			t.Errorf("got %+v, want the panic and no running job", c.Stats())
		}
	}()
	_ = c.Open("a", network(1)).Run(t.Context(), 0, func() { panic("engine") })
}

// body is the size of one reservation.
const body = 128 << 10

// fill makes a reservation on each of n new tickets.
func fill(t *testing.T, c *admission.Controller, tenant fleet.TenantID, client, n int) []*admission.Ticket {
	t.Helper()
	tickets := make([]*admission.Ticket, n)
	for i := range tickets {
		tickets[i] = c.Open(tenant, network(client))
		if err := tickets[i].Reserve(body); err != nil {
			t.Fatalf("reservation %d of tenant %s: %v", i, tenant, err)
		}
	}
	return tickets
}

func evicted(tickets []*admission.Ticket) (n int) {
	for _, ticket := range tickets {
		select {
		case <-ticket.Evicted():
			n++
		default:
		}
	}
	return n
}

func TestReserve_EvictsTheHeaviestClientOfTheHeaviestTenant(t *testing.T) {
	c := newController(admission.Options{})
	// The largest single client belongs to the smaller tenant.
	other := fill(t, c, "b", 1, 200)
	heavy := fill(t, c, "a", 1, 180)
	light := fill(t, c, "a", 2, 132)
	if got := c.Stats().ReservedBytes; got != 64<<20 {
		t.Fatalf("reserved %d bytes, want the whole default of 64 MiB", got)
	}
	if err := c.Open("a", network(1)).Reserve(body); !errors.Is(err, admission.ErrOverQuota) {
		t.Errorf("heaviest client: got %v, want ErrOverQuota", err)
	}
	fill(t, c, "a", 3, 2)
	fill(t, c, "c", 1, 3)
	if got, want := [3]int{evicted(heavy), evicted(light), evicted(other)}, [3]int{5, 0, 0}; got != want {
		t.Errorf("evicted tickets (heavy client, light client, other tenant): got %v, want %v", got, want)
	}
	for _, ticket := range heavy {
		if ticket.Err() == nil {
			continue
		}
		ticket.Release(body) // must not be counted twice
		if err := ticket.Run(t.Context(), 0, func() {}); !errors.Is(err, admission.ErrOverQuota) {
			t.Errorf("Run on an evicted ticket: got %v, want ErrOverQuota", err)
		}
	}
	if got := c.Stats().ReservedBytes; got != 64<<20 {
		t.Errorf("reserved %d bytes, want 64 MiB", got)
	}
}

func TestReserve_MemoryBoundsTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{CPUs: 1})
		var wg sync.WaitGroup
		defer wg.Wait()
		for range 5000 {
			wg.Go(func() { _, _ = inspect(t.Context(), c, "a", 1, large) })
		}
		synctest.Wait()
		if got := c.Stats().Queued; got != 4096 {
			t.Errorf("%d jobs are queued, want 4096", got)
		}
		if _, err := inspect(t.Context(), c, "a", 2, large); err != nil {
			t.Errorf("another client: %v", err)
		}
	})
}

func TestOpen_DeletesIdleClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newController(admission.Options{})
		for i := range 100 {
			if _, err := inspect(t.Context(), c, fleet.TenantID(fmt.Sprint("t", i%10)), i, large); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		c.Open("a", network(1)).Close()
		if got := c.Accounts(); got != 2 {
			t.Errorf("%d accounts are kept, want the last tenant and its client", got)
		}
	})
}
