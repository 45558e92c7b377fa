package rollouts_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// followSwitches makes workers follow the group's kill switch manifest. The effect is applied every second to each
// worker whose engine is disabled.
func (c *cluster) followSwitches(effect func(*fakeNode)) {
	c.must(command.CanaryPolicyPut{Group: fleet.DefaultGroup, BakeSeconds: 3})
	c.mu.Lock()
	c.worker = func(h *fakeNode) {
		r := c.switches()
		b := r.SwitchBundle()
		h.report.Manifests = []fleet.ManifestReport{
			{
				Kind: fleet.ManifestKillSwitch, Version: fleet.Version{Incarnation: 1, Generation: r.Revision + 1},
				Root: fleet.DigestOf(b.Encode()),
			},
		}
		if h.rules = slices.Contains(b.For(h.report.Node), fleet.BundleSwitch{Type: fleet.KillEngine}); !h.rules {
			h.metrics.Blocked += 50
			return
		}
		effect(h)
		h.had = true
	}
	c.mu.Unlock()
	time.Sleep(time.Minute)
}

func harmless(*fakeNode) {}

func (c *cluster) switches() fleet.NodeRollout {
	return c.state.Read().SwitchRollouts()[fleet.DefaultGroup]
}

func (c *cluster) kill(kind fleet.KillSwitchType) {
	c.must(command.KillSwitchPut{Kind: kind, ExpiresAt: now().Add(time.Hour)})
}

// spread returns the successive numbers of nodes with a disabled engine over one minute.
func (c *cluster) spread() string {
	var counts []int
	for range 120 {
		n := 0
		c.mu.Lock()
		for _, h := range c.fakeNodes {
			if h.rules {
				n++
			}
		}
		c.mu.Unlock()
		counts = append(counts, n)
		time.Sleep(time.Second / 2)
	}
	return fmt.Sprint(slices.Compact(counts))
}

func (c *cluster) wantSpread(want string, state fleet.NodeRolloutState) {
	c.t.Helper()
	if got, r := c.spread(), c.switches(); got != want || r.State != state {
		c.t.Errorf("nodes with the switch = %s, want %s; rollout is %s (%s), want %s", got, want, r.Stage(), r.Detail, state)
	}
}

func TestKillSwitch_IgnoresFreezeAndExpires(t *testing.T) {
	run(t, 30, false, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.followSwitches(harmless)
		c.start(fleet.Vendor)
		time.Sleep(time.Minute)
		c.must(command.FreezePut{Freeze: fleet.Freeze{ID: "f1", Expires: now().Add(24 * time.Hour)}})
		c.setFailing(true)
		c.kill(fleet.KillEngine)
		time.Sleep(3 * time.Second)
		depose()
		defer lead(1)()
		c.wantSpread("[1 3 30]", fleet.NodeRolloutSucceeded)
		c.await(fleet.NodeRolloutFrozen, 0) // the binary rollout stays frozen
		time.Sleep(59*time.Minute - 10*time.Second)
		c.wantSpread("[30 29 27 0]", fleet.NodeRolloutSucceeded)
		if r := c.switches(); r.Reason != "engine off" {
			t.Errorf("reason = %q", r.Reason)
		}
	})
}

func TestKillSwitch_RollsBackWithoutRetry(t *testing.T) {
	for wantDetail, effect := range map[string]func(*fakeNode){
		"errors is 0.5":     func(h *fakeNode) { h.metrics.Errors += 50 },
		"panics is 0.1":     func(h *fakeNode) { h.metrics.Panics += 10 },
		"not a type":        func(h *fakeNode) { h.report.Manifests[0].Reason = "it is not a type" },
		"its worker exited": func(h *fakeNode) { h.report.Boot += "x" },
	} {
		t.Run(wantDetail, func(t *testing.T) {
			run(t, 3, false, func(c *cluster, lead func(int) func()) {
				defer lead(0)()
				c.followSwitches(effect)
				c.kill(fleet.KillEngine)
				c.wantSpread("[0 1 0]", fleet.NodeRolloutRolledBack)
				if n := len(c.state.Read().Incidents()); n != 1 || !strings.Contains(c.switches().Detail, wantDetail) {
					t.Errorf("got %d incidents, detail %s", n, c.switches().Detail)
				}
			})
		})
	}
}

func TestKillSwitch_CanaryUnreachable(t *testing.T) {
	run(t, 3, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.followSwitches(func(h *fakeNode) {
			if h.had { // after the acknowledgment
				delete(c.fakeNodes, h.report.Node)
			}
		})
		c.kill(fleet.KillEngine)
		time.Sleep(10 * time.Minute)
		c.wantRules(0, 0)
		if r := c.switches(); !r.State.IsTerminal() || len(r.SwitchBundle().Nodes) > 0 {
			t.Errorf("rollout is %s: %+v", r.Stage(), r.SwitchBundle())
		}
	})
}

func TestKillSwitch_ChangedDuringRollout(t *testing.T) {
	for want, change := range map[string]func(*cluster){
		"[1 0]": func(c *cluster) { c.must(command.KillSwitchDelete{ID: "engine"}) }, // a deleted switch spreads no further
		// a second switch does not roll back the first
		"[1 3 30]": func(c *cluster) { c.kill(fleet.KillLists) },
	} {
		run(t, 30, false, func(c *cluster, lead func(int) func()) {
			defer lead(0)()
			c.followSwitches(harmless)
			c.kill(fleet.KillEngine)
			time.Sleep(3 * time.Second)
			change(c)
			c.wantSpread(want, fleet.NodeRolloutSucceeded)
			if got, desired := c.switches().SwitchBundle().On,
				c.state.Read().Switches(fleet.DefaultGroup); !slices.Equal(got, desired) {
				t.Errorf("nodes have %v, want %v", got, desired)
			}
		})
	}
}

func TestKillSwitch_SkipsUnhealthyNodes(t *testing.T) {
	run(t, 30, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.followSwitches(harmless)
		c.mu.Lock()
		follow := c.worker
		c.worker = func(h *fakeNode) {
			if follow(h); strings.HasPrefix(string(h.report.Node), "n1") {
				h.rules, h.had, h.report.Manifests[0].Reason = false, false, "the disk is full"
			}
		}
		c.mu.Unlock()
		time.Sleep(time.Minute)
		c.kill(fleet.KillEngine)
		c.wantSpread("[0 1 3 19]", fleet.NodeRolloutSucceeded)
	})
}

func TestKillSwitch_RetriesAbortedRemoval(t *testing.T) {
	run(t, 3, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.followSwitches(harmless)
		c.kill(fleet.KillEngine)
		time.Sleep(time.Hour + 3*time.Second)
		abort := fleet.RolloutChange{RolloutProgress: c.switches().RolloutProgress}
		abort.State = fleet.NodeRolloutCanceled
		c.must(command.NodeRolloutAdvance{ID: c.switches().ID, Change: abort})
		time.Sleep(50 * time.Minute)
		c.wantRules(2, 3)
		time.Sleep(11 * time.Minute)
		c.wantRules(0, 3)
	})
}
