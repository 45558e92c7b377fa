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

// followSwitches has workers follow the group's head of kill switches; effect is what one that turns the engine off does to a worker in each second.
func (c *cluster) followSwitches(effect func(*host)) {
	c.must(command.CanaryPolicyPut{Group: fleet.DefaultGroup, BakeSeconds: 3})
	c.mu.Lock()
	c.worker = func(h *host) {
		r := c.switches()
		b := r.SwitchBundle()
		h.report.Manifests = []fleet.ManifestReport{{Kind: fleet.ManifestKillSwitch, Version: fleet.Version{Incarnation: 1, Generation: r.Revision + 1}, Root: fleet.DigestOf(b.Encode())}}
		if h.rules = slices.Contains(b.For(h.report.Node), fleet.BundleSwitch{Type: fleet.KillEngine}); !h.rules {
			h.vitals.Blocked += 50
			return
		}
		effect(h)
		h.had = true
	}
	c.mu.Unlock()
	time.Sleep(time.Minute)
}

func harmless(*host) {}

func (c *cluster) switches() fleet.NodeRollout {
	return c.state.Read().SwitchRollouts()[fleet.DefaultGroup]
}

func (c *cluster) kill(what fleet.KillSwitchType) {
	c.must(command.KillSwitchPut{Kind: what, ExpiresAt: now().Add(time.Hour)})
}

// spread is how many nodes have the engine turned off, each time that this changes within a minute.
func (c *cluster) spread() string {
	var counts []int
	for range 120 {
		n := 0
		c.mu.Lock()
		for _, h := range c.hosts {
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
		c.t.Errorf("nodes that have it: %s, want %s; the rollout is %s (%s), want %s", got, want, r.Stage(), r.Detail, state)
	}
}

func TestAKillSwitchGoesWaveByWaveThroughAnIncidentAndEndsByItself(t *testing.T) {
	run(t, 30, false, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.followSwitches(harmless)
		c.start(fleet.Vendor)
		time.Sleep(time.Minute)
		c.must(command.FreezePut{Freeze: fleet.Freeze{ID: "f1", Expires: now().Add(24 * time.Hour)}})
		c.fail(true)
		c.kill(fleet.KillEngine)
		time.Sleep(3 * time.Second)
		depose()
		defer lead(1)()
		c.wantSpread("[1 3 30]", fleet.NodeRolloutSucceeded)
		c.await(fleet.NodeRolloutFrozen, 0) // the release's is as it was
		time.Sleep(59*time.Minute - 10*time.Second)
		c.wantSpread("[30 29 27 0]", fleet.NodeRolloutSucceeded)
		if r := c.switches(); r.Reason != "engine off" {
			t.Errorf("it began for %q", r.Reason)
		}
	})
}

func TestABadKillSwitchGoesBackFromTheCanaryAndIsNotTriedAgain(t *testing.T) {
	for says, effect := range map[string]func(*host){
		"errors is 0.5":    func(h *host) { h.vitals.Errors += 50 },
		"panics is 0.1":    func(h *host) { h.vitals.Panics += 10 },
		"not a type":       func(h *host) { h.report.Manifests[0].Reason = "it is not a type" },
		"its worker ended": func(h *host) { h.report.Boot += "x" },
	} {
		t.Run(says, func(t *testing.T) {
			run(t, 3, false, func(c *cluster, lead func(int) func()) {
				defer lead(0)()
				c.followSwitches(effect)
				c.kill(fleet.KillEngine)
				c.wantSpread("[0 1 0]", fleet.NodeRolloutRolledBack)
				if n := len(c.state.Read().Incidents()); n != 1 || !strings.Contains(c.switches().Detail, says) {
					t.Errorf("%d incidents: %s", n, c.switches().Detail)
				}
			})
		})
	}
}

func TestAKillSwitchThatSilencesItsCanaryGoesNoFurther(t *testing.T) {
	run(t, 3, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.followSwitches(func(h *host) {
			if h.had { // after it acknowledged
				delete(c.hosts, h.report.Node)
			}
		})
		c.kill(fleet.KillEngine)
		time.Sleep(10 * time.Minute)
		c.wantRules(0, 0)
		if r := c.switches(); !r.State.IsTerminal() || len(r.SwitchBundle().Nodes) > 0 {
			t.Errorf("it is %s: %+v", r.Stage(), r.SwitchBundle())
		}
	})
}

func TestKillSwitchesThatChangeOnTheirWay(t *testing.T) {
	for want, change := range map[string]func(*cluster){
		"[1 0]":    func(c *cluster) { c.must(command.KillSwitchDelete{ID: "engine"}) }, // a mistake goes no further
		"[1 3 30]": func(c *cluster) { c.kill(fleet.KillLists) },                        // a second one takes the first from nobody
	} {
		run(t, 30, false, func(c *cluster, lead func(int) func()) {
			defer lead(0)()
			c.followSwitches(harmless)
			c.kill(fleet.KillEngine)
			time.Sleep(3 * time.Second)
			change(c)
			c.wantSpread(want, fleet.NodeRolloutSucceeded)
			if has, wanted := c.switches().SwitchBundle().On, c.state.Read().Switches(fleet.DefaultGroup); !slices.Equal(has, wanted) {
				t.Errorf("the nodes have %v, not %v", has, wanted)
			}
		})
	}
}

func TestNodesInTroubleKeepAKillSwitchFromNobodyElse(t *testing.T) {
	run(t, 30, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.followSwitches(harmless)
		c.mu.Lock()
		follow := c.worker
		c.worker = func(h *host) {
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

func TestAKillSwitchEndsAlthoughItsEndWasAborted(t *testing.T) {
	run(t, 3, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.followSwitches(harmless)
		c.kill(fleet.KillEngine)
		time.Sleep(time.Hour + 3*time.Second)
		abort := fleet.RolloutChange{RolloutProgress: c.switches().RolloutProgress}
		abort.State = fleet.NodeRolloutCancelled
		c.must(command.NodeRolloutAdvance{ID: c.switches().ID, Change: abort})
		time.Sleep(50 * time.Minute)
		c.wantRules(2, 3)
		time.Sleep(11 * time.Minute)
		c.wantRules(0, 3)
	})
}
