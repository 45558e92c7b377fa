package e2e_test

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// rollout runs a 'fleetctl rollout' command and checks its exit code and output.
func (d *loadedFleet) rollout(code int, want string, args ...string) {
	d.t.Helper()
	r := run(d.t, "fleetctl", d.env(), append([]string{"rollout"}, args...)...)
	if r.code != code || !strings.Contains(r.stdout+r.stderr, want) {
		d.t.Fatalf("fleetctl rollout %s: exit code %d, want %d and %q: %s%s", strings.Join(args, " "), r.code, code,
			want, r.stdout, r.stderr)
	}
}

// setWaves sets a policy that adds one node per wave, with the given bake times in seconds.
func (d *loadedFleet) setWaves(bakes ...int) {
	d.t.Helper()
	p := fleet.RolloutPolicy{MaxUnavailable: 1, Probation: 1, HoldTimeout: 15}
	for i, bake := range bakes {
		p.Waves = append(p.Waves, fleet.WaveSpec{Nodes: i + 1, Bake: bake})
	}
	last := &p.Waves[len(bakes)-1]
	last.Nodes, last.Percent = 0, 100
	b, err := json.Marshal(p)
	if err != nil {
		d.t.Fatal(err)
	}
	file := filepath.Join(d.t.TempDir(), "policy.json")
	write(d.t, file, string(b))
	d.rollout(fleet.ExitOK, "rollout policy of group default updated", "policy", "default", "--file", file)
}

// awaitRollout waits until the latest rollout satisfies ok.
func (d *loadedFleet) awaitRollout(condition string, ok func(fleet.NodeRollout) bool) {
	d.t.Helper()
	var last apiv1.Rollout
	defer func() {
		if d.t.Failed() {
			d.t.Logf("%+v", last)
		}
	}()
	op := d.operator(d.t)
	eventually(d.t, "the rollout "+condition, func() bool {
		all, err := op.ListRollouts(d.t.Context(), client.Limit(1))
		if err != nil || len(all) == 0 {
			return false
		}
		last, err = op.GetRollout(d.t.Context(), string(all[0].ID))
		return err == nil && ok(last.NodeRollout)
	})
}

// countAffected returns the number of nodes that run the rollout's release or are about to.
func countAffected(r fleet.NodeRollout) (n int) {
	for _, t := range r.NodeUpdates {
		if t.MayRunRelease() {
			n++
		}
	}
	return n
}

// isSwitching reports whether only the canary is switching.
func isSwitching(r fleet.NodeRollout) bool {
	return countAffected(r) == 1 && r.NodeUpdates[0].HoldsSlot()
}

// checkHeld verifies that the canary finishes its switch and that the hold keeps other nodes from starting.
func (d *loadedFleet) checkHeld() {
	d.t.Helper()
	const settle = 3 * time.Second // the leader evaluates every second
	d.awaitRollout("has committed its canary and stays there", func(r fleet.NodeRollout) bool {
		if n := countAffected(r); n != 1 {
			d.t.Fatalf("%d nodes installed the release while the rollout is %s", n, r.Stage())
		}
		return r.NodeUpdates[0].State == fleet.NodeUpdateCommitted && time.Since(r.NodeUpdates[0].Since) > settle
	})
}

// checkRelease verifies that every node reports the given release.
func (d *loadedFleet) checkRelease(release string) {
	d.t.Helper()
	nodes, err := d.operator(d.t).ListNodes(d.t.Context(), client.NodeFilter{})
	if err != nil || len(nodes) != len(d.Edges) {
		d.t.Fatalf("%d nodes: %v", len(nodes), err)
	}
	for _, n := range nodes {
		if h := n.Observed.Supervisor; h == nil || h.Release != release {
			d.t.Errorf("node %s does not run %s: %+v", n.ID, release, h)
		}
	}
}

func TestRollouts_OperatorActions(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	d := newLoadedFleet(t, "--nodes", "3")
	for _, version := range []string{"1.0.1", "1.0.2"} {
		if err := d.control.Release(t.Context(), version, releaser.None); err != nil {
			t.Fatal(err)
		}
	}

	// Pause the first rollout midway, then promote it past a long bake.
	d.setWaves(0, 600, 0)
	d.rollout(fleet.ExitOK, "of release 1.0.1 started", "start", "1.0.1", "--reason", "ticket 1")
	d.awaitRollout("is switching its canary", isSwitching)
	d.rollout(fleet.ExitOK, "is paused: node updates in progress will finish, and no new ones start", "pause",
		"--reason", "the shop is slow")
	d.rollout(fleet.ExitConflict, "in state paused", "promote")
	d.checkHeld()
	d.rollout(fleet.ExitOK, "is active", "resume")
	d.awaitRollout("is baking the second node", func(r fleet.NodeRollout) bool {
		return r.Wave == 1 && !r.BakeUntil.IsZero()
	})
	d.rollout(fleet.ExitTimeout, "is not succeeded", "wait", "--timeout", "1s")
	d.rollout(fleet.ExitOK, "is active: not waiting for a verdict", "promote", "--reason", "no traffic at night")
	d.rollout(fleet.ExitOK, "succeeded", "wait")
	d.checkRelease("1.0.1")
	d.ctl("release", "promote", "1.0.1")

	// Freeze the second rollout midway and roll it back.
	d.setWaves(0, 0, 0)
	d.rollout(fleet.ExitOK, "of release 1.0.2 started", "start", "1.0.2")
	d.awaitRollout("is switching its canary", isSwitching)
	d.ctl("freeze", "add", "--for", "1h", "--reason", "the sale")
	d.checkHeld()
	d.rollout(fleet.ExitOK, "frozen (freeze: freeze", "status")
	d.rollout(fleet.ExitUsage, "use --yes", "rollback")
	d.rollout(fleet.ExitRolledBack, "rolled_back (operator: ticket 2)", "rollback", "--yes", "--wait", "--reason", "ticket 2")
	d.checkRelease("1.0.1")

	// The freeze also holds the next rollout. Roll that back after it has completed.
	d.rollout(fleet.ExitOK, "of release 1.0.2 started", "start", "1.0.2")
	d.awaitRollout("waits", func(r fleet.NodeRollout) bool { return r.State == fleet.NodeRolloutReady })
	d.rollout(fleet.ExitOK, "waiting: freeze", "status")
	freeze, _, _ := strings.Cut(strings.Split(d.ctl("freeze", "list"), "\n")[1], " ")
	d.ctl("freeze", "lift", freeze)
	d.rollout(fleet.ExitOK, "succeeded", "status", "-w")
	d.checkRelease("1.0.2")
	d.rollout(fleet.ExitRolledBack, "rolled_back (operator: ticket 3)", "rollback", "--yes", "--wait", "--reason", "ticket 3")
	d.checkRelease("1.0.1")
	d.rollout(fleet.ExitConflict, "in state rolled_back: its state or another rollout in progress prevents a rollback",
		"rollback", "--yes")
	d.checkTraffic()
	d.testStuckRollback()
	d.testHybridUpgrade()
}

// testStuckRollback throttles and aborts a rollout, then kills its canary before the rollback.
func (d *loadedFleet) testStuckRollback() {
	d.t.Helper()
	d.setWaves(600, 0)
	d.rollout(fleet.ExitOK, "of release 1.0.2 started", "start", "1.0.2")
	var canary string
	d.awaitRollout("is baking its canary", func(r fleet.NodeRollout) bool {
		canary = string(r.NodeUpdates[0].Node)
		return !r.BakeUntil.IsZero()
	})
	d.rollout(fleet.ExitOK, "is active", "throttle", "--max-unavailable", "1", "--bake", "1h")
	d.awaitRollout("bakes for an hour", func(r fleet.NodeRollout) bool { return r.Policy.Waves[0].Bake == 3600 })
	d.rollout(fleet.ExitOK, "is canceled", "abort", "--yes", "--reason", "ticket 8")
	d.do("kill", canary)
	d.rollout(fleet.ExitOK, "", "rollback", "--yes")
	d.awaitRollout("is stuck", func(r fleet.NodeRollout) bool { return r.State == fleet.NodeRolloutStuck })
	d.rollout(fleet.ExitOK, "lost", "nodes")
	d.do("start", canary)
	eventually(d.t, "the node is back", func() bool {
		n, err := d.operator(d.t).GetNode(d.t.Context(), fleet.NodeID(canary))
		return err == nil && n.Observed.State == fleet.NodeUp
	})
	d.rollout(fleet.ExitRolledBack, "rolled_back", "retry", "--wait", "--reason", "the host is up again")
	d.checkRelease("1.0.1")
}

// testHybridUpgrade verifies that a node in a hybrid group is upgraded by its owner and not by the vendor.
func (d *loadedFleet) testHybridUpgrade() {
	d.t.Helper()
	d.ctl("group", "add", "theirs", "--form", "hybrid")
	d.ctl("tenant", "add", "bank", "--form", "hybrid", "--group", "theirs")
	env := append(d.env(), "FLEETCTL_TENANT=bank",
		"FLEETCTL_TOKEN="+strings.TrimSpace(d.ctl("token", "create", "--tenant", "bank")))
	owner := func(args ...string) string {
		r := run(d.t, "fleetctl", env, args...)
		if r.code != fleet.ExitOK {
			d.t.Fatalf("fleetctl %v: %s", args, r.stderr)
		}
		return strings.TrimSpace(r.stdout)
	}
	e := &edge{t: d.t, dir: d.t.TempDir(), ip: testenv.LoopbackIP(), id: "b1", members: []string{d.Members[0].API}}
	e.configure("updates_root_file: " + filepath.Join(d.dir, "releases", "root.json"))
	_, stop := e.start(strings.TrimSpace(d.ctl("node", "join-token", "--group", "theirs")))
	listContains := func(word string) func() bool {
		return func() bool { return strings.Contains(owner("node", "list", "-o", "json"), word) }
	}
	eventually(d.t, "the owner sees an available update", listContains(string(fleet.UpdateAvailable)))
	d.rollout(fleet.ExitDenied, "", "start", "1.0.2", "--group", "theirs")
	owner("node", "upgrade", "b1", "--to", "1.0.2", "--allow-outage")
	eventually(d.t, "the node is up to date", listContains(string(fleet.UpToDate)))
	stop()
}
