package discovery_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/consul/api"

	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/discovery/consultest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// clusterState is the leader and node state shared by the test members.
type clusterState struct {
	mu     sync.Mutex
	leader string
	alive  map[string]bool
	nodes  map[string]discovery.Service
}

func newClusterState() *clusterState {
	c := &clusterState{leader: "m1", alive: map[string]bool{"m1": true, "m2": true}, nodes: map[string]discovery.Service{}}
	for name, addr := range map[string]string{"n1": "198.51.100.1", "n2": "198.51.100.2"} {
		c.nodes[name] = discovery.Service{
			Name: "edgefleet-edge", Object: name, Address: addr, Tagged: map[string]string{"lan_ipv4": addr}, Port: 443,
			Tags: []string{"region-eu", "group-default"},
			Meta: map[string]string{"version": "1.0"}, Status: discovery.Passing, Output: "serves", Shared: true,
		}
	}
	return c
}

func (c *clusterState) change(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *clusterState) node(name string, f func(*discovery.Service)) {
	c.change(func() {
		s := c.nodes[name]
		f(&s)
		c.nodes[name] = s
	})
}

func (c *clusterState) inventory(member string) discovery.Inventory {
	c.mu.Lock()
	defer c.mu.Unlock()
	in := discovery.Inventory{
		IsLeader: c.leader == member, HasOtherLeader: c.leader != "" && c.leader != member,
		Objects: map[string][]string{
			"edgefleet-controlplane": slices.Sorted(maps.Keys(c.alive)), "edgefleet-edge": slices.Sorted(maps.Keys(c.nodes)),
		},
	}
	if c.alive[member] {
		s := discovery.Service{
			Name: "edgefleet-controlplane", Object: member, Address: "192.0.2.1", Port: 8440, Status: discovery.Passing,
			Output: "ready",
		}
		if in.IsLeader {
			s.Tags = []string{"leader"}
		}
		in.Services = append(in.Services, s)
	}
	for _, name := range slices.Sorted(maps.Keys(c.nodes)) {
		in.Services = append(in.Services, c.nodes[name])
	}
	return in
}

// registrar is a running Registrar.
type registrar struct {
	*discovery.Registrar
	stopRun context.CancelFunc
	done    chan error
}

func (c *clusterState) run(t *testing.T, member string, o discovery.Options) *registrar {
	t.Helper()
	r := &registrar{done: make(chan error, 1)}
	r.Registrar = discovery.NewRegistrar(open(t, o), discovery.RegistrarOptions{
		Cluster: "c-1", Member: fleet.MemberID(member), TTL: 5 * time.Second, DeregisterAfter: time.Minute,
		Step: 50 * time.Millisecond, Now: time.Now,
		Inventory: func() discovery.Inventory { return c.inventory(member) },
		Changed:   func(ctx context.Context) { <-ctx.Done() },
	})
	ctx, cancel := context.WithCancel(t.Context())
	r.stopRun = sync.OnceFunc(func() {
		cancel()
		if err := <-r.done; err != nil {
			t.Error(err)
		}
	})
	go func() { r.done <- r.Run(ctx) }()
	t.Cleanup(r.stopRun)
	return r
}

func awaitHealth(t *testing.T, s *consultest.Server, service string, want map[string]string) {
	t.Helper()
	var got map[string]string
	defer func() {
		if t.Failed() {
			t.Log(cmp.Diff(want, got))
		}
	}()
	eventually(t, service+" has the expected health", func() bool { got = s.Health(service); return maps.Equal(got, want) })
}

func TestRegistrar_FollowsHealth(t *testing.T) {
	s := consultest.Start(t)
	c := newClusterState()
	tel := observability.Discard()
	r := c.run(t, "m1", discovery.Options{Address: s.Address, Telemetry: tel})
	const members, nodes = "edgefleet-controlplane", "edgefleet-edge"
	awaitHealth(t, s, members, map[string]string{"m1": "passing"})
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing", "n2": "passing"})
	entries, _, err := s.API.Health().Service(nodes, "region-eu", true, nil)
	if err != nil || len(entries) != 2 {
		t.Fatal(len(entries), err)
	}
	if e := entries[0].Service; e.Address != "198.51.100.1" || e.Port != 443 || e.Meta["version"] != "1.0" ||
		e.TaggedAddresses["lan_ipv4"].Address != "198.51.100.1" {
		t.Errorf("%+v", e)
	}

	c.node("n1", func(s *discovery.Service) { s.Status, s.Output = discovery.Critical, "node is down" })
	c.node("n2", func(s *discovery.Service) { s.Maintenance = "cordoned" })
	awaitHealth(t, s, nodes, map[string]string{"n1": "critical", "n2": "maintenance"})
	checks, _, err := s.API.Health().Checks(nodes, nil)
	if err != nil || !slices.ContainsFunc(checks, func(h *api.HealthCheck) bool { return h.Output == "node is down" }) {
		t.Errorf("no check has the expected output: %v", err)
	}
	c.node("n1", func(s *discovery.Service) { s.Status, s.Output = discovery.Passing, "serves" })
	c.node("n2", func(s *discovery.Service) { s.Maintenance = "" })
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing", "n2": "passing"})

	// Registrations are restored after an agent restart.
	c.node("n2", func(s *discovery.Service) { s.Maintenance = "cordoned" })
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing", "n2": "maintenance"})
	s.Kill()
	eventually(t, "health is degraded", func() bool { return tel.Health.Degraded()["consul"] != "" })
	s.Launch()
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing", "n2": "maintenance"})
	awaitHealth(t, s, members, map[string]string{"m1": "passing"})
	eventually(t, "health recovers", func() bool { return tel.Health.Degraded()["consul"] == "" && r.Registered() == 3 })

	c.change(func() { delete(c.nodes, "n2") })
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing"})

	r.stopRun()
	if err := r.Stop(t.Context(), false); err != nil {
		t.Error(err)
	}
	awaitHealth(t, s, members, map[string]string{})
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing"}) // until the TTL expires, since no member takes over
	awaitHealth(t, s, nodes, map[string]string{"n1": "critical"})
}

func TestRegistrar_LeaderHandover(t *testing.T) {
	s := consultest.Start(t, consultest.WithACL())
	token := t.TempDir() + "/token"
	write(t, token, policyToken(t, s))
	c := newClusterState()
	o := discovery.Options{Address: s.Address, TokenFile: token}
	first, second := c.run(t, "m1", o), c.run(t, "m2", o)
	const nodes = "edgefleet-edge"
	awaitHealth(t, s, nodes, map[string]string{"n1": "passing", "n2": "passing"})
	awaitHealth(t, s, "edgefleet-controlplane", map[string]string{"m1": "passing", "m2": "passing"})

	// From here on, both nodes must be registered at all times.
	ctx, cancel := context.WithCancel(t.Context())
	var missing int
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			entries, _, err := s.API.Health().Service(nodes, "", true, (&api.QueryOptions{}).WithContext(ctx))
			if err == nil && len(entries) < 2 {
				missing++
			}
		}
	})
	ownedBy := func(name string) bool {
		at, err := s.API.Agent().Services()
		return err == nil && at["edgefleet-edge-c-1-n1"].Meta["edgefleet_member"] == name &&
			at["edgefleet-edge-c-1-n2"].Meta["edgefleet_member"] == name
	}
	c.change(func() { c.leader = "" })
	c.change(func() { c.leader = "m2" })
	eventually(t, "the new leader owns the node registrations", func() bool { return ownedBy("m2") })
	eventually(t, "the old leader has released them", func() bool {
		return first.Registered() == 1 && second.Registered() == 3
	})
	leaders, _, err := s.API.Health().Service("edgefleet-controlplane", "leader", true, nil)
	if err != nil || len(leaders) != 1 || leaders[0].Service.Meta["edgefleet_object"] != "m2" {
		t.Errorf("leaders %v %v", leaders, err)
	}
	// On a graceful stop, the other member takes over before the registrations are removed.
	second.stopRun()
	c.change(func() { c.leader = "m1" })
	if err := second.Stop(t.Context(), true); err != nil {
		t.Error(err)
	}
	eventually(t, "m1 owns the node registrations", func() bool { return ownedBy("m1") })
	awaitHealth(t, s, "edgefleet-controlplane", map[string]string{"m1": "passing"})
	cancel()
	wg.Wait()
	if missing > 0 {
		t.Errorf("a node was missing %d times", missing)
	}
}

func TestRegistrar_SweepsOrphans(t *testing.T) {
	s := consultest.Start(t)
	c := newClusterState()
	second := c.run(t, "m2", discovery.Options{Address: s.Address})
	awaitHealth(t, s, "edgefleet-controlplane", map[string]string{"m2": "passing"})
	second.stopRun() // simulates a crash without deregistration
	if _, err := s.API.Catalog().Register(&api.CatalogRegistration{
		Node: "lost-host", Address: "192.0.2.99",
		Service: &api.AgentService{
			ID: "edgefleet-edge-c-1-n9", Service: "edgefleet-edge",
			Meta: map[string]string{"edgefleet_cluster": "c-1", "edgefleet_object": "n9", "edgefleet_member": "m9"},
		},
		Check: &api.AgentCheck{CheckID: "service:n9", ServiceID: "edgefleet-edge-c-1-n9", Status: api.HealthCritical},
	}, nil); err != nil {
		t.Fatal(err)
	}
	s.Register("edgefleet-edge-other", "edgefleet-edge", "192.0.2.5", 443) // belongs to another cluster
	c.change(func() { delete(c.alive, "m2") })
	c.run(t, "m1", discovery.Options{Address: s.Address})
	awaitHealth(t, s, "edgefleet-controlplane", map[string]string{"m1": "passing"})
	awaitHealth(t, s, "edgefleet-edge", map[string]string{"n1": "passing", "n2": "passing", "": "passing"})
}

func TestRegistrar_RejectionDoesNotBlockOthers(t *testing.T) {
	s := consultest.Start(t)
	c := newClusterState()
	c.node("n1", func(s *discovery.Service) { s.Address = "0.0.0.0" }) // Consul rejects this address
	tel := observability.Discard()
	r := c.run(t, "m1", discovery.Options{Address: s.Address, Telemetry: tel})
	awaitHealth(t, s, "edgefleet-edge", map[string]string{"n2": "passing"})
	eventually(t, "the rejection is reported", func() bool { return strings.Contains(tel.Health.Degraded()["consul"], "n1") })
	c.node("n2", func(s *discovery.Service) { s.Status = discovery.Critical })
	awaitHealth(t, s, "edgefleet-edge", map[string]string{"n2": "critical"})
	c.change(func() { delete(c.nodes, "n2") })
	awaitHealth(t, s, "edgefleet-edge", map[string]string{})
	c.node("n1", func(s *discovery.Service) { s.Address = "198.51.100.1" })
	awaitHealth(t, s, "edgefleet-edge", map[string]string{"n1": "passing"})
	eventually(t, "the rejection is cleared", func() bool { return len(tel.Health.Degraded()) == 0 })
	r.stopRun()
}
