package nodes_test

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
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// cluster applies proposals to a real state machine and records them.
type cluster struct {
	t     *testing.T
	state *state.Store
	raft  *fsmtest.Log
	err   error

	mu  sync.Mutex
	log []proposal
}

// proposed returns the recorded proposals.
func (c *cluster) proposed() []proposal {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.log)
}

type proposal struct {
	at   time.Time
	body command.NodesReport
}

func (c *cluster) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	if c.err != nil {
		return nil, c.err
	}
	if h.Name != "leader/nodes" || h.Party != fleet.Vendor || !h.Time.Equal(time.Now()) {
		c.t.Errorf("header %+v", h)
	}
	if _, ok := b.(command.NodeLock); ok {
		return c.raft.Propose(ctx, h, b)
	}
	body, ok := b.(command.NodesReport)
	if !ok {
		c.t.Fatalf("proposed %T", b)
	}
	c.mu.Lock()
	c.log = append(c.log, proposal{time.Now(), body})
	c.mu.Unlock()
	return c.apply(h, b), nil //nolint:contextcheck // apply uses the context of the test
}

func (c *cluster) apply(h command.Header, b command.Body) any {
	c.t.Helper()
	obj, err := c.raft.Propose(c.t.Context(), h, b)
	if err != nil {
		c.t.Fatalf("%s: %v", b.Type(), err)
	}
	return obj
}

// newCluster returns a cluster with n enrolled nodes, named from n0, that have not reported yet.
func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	s := state.New()
	tx := s.Write()
	for i := range n {
		tx.PutNode(fleet.Node{
			ID: fleet.NodeID(fmt.Sprint("n", i)),
			Spec: fleet.NodeSpec{
				Group: fleet.DefaultGroup, Region: "eu", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.1")},
			},
			Observed: fleet.NodeObserved{State: fleet.NodeEnrolled, Since: time.Now()},
		})
	}
	tx.Commit()
	return &cluster{t: t, state: s, raft: fsmtest.NewLog(s)}
}

// lead runs a loop until stop is called.
func (c *cluster) lead() (l *nodes.Loop, stop func() error) {
	l = nodes.New(nodes.Options{State: c.state, Proposer: c, Now: time.Now})
	return l, c.run(l)
}

func (c *cluster) run(l *nodes.Loop) (stop func() error) {
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	synctest.Wait()
	return func() error {
		cancel()
		return <-done
	}
}

func (c *cluster) node(id fleet.NodeID) fleet.NodeObserved {
	n, ok := c.state.Read().Node(id)
	if !ok {
		c.t.Fatalf("node %s does not exist", id)
	}
	return n.Observed
}

func report(n fleet.NodeID) fleet.Report {
	return fleet.Report{Node: n, Boot: "b1", Sent: time.Now(), Software: "v1", Serving: true, Manifests: []fleet.ManifestReport{
		{
			Kind: fleet.ManifestConfig, Version: fleet.Version{Incarnation: 1, Generation: 3},
			Root: fleet.DigestOf(nil), AppliedAt: time.Now(),
		},
	}}
}

// beat sends a heartbeat every second for d.
func beat(l *nodes.Loop, d time.Duration, ids ...fleet.NodeID) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		for _, id := range ids {
			l.Report(report(id))
		}
	}
}

func TestLoop_BatchesReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		l, stop := c.lead()
		start := time.Now()
		for range 3 {
			for _, id := range []fleet.NodeID{"n2", "n0", "n1", "unknown"} {
				l.Report(report(id))
			}
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(time.Second)
		if len(c.proposed()) != 1 || len(c.proposed()[0].body.Reports) != 3 ||
			c.proposed()[0].at.Sub(start) != 50*time.Millisecond {
			t.Fatalf("%+v", c.proposed())
		}
		if c.proposed()[0].body.Reports[0].ID != "n0" || c.proposed()[0].body.Reports[2].ID != "n2" {
			t.Error("reports are not sorted by node")
		}
		o := c.node("n1")
		if o.State != fleet.NodeUp || !o.Serving || o.Boot != "b1" || o.Software != "v1" || len(o.Manifests) != 1 ||
			o.ClockSkew != "" {
			t.Errorf("%+v", o)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_SkipsUnchangedReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		l, stop := c.lead()
		beat(l, time.Hour, "n0", "n1")
		if len(c.proposed()) != 1 {
			t.Errorf("got %d commands for an hour of identical heartbeats, want 1", len(c.proposed()))
		}
		for name, change := range map[string]func(*fleet.Report){
			"new boot":          func(r *fleet.Report) { r.Boot = "b2" },
			"new binary":        func(r *fleet.Report) { r.Boot, r.Software = "b2", "v2" },
			"not serving":       func(r *fleet.Report) { r.Serving = false },
			"new manifest":      func(r *fleet.Report) { r.Manifests[0].Version.Generation++ },
			"rejected manifest": func(r *fleet.Report) { r.Manifests[0].Reason = "no" },
		} {
			before := len(c.proposed())
			r := report("n0")
			change(&r)
			l.Report(r)
			time.Sleep(time.Second)
			if len(c.proposed()) != before+1 {
				t.Errorf("%s: got %d commands, want 1", name, len(c.proposed())-before)
			}
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_HeartbeatTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		l, stop := c.lead()
		beat(l, time.Minute, "n0", "n1")
		last := time.Now().Add(-time.Second)
		beat(l, 13*time.Second, "n0") // stop a second short of the timeout, where either state is valid
		if c.node("n1").State != fleet.NodeUp {
			t.Error("node is down before the timeout")
		}
		beat(l, 4*time.Second, "n0")
		o := c.node("n1")
		if o.State != fleet.NodeDown || o.Since.Sub(last) < 15*time.Second ||
			o.Since.Sub(last) > 15*time.Second+250*time.Millisecond {
			t.Errorf("%s %s after its last heartbeat", o.State, o.Since.Sub(last))
		}
		if o.Boot != "b1" || len(o.Manifests) != 1 {
			t.Errorf("last report was lost: %+v", o)
		}
		if c.node("n0").State != fleet.NodeUp || c.node("n2").State != fleet.NodeEnrolled {
			t.Error("other nodes changed state")
		}
		before := len(c.proposed())
		beat(l, time.Hour, "n0")
		if len(c.proposed()) != before {
			t.Error("node was marked down repeatedly")
		}
		resumed := time.Now()
		beat(l, 2*time.Second, "n0", "n1")
		if o := c.node("n1"); o.State != fleet.NodeUp || o.Since.Sub(resumed) > time.Second {
			t.Errorf("%+v", o)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_NewLeaderGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		l, stop := c.lead()
		beat(l, time.Minute, "n0")
		if err := stop(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour) // no leader
		_, stop = c.lead()
		start := time.Now()
		time.Sleep(15*time.Second - time.Millisecond)
		if c.node("n0").State != fleet.NodeUp {
			t.Error("new leader did not wait for the timeout")
		}
		time.Sleep(time.Second)
		if o := c.node("n0"); o.State != fleet.NodeDown || o.Since.Sub(start) < 15*time.Second {
			t.Errorf("%+v", o)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_DropsStaleReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		l := nodes.New(nodes.Options{State: c.state, Proposer: c, Now: time.Now})
		for range 10_000 { // must not block on a follower
			l.Report(report("n0"))
		}
		time.Sleep(time.Hour)
		stop := c.run(l)
		time.Sleep(time.Second)
		if len(c.proposed()) != 0 || c.node("n0").State != fleet.NodeEnrolled {
			t.Errorf("stale reports were committed: %+v", c.proposed())
		}
		l.Report(report("n1"))
		time.Sleep(time.Second)
		if c.node("n1").State != fleet.NodeUp {
			t.Error("new report was not committed")
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_ClockSkew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		l, stop := c.lead()
		send := func(behind time.Duration) fleet.NodeObserved {
			r := report("n0")
			r.Sent = time.Now().Add(-behind)
			l.Report(r)
			time.Sleep(time.Second)
			return c.node("n0")
		}
		if o := send(59 * time.Second); o.ClockSkew != "" {
			t.Errorf("within the limit: %q", o.ClockSkew)
		}
		if o := send(90 * time.Second); o.ClockSkew != "1m30s" {
			t.Errorf("behind: %q", o.ClockSkew)
		}
		before := len(c.proposed())
		for i := range 60 {
			send(90*time.Second + time.Duration(i%7)*time.Second)
		}
		if len(c.proposed()) != before {
			t.Errorf("got %d commands for jitter in the skew, want 0", len(c.proposed())-before)
		}
		if o := send(-2 * time.Hour); o.ClockSkew != "-2h0m0s" {
			t.Errorf("ahead: %q", o.ClockSkew)
		}
		if o := send(0); o.ClockSkew != "" {
			t.Errorf("corrected: %q", o.ClockSkew)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_IgnoresRevokedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		l, stop := c.lead()
		beat(l, 2*time.Second, "n0")
		c.apply(command.Header{Time: time.Now()}, command.NodeRevoke{ID: "n0"})
		before := len(c.proposed())
		for range 100 {
			r := report("n0")
			r.Boot = fmt.Sprint(time.Now().Unix())
			l.Report(r)
			time.Sleep(time.Second)
		}
		time.Sleep(time.Hour)
		if len(c.proposed()) != before || c.node("n0").State != fleet.NodeUp {
			t.Errorf("got %d commands for a revoked node, want 0", len(c.proposed())-before)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_LimitsReportSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 500
		c := newCluster(t, n)
		l, stop := c.lead()
		bad := report("n0")
		bad.Boot = strings.Repeat("x", 1<<20)
		l.Report(bad)
		time.Sleep(time.Second)
		if len(c.proposed()) != 0 {
			t.Error("oversized report was committed")
		}
		for i := range n {
			r := report(fleet.NodeID(fmt.Sprint("n", i)))
			r.Manifests = nil
			for _, k := range fleet.ManifestKinds {
				r.Manifests = append(r.Manifests, fleet.ManifestReport{
					Kind: k, Root: fleet.Digest(strings.Repeat("r", 4000)), Reason: strings.Repeat("\x01", 4000),
				})
			}
			r.Counters = make([]fleet.TenantCounters, 1000)
			l.Report(r)
		}
		time.Sleep(time.Second)
		committed := 0
		for _, p := range c.proposed() { // apply has checked each command against command.MaxBytes
			committed += len(p.body.Reports)
		}
		if committed != n || len(c.proposed()) > 10 {
			t.Errorf("%d reports in %d commands", committed, len(c.proposed()))
		}
		if h := c.node("n7").Manifests; len(h) != len(fleet.ManifestKinds) || h[0].Root != "" || len(h[0].Reason) != 512 {
			t.Errorf("got %d manifest reports", len(h))
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_ProposalError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.err = fleet.ErrUnavailable
		l := nodes.New(nodes.Options{State: c.state, Proposer: c, Now: time.Now})
		done := make(chan error, 1)
		go func() { done <- l.Run(t.Context()) }()
		synctest.Wait()
		l.Report(report("n0"))
		if err := <-done; !errors.Is(err, fleet.ErrUnavailable) || !strings.Contains(err.Error(), "commit node reports") {
			t.Errorf("got %v", err)
		}
		c.err = nil
		stop := c.run(l) // leadership regained
		beat(l, 2*time.Second, "n0")
		if diff := cmp.Diff(fleet.NodeUp, c.node("n0").State); diff != "" {
			t.Error(diff)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_RejectedBundles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		l, stop := c.lead()
		r := report("n0")
		r.Rejected = []fleet.BundleRejection{
			{Tenant: "acme", Kind: fleet.ManifestRuleset, Digest: fleet.DigestOf(nil), Reason: "too new", RequiredFormat: 2},
		}
		r.Format = 1
		l.Report(r)
		time.Sleep(time.Second)
		if n := c.node("n0"); n.State != fleet.NodeUp || len(n.Rejected) != 1 {
			t.Errorf("node is %s with %d rejected bundles, want up with 1", n.State, len(n.Rejected))
		}
		if got := c.node("n0").Format; got != 1 {
			t.Errorf("node format = %d, want 1", got)
		}
		if got := c.node("n0").RejectionReason("acme", fleet.ManifestRuleset); !strings.HasSuffix(got,
			"too new: upgrade the node to release dev or later") {
			t.Errorf("reason %q does not name the required release", got)
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_MergesPartialReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		l, stop := c.lead()
		defer func() { _ = stop() }()
		send := func(boot string, generation uint64, kinds ...fleet.ManifestKind) {
			r := fleet.Report{Node: "n0", Boot: boot, Sent: time.Now()}
			for _, k := range kinds {
				r.Manifests = append(r.Manifests,
					fleet.ManifestReport{Kind: k, Version: fleet.Version{Generation: generation}})
			}
			l.Report(r)
		}
		want := func(manifests string, logged int) {
			t.Helper()
			time.Sleep(time.Second)
			var got []any
			for _, h := range c.node("n0").Manifests {
				got = append(got, h.Kind, h.Version.Generation)
			}
			log := c.proposed()
			if last := log[len(log)-1].body.Reports[0]; fmt.Sprint(got) != manifests ||
				len(last.Observed.Manifests) != logged {
				t.Errorf("%v after %+v, want %s", got, last, manifests)
			}
		}
		send("b1", 1, fleet.ManifestConfig, fleet.ManifestRuleset, fleet.ManifestCerts)
		want("[config 1 ruleset 1 certs 1]", 3)
		send("b1", 2, fleet.ManifestRuleset)
		send("b1", 3, fleet.ManifestCerts)
		want("[config 1 ruleset 2 certs 3]", 2)
		send("b2", 1, fleet.ManifestConfig)
		want("[config 1]", 1)
	})
}
