package e2e_test

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// rollout runs a command of 'fleetctl rollout', and holds how it ends and what it says.
func (d *disaster) rollout(code int, says string, args ...string) {
	d.t.Helper()
	r := run(d.t, "fleetctl", d.env(), append([]string{"rollout"}, args...)...)
	if r.code != code || !strings.Contains(r.stdout+r.stderr, says) {
		d.t.Fatalf("fleetctl rollout %s: exit code %d, want %d and %q: %s%s", strings.Join(args, " "), r.code, code, says, r.stdout, r.stderr)
	}
}

// waves has releases go to one node more in each wave, which is watched for so many seconds.
func (d *disaster) waves(bakes ...int) {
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
	d.rollout(fleet.ExitOK, "releases reach group default", "policy", "default", "--file", file)
}

// reaches waits until the newest rollout is as ok wants it.
func (d *disaster) reaches(what string, ok func(fleet.NodeRollout) bool) {
	d.t.Helper()
	var last client.Rollout
	defer func() {
		if d.t.Failed() {
			d.t.Logf("%+v", last)
		}
	}()
	op := d.operator(d.t)
	await(d.t, "the rollout "+what, func() bool {
		all, err := client.Get[client.Page[fleet.NodeRollout]](d.t.Context(), op, "/v1/rollouts", nil)
		if err != nil || len(all.Items) == 0 {
			return false
		}
		last, err = client.Get[client.Rollout](d.t.Context(), op, "/v1/rollouts/"+string(all.Items[0].ID), nil)
		return err == nil && ok(last.NodeRollout)
	})
}

// took counts the nodes of a rollout that run its release, or are about to.
func took(r fleet.NodeRollout) (n int) {
	for _, t := range r.NodeUpdates {
		if t.MayRunRelease() {
			n++
		}
	}
	return n
}

// switches holds while a node switches.
func switches(r fleet.NodeRollout) bool { return took(r) == 1 && r.NodeUpdates[0].HoldsSlot() }

// stays holds that the canary ends its switch, and that no other node begins one although nothing but the hold is in its way.
func (d *disaster) stays() {
	d.t.Helper()
	const looks = 3 * time.Second // the leader looks each second
	d.reaches("has its canary keep the release, and goes no further", func(r fleet.NodeRollout) bool {
		if n := took(r); n != 1 {
			d.t.Fatalf("%d nodes took the release of a rollout that is %s", n, r.Stage())
		}
		return r.NodeUpdates[0].State == fleet.NodeUpdateCommitted && time.Since(r.NodeUpdates[0].Since) > looks
	})
}

// runs holds that every host says that it runs a release.
func (d *disaster) runs(release string) {
	d.t.Helper()
	nodes, err := client.All[fleet.Node](d.t.Context(), d.operator(d.t), "/v1/nodes", nil)
	if err != nil || len(nodes) != len(d.Edges) {
		d.t.Fatalf("%d nodes: %v", len(nodes), err)
	}
	for _, n := range nodes {
		if h := n.Observed.Supervisor; h == nil || h.Release != release {
			d.t.Errorf("node %s does not run %s: %+v", n.ID, release, h)
		}
	}
}

func TestPeopleDirectRolloutsThatGoOn(t *testing.T) {
	if testing.Short() {
		t.Skip("a whole fleet takes a while")
	}
	d := newDisaster(t, "--nodes", "3")
	for _, version := range []string{"1.0.1", "1.0.2"} {
		if err := d.control.Release(t.Context(), version, releaser.None); err != nil {
			t.Fatal(err)
		}
	}

	// The first one is held in the middle, and sent on where it would be watched for long.
	d.waves(0, 600, 0)
	d.rollout(fleet.ExitOK, "of release 1.0.1 has begun", "start", "1.0.1", "--reason", "ticket 1")
	d.reaches("has its canary switch", switches)
	d.rollout(fleet.ExitOK, "is paused: nodes that switch finish, and no others begin", "pause", "--reason", "the shop is slow")
	d.rollout(fleet.ExitConflict, "it is paused", "promote")
	d.stays()
	d.rollout(fleet.ExitOK, "goes on", "resume")
	d.reaches("watches the second node", func(r fleet.NodeRollout) bool { return r.Wave == 1 && !r.BakeUntil.IsZero() })
	d.rollout(fleet.ExitTimeout, "is not succeeded", "wait", "--timeout", "1s")
	d.rollout(fleet.ExitOK, "goes on: no verdict is waited for", "promote", "--reason", "no traffic at night")
	d.rollout(fleet.ExitOK, "succeeded", "wait")
	d.runs("1.0.1")
	d.ctl("release", "promote", "1.0.1")

	// The second one is frozen in the middle, and undone from there.
	d.waves(0, 0, 0)
	d.rollout(fleet.ExitOK, "has begun", "start", "1.0.2")
	d.reaches("has its canary switch", switches)
	d.ctl("freeze", "add", "--for", "1h", "--reason", "the sale")
	d.stays()
	d.rollout(fleet.ExitOK, "frozen (freeze: freeze", "status")
	d.rollout(fleet.ExitUsage, "say --yes", "rollback")
	d.rollout(fleet.ExitRolledBack, "rolled_back (operator: ticket 2)", "rollback", "--yes", "--wait", "--reason", "ticket 2")
	d.runs("1.0.1")

	// The freeze holds the next one, too. It is undone when all nodes have it.
	d.rollout(fleet.ExitOK, "has begun", "start", "1.0.2")
	d.reaches("waits", func(r fleet.NodeRollout) bool { return r.State == fleet.NodeRolloutReady })
	d.rollout(fleet.ExitOK, "waits: freeze", "status")
	freeze, _, _ := strings.Cut(strings.Split(d.ctl("freeze", "list"), "\n")[1], " ")
	d.ctl("freeze", "lift", freeze)
	d.rollout(fleet.ExitOK, "succeeded", "status", "-w")
	d.runs("1.0.2")
	d.rollout(fleet.ExitRolledBack, "rolled_back (operator: ticket 3)", "rollback", "--yes", "--wait", "--reason", "ticket 3")
	d.runs("1.0.1")
	d.rollout(fleet.ExitConflict, "it is rolled_back, and cannot be undone now", "rollback", "--yes")
	d.noticed()
	d.stuck()
	d.upgradedByTheClient()
}

// stuck has a rollout slowed and aborted, and its canary die before that is undone.
func (d *disaster) stuck() {
	d.t.Helper()
	d.waves(600, 0)
	d.rollout(fleet.ExitOK, "has begun", "start", "1.0.2")
	var canary string
	d.reaches("watches its canary", func(r fleet.NodeRollout) bool {
		canary = string(r.NodeUpdates[0].Node)
		return !r.BakeUntil.IsZero()
	})
	d.rollout(fleet.ExitOK, "goes on", "throttle", "--max-unavailable", "1", "--bake", "1h")
	d.reaches("bakes for an hour", func(r fleet.NodeRollout) bool { return r.Policy.Waves[0].Bake == 3600 })
	d.rollout(fleet.ExitOK, "is cancelled", "abort", "--yes", "--reason", "ticket 8")
	d.do("kill", canary)
	d.rollout(fleet.ExitOK, "", "rollback", "--yes")
	d.reaches("is stuck", func(r fleet.NodeRollout) bool { return r.State == fleet.NodeRolloutStuck })
	d.rollout(fleet.ExitOK, "lost", "nodes")
	d.do("start", canary)
	await(d.t, "the node is back", func() bool {
		n, err := client.Get[fleet.Node](d.t.Context(), d.operator(d.t), "/v1/nodes/"+canary, nil)
		return err == nil && n.Observed.State == fleet.NodeUp
	})
	d.rollout(fleet.ExitRolledBack, "rolled_back", "retry", "--wait", "--reason", "the host is up again")
	d.runs("1.0.1")
}

// upgradedByTheClient has a host of the hybrid form take a release when its owner says so, and not when the vendor does.
func (d *disaster) upgradedByTheClient() {
	d.t.Helper()
	d.ctl("group", "add", "theirs", "--form", "hybrid")
	d.ctl("tenant", "add", "bank", "--form", "hybrid", "--group", "theirs")
	env := append(d.env(), "FLEETCTL_TENANT=bank", "FLEETCTL_TOKEN="+strings.TrimSpace(d.ctl("token", "create", "--tenant", "bank")))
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
	says := func(word string) func() bool {
		return func() bool { return strings.Contains(owner("node", "list", "-o", "json"), word) }
	}
	await(d.t, "the owner sees that there is an update", says(string(fleet.UpdateAvailable)))
	d.rollout(fleet.ExitDenied, "", "start", "1.0.2", "--group", "theirs")
	owner("node", "upgrade", "b1", "--to", "1.0.2", "--allow-outage")
	await(d.t, "the node has it", says(string(fleet.UpToDate)))
	stop()
}
