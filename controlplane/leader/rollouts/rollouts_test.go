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

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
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

// cluster is a real state machine with the leader loops and simulated nodes that follow signed assignments.
type cluster struct {
	*fsmtest.Log
	t     *testing.T
	state *state.Store
	// members holds the loops of two members. Both receive every report.
	members  [2]*rollouts.Loop
	liveness *nodes.Loop
	policy   fleet.RolloutPolicy

	mu        sync.Mutex
	fakeNodes map[fleet.NodeID]*fakeNode
	// mute drops all published messages, and failing makes every worker fail some requests.
	mute, failing bool
	// worker, if set, is called for each node every second.
	worker func(*fakeNode)
}

// fakeNode is a simulated node that follows its assignments.
type fakeNode struct {
	report     fleet.Report
	metrics    fleet.HealthMetrics
	assignment fleet.Assignment
	// rules is set while the node runs the managed rules release or kill switch under test, and had if it ever did.
	rules, had bool
}

func now() time.Time { return time.Now().UTC() }

func newCluster(t *testing.T, size int) *cluster {
	t.Helper()
	s := state.New()
	c := &cluster{
		t: t, state: s, Log: fsmtest.NewLog(s), policy: fleet.DefaultRolloutPolicy(), fakeNodes: map[fleet.NodeID]*fakeNode{},
	}
	tx := s.Write()
	tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Incarnation: 1}})
	tx.PutMember(fleet.Member{ID: "m1", Format: command.Format})
	tx.PutGroup(fleet.Group{Name: fleet.DefaultGroup, Spec: fleet.GroupSpec{Form: fleet.SecurityEdge}})
	for i := range size {
		id := fleet.NodeID(fmt.Sprint("n", i+1))
		report := &fleet.SupervisorReport{Version: "1", Platform: "linux/amd64", Release: older.Version}
		c.fakeNodes[id] = &fakeNode{
			report: fleet.Report{Node: id, Boot: "b1", Instance: "i" + string(id), Serving: true, Supervisor: report},
		}
		tx.PutNode(fleet.Node{
			ID: id, Spec: fleet.NodeSpec{Group: fleet.DefaultGroup, Region: "eu"},
			Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true, Supervisor: report},
		})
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
	c.liveness = nodes.New(nodes.Options{State: s, Proposer: c, Now: now})
	return c
}

// publish delivers an assignment to its node, like the bus.
func (c *cluster) publish(subject string, data []byte) error {
	id := fleet.NodeID(strings.TrimPrefix(subject, "mf.node."))
	var set fleet.ManifestSet
	if err := json.Unmarshal(data, &set); err != nil || set.Assignment == nil {
		c.t.Errorf("%s: %v", data, err)
		return nil
	}
	a, err := manifest.VerifyAssignment(*set.Assignment, id, []ed25519.PublicKey{key.Public().(ed25519.PublicKey)}) //nolint:forcetypeassert // always an Ed25519 key
	if err != nil {
		c.t.Error(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mute {
		c.fakeNodes[id].assignment = a
	}
	return nil
}

func (c *cluster) setMuted(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mute = on
}

func (c *cluster) setFailing(on bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failing = on
}

// simulate makes the nodes serve, follow assignments and report every second. If bad is set, the new release returns
// errors.
func (c *cluster) simulate(ctx context.Context, bad bool) {
	for tick := time.NewTicker(time.Second); ctx.Err() == nil; <-tick.C {
		c.mu.Lock()
		var reports []fleet.Report
		for _, h := range c.fakeNodes {
			if c.failing {
				h.metrics.Errors, h.metrics.InternalErrors, h.metrics.Faults = h.metrics.Errors+5,
					h.metrics.InternalErrors+5, h.metrics.Faults+5
			}
			if c.worker != nil {
				c.worker(h)
			}
			reports = append(reports, h.step(bad))
		}
		c.mu.Unlock()
		for _, r := range reports {
			c.liveness.Report(r)
			for _, m := range c.members {
				m.Report(r)
			}
		}
	}
}

func (h *fakeNode) step(bad bool) fleet.Report {
	r := *h.report.Supervisor
	if o := h.assignment; o.Version != r.Assignment {
		r.Assignment = o.Version
		switch o.Step {
		case fleet.StepStage:
			r.State = fleet.SupervisorStaged
		case fleet.StepSwitch:
			r.State, r.Release, h.metrics = fleet.SupervisorCommitted, o.Release, fleet.HealthMetrics{}
			h.report.Boot = fmt.Sprint("b", o.Version.Generation)
		case fleet.StepCancel:
			r.State = ""
		}
	}
	h.metrics.Requests += 100
	h.metrics.Latency = []uint64{h.metrics.Requests}
	if bad && r.Release == newer.Version {
		h.metrics.Errors += 50
		h.metrics.InternalErrors += 50
	}
	v := h.metrics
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
		Release: fleet.NodeRelease{
			Version: newer.Version, UpgradesFrom: []string{"1.0.*"}, Binaries: map[string]fleet.Binaries{"linux/amd64": {}},
		},
	}.Plan()
	policy.Waves = p.Waves
	_, err := c.Propose(c.t.Context(),
		command.Header{Time: now(), Actor: fleet.Actor{Party: by}}, command.NodeRolloutStart{
			Rollout: fleet.NodeRollout{ID: "ro1", Group: g.Name, To: newer, Policy: policy, NodeUpdates: p.NodeUpdates},
		})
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
			c.t.Fatalf("rollout is %s (%s %s), want %s: %+v", r.Stage(), r.Cause, r.Detail, want, r.NodeUpdates)
		}
	}
}

func (c *cluster) releases() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := map[string]int{}
	for _, h := range c.fakeNodes {
		out[h.report.Supervisor.Release]++
	}
	return out
}

// stagger is the offset between the ticks of the cluster's goroutines.
const stagger = 100 * time.Millisecond

// run runs do against a cluster of the given size. Calling lead makes a member the leader until depose is called.
func run(t *testing.T, size int, bad bool, do func(c *cluster, lead func(member int) (depose func()))) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, size)
		ctx, stop := context.WithCancel(t.Context())
		var parts sync.WaitGroup
		defer parts.Wait()
		defer stop()
		// Stagger the goroutines within each second to make runs deterministic.
		parts.Go(func() { c.simulate(ctx, bad) })
		time.Sleep(stagger)
		parts.Go(func() { _ = c.liveness.Run(ctx) })
		for _, m := range c.members {
			time.Sleep(stagger)
			parts.Go(func() { _ = m.TrackWaves(ctx) })
		}
		time.Sleep(stagger)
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

func TestRollout_SurvivesLeaderChange(t *testing.T) {
	run(t, 4, false, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.start(fleet.Vendor)
		r := c.await(fleet.NodeRolloutActive, time.Minute)
		time.Sleep(5 * time.Minute) // half of the canary's bake
		depose()
		time.Sleep(20 * time.Minute)
		if got := c.releases()[newer.Version]; got != 1 {
			t.Errorf("%d nodes run the release without a leader, want 1", got)
		}
		depose = lead(1)
		time.Sleep(2 * time.Minute)
		if r, _ = c.state.Read().NodeRollout(r.ID); r.Wave != 0 {
			t.Error("time without a leader counted toward the bake")
		}
		c.await(fleet.NodeRolloutSucceeded, 2*time.Hour)
		depose()
		if got := c.releases()[newer.Version]; got != 4 {
			t.Errorf("%d nodes run the release, want 4", got)
		}
		if s := c.state.Read().Updates(fleet.DefaultGroup).Stable; len(s) != 1 || s[0] != newer {
			t.Errorf("stable: %v", s)
		}
	})
}

// Each wave needs most of its bake for a verdict, so a new leader that lacked the earlier evidence would cause a
// visible delay.
func TestRollout_LeaderCrashDelay(t *testing.T) {
	const step, maxDelay = 2 * time.Second, 5 * time.Second
	// after returns the duration of a rollout whose leader is killed at the given time, losing its last messages. Zero
	// means never.
	after := func(kill time.Duration) (took time.Duration) {
		run(t, 4, false, func(c *cluster, lead func(int) func()) {
			c.policy.Waves, c.policy.MinRequests = []fleet.WaveSpec{{Nodes: 1, Bake: 60}, {Percent: 100, Bake: 30}}, 5000
			start, depose := now(), lead(0)
			c.start(fleet.Vendor)
			if kill > 0 {
				time.Sleep(kill + stagger)
				c.setMuted(true)
				time.Sleep(time.Second)
				depose()
				c.setMuted(false)
				time.Sleep(time.Second) // election
				depose = lead(1)
			}
			took = c.await(fleet.NodeRolloutSucceeded, time.Hour).Since.Sub(start)
			depose()
		})
		return took
	}
	baseline := after(0)
	for kill := step; kill < baseline; kill += step {
		if late := after(kill) - baseline; late > maxDelay {
			t.Errorf("killing the leader after %s of %s delayed the rollout by %s", kill, baseline, late)
		}
	}
}

func TestRollout_FreezesOnErrorBudget(t *testing.T) {
	run(t, 4, false, func(c *cluster, lead func(int) func()) {
		time.Sleep(10 * time.Minute)
		depose := lead(0)
		c.start(fleet.Vendor)
		c.await(fleet.NodeRolloutActive, time.Minute)
		c.setFailing(true)
		if r := c.await(fleet.NodeRolloutFrozen, 5*time.Minute); r.Cause != fleet.CauseBudget {
			t.Errorf("freeze cause = %s (%s), want the error budget", r.Cause, r.Detail)
		}
		c.setFailing(false)
		c.await(fleet.NodeRolloutSucceeded, 2*time.Hour)
		depose()
	})
}

func TestRollout_RollsBackBadRelease(t *testing.T) {
	run(t, 3, true, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.start(fleet.Vendor)
		c.await(fleet.NodeRolloutRollingBack, time.Hour)
		depose()
		depose = lead(1)
		r := c.await(fleet.NodeRolloutRolledBack, time.Hour)
		time.Sleep(time.Minute)
		depose()
		if got := c.state.Read().Incidents(); len(got) != 1 || got[0].Rollout != r.ID ||
			!strings.Contains(got[0].History[0].Reason, string(fleet.CauseGateFailed)) {
			t.Errorf("incidents: %+v", got)
		}
		if r.Cause != fleet.CauseGateFailed || c.releases()[older.Version] != 3 {
			t.Errorf("%s %s: %v", r.Cause, r.Detail, c.releases())
		}
	})
}

// The form of a group may change while a rollout is queued. Nodes that the client owns by then must not be updated.
func TestRollout_RespectsOwnership(t *testing.T) {
	for name, test := range map[string]struct {
		form  fleet.Form
		party fleet.Party
		state fleet.NodeRolloutState
	}{
		"vendor, hybrid":        {fleet.Hybrid, fleet.Vendor, fleet.NodeRolloutRejected},
		"vendor, on premise":    {fleet.OnPremise, fleet.Vendor, fleet.NodeRolloutRejected},
		"client, hybrid":        {fleet.Hybrid, fleet.Client, fleet.NodeRolloutSucceeded},
		"client, security edge": {fleet.SecurityEdge, fleet.Client, fleet.NodeRolloutRejected},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 2, false, func(c *cluster, lead func(int) func()) {
				before := map[fleet.Party]fleet.Form{fleet.Vendor: fleet.SecurityEdge, fleet.Client: fleet.Hybrid}[test.party]
				c.setForm(before)
				c.start(test.party)
				c.setForm(test.form)
				depose := lead(0)
				c.await(test.state, 2*time.Hour)
				depose()
				took := c.releases()[newer.Version] > 0
				_, assigned := c.state.Read().Assignment("n1")
				if want := test.state == fleet.NodeRolloutSucceeded; took != want || assigned != want {
					t.Errorf("nodes updated: %v, assignment created: %v", took, assigned)
				}
			})
		})
	}
}

// setForm sets the form of the default group directly, because the state machine rejects the change while the group has
// nodes.
func (c *cluster) setForm(f fleet.Form) {
	tx := c.state.Write()
	g, _ := tx.Group(fleet.DefaultGroup)
	g.Spec.Form = f
	tx.PutGroup(g)
	tx.Commit()
}
