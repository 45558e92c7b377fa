package rollouts_test

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/observability"
)

// canaryCluster is a real state machine with a simulated canary that reports on request.
type canaryCluster struct {
	*fsmtest.Log
	t     *testing.T
	state *state.Store
	loop  *rollouts.CanaryLoop

	mu sync.Mutex
	// trees holds the blobs sent to the canary, and node the template of its reports.
	trees map[fleet.Digest][]byte
	node  fleet.Report
}

func newCanaryCluster(t *testing.T) *canaryCluster {
	t.Helper()
	s := state.New()
	c := &canaryCluster{
		t: t, state: s, Log: fsmtest.NewLog(s), trees: map[fleet.Digest][]byte{},
		node: fleet.Report{Node: "n1", Boot: "b1", Serving: true},
	}
	tx := s.Write()
	tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Incarnation: 1}})
	tx.PutGroup(fleet.Group{Name: fleet.DefaultGroup})
	for _, id := range []fleet.NodeID{"n1", "n2"} {
		tx.PutNode(fleet.Node{
			ID: id, Spec: fleet.NodeSpec{
				Group: fleet.DefaultGroup, Region: "eu", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1")},
			}, Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true, Boot: "b1"},
		})
	}
	for _, id := range []fleet.TenantID{"acme", "beta"} {
		tx.PutTenant(fleet.Tenant{ID: id, Spec: fleet.TenantSpec{Group: fleet.DefaultGroup}})
		tx.PutHost(fleet.Host{
			Name: fleet.HostName(id + ".example.com"), Tenant: id, Observed: fleet.HostObserved{Phase: fleet.PhaseActive},
		})
	}
	tx.Commit()
	return c
}

// bundleOf returns a fake bundle with the rules that the canary should run for a tenant.
func (c *canaryCluster) bundleOf(t fleet.TenantID) []byte {
	var rules []fleet.BundleRule
	if r, ok := c.state.Read().TenantRollout(t); ok {
		rules = r.Stable.Rules
		if r.Canary != nil {
			rules = r.Canary.Rules
		}
	}
	return fmt.Append(nil, t, rules)
}

func (c *canaryCluster) CanaryDigest(
	_ fleet.GroupName, t fleet.TenantID, _ fleet.ManifestKind, _ uint64,
) (fleet.Digest, bool) {
	return fleet.DigestOf(c.bundleOf(t)), true
}

func (c *canaryCluster) Blob(d fleet.Digest) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if b, ok := c.trees[d]; ok {
		return b, nil
	}
	return nil, fleet.ErrNotFound
}

// requestReport makes the canary report that it runs the expected bundles.
func (c *canaryCluster) requestReport(n fleet.NodeID) {
	if n != "n1" {
		c.t.Errorf("report requested from %s, want n1", n)
	}
	tree, err := bundle.Build(map[fleet.TenantID][]byte{"acme": c.bundleOf("acme"), "beta": c.bundleOf("beta")})
	if err != nil {
		c.t.Error(err)
	}
	c.mu.Lock()
	maps.Copy(c.trees, tree.Blobs)
	r := c.node
	r.Manifests = []fleet.ManifestReport{
		{Kind: fleet.ManifestRuleset, Version: fleet.Version{Incarnation: 1, Generation: 1}, Root: tree.Root},
	}
	c.mu.Unlock()
	c.loop.Report(r)
}

func (c *canaryCluster) run() (stop func() error) {
	c.loop = rollouts.NewCanaryLoop(rollouts.CanaryOptions{
		State: c.state, Proposer: c, Library: c, RequestReport: c.requestReport, Telemetry: observability.Discard(),
		Now: time.Now,
	})
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan error, 1)
	go func() { done <- c.loop.Run(ctx) }()
	synctest.Wait()
	return func() error {
		cancel()
		return <-done
	}
}

// addRule adds a rule for a tenant.
func (c *canaryCluster) addRule(t fleet.TenantID, id fleet.RuleID) {
	c.t.Helper()
	b := command.RulePut{
		Put: command.Put{Create: true}, ID: id, Tenant: t,
		Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "x", AttackType: fleet.AttackVPatch},
	}
	if _, err := c.Propose(c.t.Context(), command.Header{Time: time.Now()}, b); err != nil {
		c.t.Fatal(err)
	}
}

func (c *canaryCluster) wantAfter(after time.Duration, want string) {
	c.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	var all []string
	for _, r := range c.state.Read().TenantRollouts() {
		all = append(all, strings.TrimSpace(fmt.Sprintf("%s %s %s", r.Tenant, r.State, r.Reason)))
	}
	if got := strings.Join(all, ", "); got != want {
		c.t.Errorf("after another %s: got %q, want %q", after, got, want)
	}
}

func TestCanary_PromotesAndIsolatesTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCanaryCluster(t)
		stop := c.run()
		c.addRule("acme", "r1")
		c.wantAfter(100*time.Millisecond, "acme canary")
		c.wantAfter(2*time.Second, "acme canary")
		c.wantAfter(2*time.Second, "")
		c.addRule("acme", "r2")
		c.addRule("beta", "r3")
		c.wantAfter(100*time.Millisecond, "acme canary, beta canary")
		c.mu.Lock()
		c.node.Rejected = []fleet.BundleRejection{
			{Tenant: "acme", Kind: fleet.ManifestRuleset, Digest: fleet.DigestOf(nil), Reason: "another bundle's"},
		}
		c.mu.Unlock()
		c.wantAfter(time.Second, "acme canary, beta canary")
		rejected := fleet.DigestOf(c.bundleOf("acme"))
		c.mu.Lock()
		c.node.Rejected[0].Digest, c.node.Rejected[0].Reason = rejected, "rule r2: bad"
		c.mu.Unlock()
		c.wantAfter(3*time.Second, "acme stopped node n1 rejected it: rule r2: bad")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestCanary_LeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCanaryCluster(t)
		stop := c.run()
		c.addRule("acme", "r1")
		c.wantAfter(2*time.Second, "acme canary")
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		stop = c.run()
		c.wantAfter(2*time.Second, "acme canary")
		c.wantAfter(2*time.Second, "")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestCanary_StopsOnFailures(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*fleet.Report)
		want   string
	}{
		"panic": {
			func(r *fleet.Report) { r.Counters[0].Panics++ },
			"acme stopped 1 requests panicked on node n1 while it ran the change",
		},
		"errors": {
			func(r *fleet.Report) { r.Counters[0].Requests += 10; r.Counters[0].Errors += 10 },
			"acme stopped 10 of 10 requests failed on node n1 since the change (baseline 0 %)",
		},
		"crash": {func(r *fleet.Report) { r.Boot = "b2" }, "acme canary"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCanaryCluster(t)
				c.node.Counters = []fleet.TenantCounters{{Tenant: "acme", Requests: 100}}
				stop := c.run()
				c.addRule("acme", "r1")
				c.wantAfter(time.Second, "acme canary")
				c.mu.Lock()
				c.node.Counters = []fleet.TenantCounters{c.node.Counters[0]}
				tt.change(&c.node)
				c.mu.Unlock()
				c.wantAfter(2500*time.Millisecond, tt.want)
				if r, _ := c.state.Read().TenantRollout("acme"); r.Isolated != (name == "crash") {
					t.Errorf("%+v", r.Status())
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestCanary_StopsLockout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCanaryCluster(t)
		c.node.Counters = []fleet.TenantCounters{{Tenant: "acme", Requests: 100}}
		stop := c.run()
		c.addRule("acme", "r1")
		c.wantAfter(time.Second, "acme canary")
		c.mu.Lock()
		c.node.Counters = []fleet.TenantCounters{
			{Tenant: "acme", Requests: 120, Blocked: 20, LockedOutHost: "acme.example.com", LockedOutClients: 9},
		}
		c.mu.Unlock()
		c.wantAfter(4*time.Second, "acme canary") // although the bake has ended
		c.wantAfter(6*time.Second,
			"acme stopped no client can reach acme.example.com anymore: node n1 blocked previously clean requests from 9 clients. "+
				"If this is intended, first detect them (fleetctl detector add . --type custom --experimental), then block them once every node has that rule")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestCanary_WaitsForBundleFormat(t *testing.T) {
	if fleet.BundleFormat == 1 {
		t.Skip("requires a second bundle format: run with -tags future")
	}
	synctest.Test(t, func(t *testing.T) {
		c := newCanaryCluster(t)
		stop := c.run()
		b := command.RulePut{
			Put: command.Put{Create: true}, ID: "r1", Tenant: "acme",
			Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch, Pattern: "x"},
		}
		if _, err := c.Propose(t.Context(), command.Header{Time: time.Now()}, b); err != nil {
			t.Fatal(err)
		}
		c.addRule("beta", "r2")
		c.wantAfter(time.Second,
			"acme waiting it uses settings that the nodes do not support: upgrade them to release dev or later, beta canary")
		for _, n := range c.state.Read().Nodes() {
			n.Observed.Format = fleet.BundleFormat
			tx := c.state.Write()
			tx.PutNode(n)
			tx.Commit()
		}
		c.wantAfter(time.Second, "acme canary, beta canary")
		c.wantAfter(4*time.Second, "")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestCanary_PlannedRestartResetsBake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCanaryCluster(t)
		c.node.Software = "v1"
		stop := c.run()
		c.addRule("acme", "r1")
		c.wantAfter(2*time.Second, "acme canary")
		c.mu.Lock()
		c.node.Boot, c.node.Software = "b2", "v2"
		c.mu.Unlock()
		c.wantAfter(2*time.Second, "acme canary")
		if r, _ := c.state.Read().TenantRollout("acme"); r.Isolated {
			t.Errorf("%+v", r.Status())
		}
		c.wantAfter(3*time.Second, "")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestCanary_WaitsForTenantCounters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCanaryCluster(t)
		counters := func(first fleet.TenantID) {
			all := []fleet.TenantCounters{{Tenant: first, Requests: 1}}
			for i := range fleet.MaxCounters - 1 {
				all = append(all, fleet.TenantCounters{Tenant: fleet.TenantID(fmt.Sprint("t", i)), Requests: 1})
			}
			c.mu.Lock()
			c.node.Counters = all
			c.mu.Unlock()
		}
		counters("acme")
		stop := c.run()
		c.addRule("acme", "r1")
		c.wantAfter(time.Second, "acme canary")
		counters("other")
		c.wantAfter(10*time.Second, "acme canary")
		counters("acme")
		c.wantAfter(3*time.Second, "")
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}
