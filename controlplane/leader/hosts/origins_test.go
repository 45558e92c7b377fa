package hosts_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const consulHost fleet.HostName = "www.acme.example"

const webService = "consul://web"

// originCluster applies proposals to a real state machine and simulates Consul.
type originCluster struct {
	t     *testing.T
	state *state.Store
	raft  *fsmtest.Log

	mu        sync.Mutex
	proposals int
	degraded  error
	listeners map[string]func([]fleet.Instance, error)
}

func newOriginCluster(t *testing.T, urls ...string) *originCluster {
	t.Helper()
	s := state.New()
	c := &originCluster{t: t, state: s, raft: fsmtest.NewLog(s), listeners: map[string]func([]fleet.Instance, error){}}
	tx := s.Write()
	tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Zone: "edge.example.net"}})
	tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Group: fleet.DefaultGroup, Form: fleet.SecurityEdge}})
	tx.PutNode(fleet.Node{ID: "n1", Spec: fleet.NodeSpec{Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1")}}})
	c.putHost(tx, consulHost, urls...)
	tx.Commit()
	return c
}

func (c *originCluster) putHost(tx *state.Tx, name fleet.HostName, urls ...string) {
	h := fleet.Host{Name: name, Tenant: "acme", Spec: fleet.HostSpec{Mode: fleet.ModeBlock}}
	for _, u := range urls {
		h.Spec.Origins = append(h.Spec.Origins, fleet.Origin{URL: u})
	}
	tx.PutHost(h)
}

func (c *originCluster) write(f func(*state.Tx)) {
	tx := c.state.Write()
	f(tx)
	tx.Commit()
	c.settle()
}

// settle waits for the loop to become idle.
func (c *originCluster) settle() {
	time.Sleep(time.Second)
	synctest.Wait()
}

func (c *originCluster) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.proposals++
	result, err := c.raft.Propose(ctx, h, b)
	if err != nil || h.Name != "leader/origins" {
		c.t.Errorf("%s by %s: %v", b.Type(), h.Name, err)
	}
	return result, nil
}

// Watch registers a listener that respond calls.
func (c *originCluster) Watch(ctx context.Context, s fleet.ConsulOrigin, got func([]fleet.Instance, error)) {
	c.mu.Lock()
	c.listeners[s.Query()] = got
	c.mu.Unlock()
	<-ctx.Done()
	c.mu.Lock()
	delete(c.listeners, s.Query())
	c.mu.Unlock()
}

func (c *originCluster) watched() (out []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for q := range c.listeners {
		out = append(out, q)
	}
	slices.Sort(out)
	return out
}

// respond sends a Consul result for the service "web".
func (c *originCluster) respond(err error, addrs ...string) {
	c.t.Helper()
	var is []fleet.Instance
	for _, a := range addrs {
		is = append(is, fleet.Instance{Address: a, Port: 80})
	}
	c.mu.Lock()
	got := c.listeners["web"]
	c.mu.Unlock()
	if got == nil {
		c.t.Fatal("service web is not watched")
	}
	got(is, err)
	c.settle()
}

// lead runs the loop until stop is called.
func (c *originCluster) lead(w hosts.ServiceWatcher) (stop func()) {
	c.t.Helper()
	l := hosts.NewOriginLoop(hosts.OriginOptions{State: c.state, Proposer: c, Watcher: w, Now: time.Now, Degraded: func(err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.degraded = err
	}})
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	c.settle()
	return func() {
		cancel()
		if err := <-done; err != nil {
			c.t.Error(err)
		}
	}
}

// wantService checks the condition and instances of the host's only service.
func (c *originCluster) wantService(step string, st fleet.ConditionState, reason string, want ...string) {
	c.t.Helper()
	o, _ := c.state.Read().HostOrigins(consulHost)
	if len(o.Services) != 1 {
		c.t.Errorf("%s: %+v", step, o)
		return
	}
	s := o.Services[0]
	var got []string
	for _, i := range s.Instances {
		got = append(got, i.URL)
	}
	if diff := cmp.Diff(want, got); diff != "" || s.Condition.State != st || s.Condition.Reason != reason {
		c.t.Errorf("%s: %s %s %q\n%s", step, s.Condition.State, s.Condition.Reason, s.Condition.Message, diff)
	}
}

const (
	instanceA, instanceB = "http://203.0.113.7:80", "http://203.0.113.8:80"
	condTrue             = fleet.ConditionTrue
	condFalse            = fleet.ConditionFalse
	condWaiting          = fleet.ConditionWaiting
)

func TestOriginLoop_FollowsService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOriginCluster(t, webService, "https://203.0.113.1")
		stop := c.lead(c)
		defer func() { stop() }()
		c.wantService("no result yet", condWaiting, fleet.ReasonOriginUnresolved)
		c.respond(errors.New("refused"))
		c.wantService("Consul unavailable", condWaiting, fleet.ReasonOriginUnresolved)
		c.respond(nil)
		c.wantService("no instances", condWaiting, fleet.ReasonOriginUnresolved)
		c.respond(nil, "203.0.113.7", "203.0.113.8")
		c.wantService("two", condTrue, "", instanceA, instanceB)
		before := c.proposals
		c.respond(nil, "203.0.113.7", "203.0.113.8")
		c.respond(errors.New("refused"))
		c.wantService("Consul unavailable keeps instances", condTrue, "", instanceA, instanceB)
		if c.proposals != before {
			t.Errorf("got %d commands without a change, want 0", c.proposals-before)
		}
		c.respond(nil, "203.0.113.8")
		c.wantService("one", condTrue, "", instanceB)
		c.respond(nil)
		c.wantService("no healthy instance keeps the last", condFalse, fleet.ReasonOriginNoInstance, instanceB)
		since, _ := c.state.Read().HostOrigins(consulHost)

		stop()
		before = c.proposals
		stop = c.lead(c)
		c.wantService("new leader without a result", condFalse, fleet.ReasonOriginNoInstance, instanceB)
		c.respond(errors.New("refused"))
		c.respond(nil)
		c.wantService("new leader with the same result", condFalse, fleet.ReasonOriginNoInstance, instanceB)
		again, _ := c.state.Read().HostOrigins(consulHost)
		if c.proposals != before || !again.Services[0].Condition.Since.Equal(since.Services[0].Condition.Since) {
			t.Errorf("got %d commands, before %v, after %v", c.proposals-before, since, again)
		}
		c.respond(nil, "203.0.113.7")
		c.wantService("new leader follows changes", condTrue, "", instanceA)
	})
}

func TestOriginLoop_RejectsInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOriginCluster(t, webService)
		defer c.lead(c)()
		c.respond(nil, "10.0.0.1", "127.0.0.1", "169.254.169.254", "198.51.100.1", "lb.edge.example.net",
			"www.acme.example", "", "a b", strings.Repeat("x", 70000))
		c.wantService("all instances rejected", condFalse, fleet.ReasonOriginRejected)
		o, _ := c.state.Read().HostOrigins(consulHost)
		if n := len(o.Services[0].Rejected); n != 9 {
			t.Errorf("got %d rejected instances, want 9: %+v", n, o.Services[0].Rejected)
		}
		for _, r := range o.Services[0].Rejected {
			if r.Reason == "" || len(r.Instance) > 256 || len(r.Reason) > 256 {
				t.Errorf("rejection has no reason or is too long: %+v", r)
			}
		}
		c.respond(nil, "10.0.0.1", "203.0.113.7", "app.example.org")
		c.wantService("valid instances are used", condFalse, fleet.ReasonOriginRejected, instanceA,
			"http://app.example.org:80")
		allow := func(ps ...netip.Prefix) {
			c.write(func(tx *state.Tx) {
				v, _ := tx.Tenant("acme")
				v.Spec.AllowedOrigins = ps
				tx.PutTenant(v)
			})
		}
		allow(netip.MustParsePrefix("10.0.0.0/8"))
		c.wantService("range allowed", condTrue, "", "http://10.0.0.1:80", instanceA, "http://app.example.org:80")
		c.respond(nil, "10.0.0.1")
		c.wantService("only the private instance", condTrue, "", "http://10.0.0.1:80")
		allow()
		c.wantService("revoked range is not kept as last known good", condFalse, fleet.ReasonOriginRejected)
	})
}

func TestOriginLoop_SyncsWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOriginCluster(t, webService, "consul://api?tag=x", "consul://web?scheme=https")
		stop := c.lead(c)
		watches := func(want ...string) {
			t.Helper()
			if diff := cmp.Diff(want, c.watched()); diff != "" {
				t.Error(diff)
			}
		}
		watches("api?tag=x", "web")
		c.respond(nil, "203.0.113.7")
		o, _ := c.state.Read().HostOrigins(consulHost)
		if len(o.Services) != 3 || o.Services[0].Instances[0].URL != instanceA ||
			o.Services[2].Instances[0].URL != "https://203.0.113.7:80" {
			t.Errorf("%+v", o)
		}
		c.write(func(tx *state.Tx) { c.putHost(tx, consulHost, "consul://api?tag=x") })
		watches("api?tag=x")
		c.write(func(tx *state.Tx) { c.putHost(tx, consulHost, "https://203.0.113.1") })
		watches()
		if o, ok := c.state.Read().HostOrigins(consulHost); ok {
			t.Errorf("origins of a host without services were kept: %+v", o)
		}
		c.write(func(tx *state.Tx) {
			for i := range 200 {
				c.putHost(tx, fleet.HostName(fmt.Sprintf("h%d.acme.example", i)), webService)
			}
		})
		watches("web")
		before := c.proposals
		var many []string
		for i := range 100 {
			many = append(many, fmt.Sprintf("203.0.113.%d", i+100))
		}
		c.respond(nil, many...)
		o, _ = c.state.Read().HostOrigins("h7.acme.example")
		if n := len(o.Services[0].Instances); n != fleet.MaxInstances ||
			!strings.Contains(o.Services[0].Condition.Message, "84 more") {
			t.Errorf("got %d instances: %+v", n, o.Services[0].Condition)
		}
		if n := c.proposals - before; n != 4 {
			t.Errorf("got %d commands for 200 hosts, want 4", n)
		}
		stop()
		watches()
	})
}

func TestOriginLoop_WithoutConsul(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newOriginCluster(t, webService)
		stop := c.lead(c)
		c.respond(nil, "203.0.113.7")
		stop()
		before := c.proposals
		stop = c.lead(nil)
		defer func() { stop() }()
		c.wantService("keeps the last instances", condTrue, "", instanceA)
		if !errors.Is(c.degraded, fleet.ErrUnavailable) || !strings.Contains(c.degraded.Error(), "consul.address") ||
			c.proposals != before {
			t.Errorf("degraded: %v", c.degraded)
		}
		c.write(func(tx *state.Tx) { c.putHost(tx, consulHost, "https://203.0.113.1") })
		if c.degraded != nil {
			t.Errorf("degraded without any service: %v", c.degraded)
		}
		c.write(func(tx *state.Tx) { c.putHost(tx, consulHost, webService) })
		stop()
		stop = func() {}
		if c.degraded != nil {
			t.Errorf("degraded after losing leadership: %v", c.degraded)
		}
	})
}
