package rollouts_test

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/rollout"
)

var (
	older = fleet.ListedRelease{Version: "1.0.0", Digest: fleet.DigestOf([]byte("1.0.0"))}
	newer = fleet.ListedRelease{Version: "1.1.0", Digest: fleet.DigestOf([]byte("1.1.0"))}
	key   = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
)

// cluster is a real state machine and the leader's loops, with hosts that do as signed assignments say.
type cluster struct {
	t       *testing.T
	state   *state.Store
	machine *fsm.FSM
	// members are the loops of two members, each of which hears every report.
	members [2]*rollouts.Loop
	alive   *nodes.Loop
	policy  fleet.RolloutPolicy

	mu    sync.Mutex
	index uint64
	hosts map[fleet.NodeID]*host
	// mute: what members say reaches nobody. failing: every worker fails some requests.
	mute, failing bool
	// worker, if set, is what each worker does in each second besides.
	worker func(*host)
}

// host follows its assignments.
type host struct {
	report fleet.Report
	vitals fleet.HealthMetrics
	order  fleet.Assignment
	// rules: it runs a release of the managed rules, or has a kill switch; had: it did at some time.
	rules, had bool
}

func now() time.Time { return time.Now().UTC() }

func newCluster(t *testing.T, size int) *cluster {
	t.Helper()
	s := state.New()
	c := &cluster{t: t, state: s, machine: fsm.New(s), policy: fleet.DefaultRolloutPolicy(), hosts: map[fleet.NodeID]*host{}}
	tx := s.Write()
	tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Incarnation: 1}})
	tx.PutMember(fleet.Member{ID: "m1", Format: command.Format})
	tx.PutGroup(fleet.Group{Name: fleet.DefaultGroup, Spec: fleet.GroupSpec{Form: fleet.SecurityEdge}})
	for i := range size {
		id := fleet.NodeID(fmt.Sprint("n", i+1))
		report := &fleet.SupervisorReport{Version: "1", Platform: "linux/amd64", Release: older.Version}
		c.hosts[id] = &host{report: fleet.Report{Node: id, Boot: "b1", Instance: "i" + string(id), Serving: true, Supervisor: report}}
		tx.PutNode(fleet.Node{ID: id, Spec: fleet.NodeSpec{Group: fleet.DefaultGroup, Region: "eu"}, Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true, Supervisor: report}})
	}
	tx.Commit()
	for i := range c.members {
		c.members[i] = &rollouts.Loop{
			State: s, Proposer: c, Now: now, Publish: c.publish, Logger: slog.New(slog.DiscardHandler),
			Listed: func(v string) fleet.Digest {
				return map[string]fleet.Digest{older.Version: older.Digest, newer.Version: newer.Digest}[v]
			},
			Sign: func(a fleet.Assignment) (fleet.SignedAssignment, error) { return manifest.SignAssignment(a, key) },
		}
	}
	c.alive = nodes.New(nodes.Options{State: s, Proposer: c, Now: now})
	return c
}

func (c *cluster) Propose(_ context.Context, h command.Header, b command.Body) (any, error) {
	entry, err := command.Encode(h, b)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	r, _ := c.machine.Apply(&raft.Log{Index: c.index, Data: entry}).(fsm.Result)
	if r.Err != nil {
		return nil, r.Err
	}
	return r.Object, nil
}

// publish brings an assignment to its host, as the bus does.
func (c *cluster) publish(subject string, data []byte) error {
	id := fleet.NodeID(strings.TrimPrefix(subject, "hd.node."))
	var set fleet.ManifestSet
	if err := json.Unmarshal(data, &set); err != nil || set.Assignment == nil {
		c.t.Errorf("%s: %v", data, err)
		return nil
	}
	a, err := manifest.VerifyAssignment(*set.Assignment, id, []ed25519.PublicKey{key.Public().(ed25519.PublicKey)}) //nolint:forcetypeassert // as documented
	if err != nil {
		c.t.Error(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mute {
		c.hosts[id].order = a
	}
	return nil
}

func (c *cluster) silence(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mute = on
}

func (c *cluster) fail(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failing = on
}

// live has the hosts serve, follow and report every second. Workers of the release answer with errors if it is bad.
func (c *cluster) live(ctx context.Context, bad bool) {
	for tick := time.NewTicker(time.Second); ctx.Err() == nil; <-tick.C {
		c.mu.Lock()
		var said []fleet.Report
		for _, h := range c.hosts {
			if c.failing {
				h.vitals.Errors, h.vitals.InternalErrors, h.vitals.Faults = h.vitals.Errors+5, h.vitals.InternalErrors+5, h.vitals.Faults+5
			}
			if c.worker != nil {
				c.worker(h)
			}
			said = append(said, h.step(bad))
		}
		c.mu.Unlock()
		for _, r := range said {
			c.alive.Report(r)
			for _, m := range c.members {
				m.Report(r)
			}
		}
	}
}

func (h *host) step(bad bool) fleet.Report {
	r := *h.report.Supervisor
	if o := h.order; o.Version != r.Assignment {
		r.Assignment = o.Version
		switch o.Step {
		case fleet.StepStage:
			r.State = fleet.SupervisorStaged
		case fleet.StepSwitch:
			r.State, r.Release, h.vitals = fleet.SupervisorCommitted, o.Release, fleet.HealthMetrics{}
			h.report.Boot = fmt.Sprint("b", o.Version.Generation)
		case fleet.StepCancel:
			r.State = ""
		}
	}
	h.vitals.Requests += 100
	h.vitals.Latency = []uint64{h.vitals.Requests}
	if bad && r.Release == newer.Version {
		h.vitals.Errors += 50
		h.vitals.InternalErrors += 50
	}
	v := h.vitals
	h.report.Supervisor, h.report.HealthMetrics, h.report.Sent = &r, &v, now()
	return h.report
}

// start plans and starts a rollout of the newer release.
func (c *cluster) start(by fleet.Party) {
	c.t.Helper()
	v := c.state.Read()
	g, _ := v.Group(fleet.DefaultGroup)
	policy := c.policy
	p := rollout.Request{
		Group: g, Nodes: v.Nodes(), Policy: policy, Seed: "s", Owner: by,
		Release: fleet.NodeRelease{Version: newer.Version, UpgradesFrom: []string{"1.0.*"}, Binaries: map[string]fleet.Binaries{"linux/amd64": {}}},
	}.Plan()
	policy.Waves = p.Waves
	_, err := c.Propose(c.t.Context(), command.Header{Time: now(), Actor: fleet.Actor{Party: by}}, command.NodeRolloutStart{Rollout: fleet.NodeRollout{ID: "ro1", Group: g.Name, To: newer, Policy: policy, NodeUpdates: p.NodeUpdates}})
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) await(want fleet.NodeRolloutState, within time.Duration) fleet.NodeRollout {
	c.t.Helper()
	for end := now().Add(within); ; time.Sleep(time.Second / 4) {
		r, _ := c.state.Read().NodeRollout("ro1")
		if r.State == want {
			return r
		}
		if now().After(end) {
			c.t.Fatalf("the rollout is %s (%s %s), not %s: %+v", r.Stage(), r.Cause, r.Detail, want, r.NodeUpdates)
		}
	}
}

func (c *cluster) releases() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := map[string]int{}
	for _, h := range c.hosts {
		out[h.report.Supervisor.Release]++
	}
	return out
}

// part is between the moments at which the parts of a cluster act.
const part = 100 * time.Millisecond

// run has a cluster of so many nodes; a member leads when do says so, until it is deposed.
func run(t *testing.T, size int, bad bool, do func(c *cluster, lead func(member int) (depose func()))) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, size)
		ctx, stop := context.WithCancel(t.Context())
		var parts sync.WaitGroup
		defer parts.Wait()
		defer stop()
		// Each part has a moment of its own in every second, so that a run is the same each time.
		parts.Go(func() { c.live(ctx, bad) })
		time.Sleep(part)
		parts.Go(func() { _ = c.alive.Run(ctx) })
		for _, m := range c.members {
			time.Sleep(part)
			parts.Go(func() { _ = m.Follow(ctx) })
		}
		time.Sleep(part)
		do(c, func(member int) func() {
			ctx, depose := context.WithCancel(ctx)
			var led sync.WaitGroup
			led.Go(func() {
				if err := c.members[member].Run(ctx); err != nil {
					t.Error(err)
				}
			})
			return func() { depose(); led.Wait() }
		})
	})
}

func TestAReleaseReachesAllNodesAlthoughTheLeaderChanges(t *testing.T) {
	run(t, 4, false, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.start(fleet.Vendor)
		r := c.await(fleet.NodeRolloutActive, time.Minute)
		time.Sleep(5 * time.Minute) // half of the canary's bake
		depose()
		time.Sleep(20 * time.Minute)
		if got := c.releases()[newer.Version]; got != 1 {
			t.Errorf("%d nodes run the release while nobody leads", got)
		}
		depose = lead(1)
		time.Sleep(2 * time.Minute)
		if r, _ = c.state.Read().NodeRollout(r.ID); r.Wave != 0 {
			t.Error("the time without a leader counts as bake")
		}
		c.await(fleet.NodeRolloutSucceeded, 2*time.Hour)
		depose()
		if got := c.releases()[newer.Version]; got != 4 {
			t.Errorf("%d nodes run the release", got)
		}
		if s := c.state.Read().Updates(fleet.DefaultGroup).Stable; len(s) != 1 || s[0] != newer {
			t.Errorf("stable: %v", s)
		}
	})
}

// Each wave needs most of its time for a verdict, so that a new leader without the evidence of the one before would be seen.
func TestALeaderThatIsKilledCostsSecondsWheneverItIs(t *testing.T) {
	const step, most = 2 * time.Second, 5 * time.Second
	// after is how long a rollout takes whose leader is killed at a time, with the last that it had to say. It is never, if 0.
	after := func(kill time.Duration) (took time.Duration) {
		run(t, 4, false, func(c *cluster, lead func(int) func()) {
			c.policy.Waves, c.policy.MinRequests = []fleet.WaveSpec{{Nodes: 1, Bake: 60}, {Percent: 100, Bake: 30}}, 5000
			began, depose := now(), lead(0)
			c.start(fleet.Vendor)
			if kill > 0 {
				time.Sleep(kill + part)
				c.silence(true)
				time.Sleep(time.Second)
				depose()
				c.silence(false)
				time.Sleep(time.Second) // an election
				depose = lead(1)
			}
			took = c.await(fleet.NodeRolloutSucceeded, time.Hour).Since.Sub(began)
			depose()
		})
		return took
	}
	usual := after(0)
	for kill := step; kill < usual; kill += step {
		if late := after(kill) - usual; late > most {
			t.Errorf("killed after %s of %s, the leader costs %s", kill, usual, late)
		}
	}
}

func TestARolloutHoldsWhileTheEdgeFailsTooManyRequests(t *testing.T) {
	run(t, 4, false, func(c *cluster, lead func(int) func()) {
		time.Sleep(10 * time.Minute)
		depose := lead(0)
		c.start(fleet.Vendor)
		c.await(fleet.NodeRolloutActive, time.Minute)
		c.fail(true)
		if r := c.await(fleet.NodeRolloutFrozen, 5*time.Minute); r.Cause != fleet.CauseBudget {
			t.Errorf("frozen because of %s: %s", r.Cause, r.Detail)
		}
		c.fail(false)
		c.await(fleet.NodeRolloutSucceeded, 2*time.Hour)
		depose()
	})
}

func TestABadReleaseGoesBackFromTheCanary(t *testing.T) {
	run(t, 3, true, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.start(fleet.Vendor)
		c.await(fleet.NodeRolloutRollingBack, time.Hour)
		depose()
		depose = lead(1)
		r := c.await(fleet.NodeRolloutRolledBack, time.Hour)
		time.Sleep(time.Minute)
		depose()
		if got := c.state.Read().Incidents(); len(got) != 1 || got[0].Rollout != r.ID || !strings.Contains(got[0].History[0].Reason, string(fleet.CauseGateFailed)) {
			t.Errorf("incidents: %+v", got)
		}
		if r.Cause != fleet.CauseGateFailed || c.releases()[older.Version] != 3 {
			t.Errorf("%s %s: %v", r.Cause, r.Detail, c.releases())
		}
	})
}

// The form of a group may change while a rollout waits: what the client owns by then is not touched.
func TestNodesThatTheClientOwnsGetNothingOfTheVendor(t *testing.T) {
	for name, test := range map[string]struct {
		form  fleet.Form
		party fleet.Party
		state fleet.NodeRolloutState
	}{
		"the vendor's, hybrid":             {fleet.Hybrid, fleet.Vendor, fleet.NodeRolloutRejected},
		"the vendor's, on the premises":    {fleet.OnPremise, fleet.Vendor, fleet.NodeRolloutRejected},
		"the client's, hybrid":             {fleet.Hybrid, fleet.Client, fleet.NodeRolloutSucceeded},
		"the client's, where it owns none": {fleet.SecurityEdge, fleet.Client, fleet.NodeRolloutRejected},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 2, false, func(c *cluster, lead func(int) func()) {
				before := map[fleet.Party]fleet.Form{fleet.Vendor: fleet.SecurityEdge, fleet.Client: fleet.Hybrid}[test.party]
				c.form(before)
				c.start(test.party)
				c.form(test.form)
				depose := lead(0)
				c.await(test.state, 2*time.Hour)
				depose()
				took := c.releases()[newer.Version] > 0
				_, told := c.state.Read().Assignment("n1")
				if want := test.state == fleet.NodeRolloutSucceeded; took != want || told != want {
					t.Errorf("nodes took the release: %v, were told something: %v", took, told)
				}
			})
		})
	}
}

// form sets the form of the default group directly: the state machine rejects the change while the group has nodes.
func (c *cluster) form(f fleet.Form) {
	tx := c.state.Write()
	g, _ := tx.Group(fleet.DefaultGroup)
	g.Spec.Form = f
	tx.PutGroup(g)
	tx.Commit()
}
