package e2e_test

import (
	"path/filepath"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// rollouts rolls out a release to a node that is not configured for releases. The node rejects it and the rollout is
// rolled back. The commands that fail here succeed in TestRollouts_OperatorActions.
func (l *runbookEnv) rollouts() {
	l.t.Helper()
	r := l.chapterOn("Roll out a release", l.m1, l.m1.env())
	policy := filepath.Join(l.dir, "policy.json")
	r.mustRun("fleetctl rollout policy default > policy.json")
	write(l.t, policy, strings.Replace(string(read(l.t, policy)), "{", `{"allow_outage": true,`, 1))
	r.mustRun("fleetctl rollout policy default --file policy.json")
	plan := r.mustRun("fleetctl rollout plan 1.4.2 --group default")
	r.expectContains(plan, "release 1.4.2 to 1 nodes")
	_, id, _ := strings.Cut(plan, "plan: ")
	r.expectContains(r.mustRun("fleetctl node list"), "n1")
	if rejected := r.tryRun("fleetctl node upgrade n1 --to 1.4.2"); rejected.code != fleet.ExitConflict ||
		!strings.Contains(rejected.stderr, "fleetctl rollout start") {
		l.t.Errorf("node upgrade by the vendor: exit code %d: %s%s", rejected.code, rejected.stdout, rejected.stderr)
	}
	r.mustRun("fleetctl release finding add 1.4.2 cve-2027-1234 --severity critical")
	if rejected := r.shell("fleetctl rollout start 1.4.2"); rejected.code != fleet.ExitConflict ||
		!strings.Contains(rejected.stderr, "cve-2027-1234") {
		l.t.Errorf("rollout of a release with a critical finding: exit code %d: %s%s", rejected.code, rejected.stdout,
			rejected.stderr)
	}
	r.expectContains(r.mustRun("fleetctl release finding list"), "cve-2027-1234")
	r.mustRun("fleetctl release finding close 1.4.2 cve-2027-1234 --reason 'the code is never called'")
	l.rings(r)

	r.mustRun("fleetctl freeze add --for 72h --reason 'the sale'")
	r.mustRun("fleetctl rollout start 1.4.2 --group default --plan PLAN --reason 'ticket 7'", "PLAN", id)
	eventually(l.t, "the rollout is waiting", func() bool {
		return strings.Contains(r.shell("fleetctl rollout status").stdout, "ready")
	})
	r.expectContains(r.mustRun("fleetctl rollout status"), "waiting: freeze", "the sale", "ticket 7")
	freeze, _, _ := strings.Cut(strings.Split(r.mustRun("fleetctl freeze list"), "\n")[1], " ")
	r.mustRun("fleetctl freeze lift FREEZE", "FREEZE", freeze)
	if res := r.tryRun("fleetctl rollout status -w"); res.code != fleet.ExitRolledBack {
		l.t.Errorf("exit code %d: %s%s", res.code, res.stdout, res.stderr)
	}
	r.expectContains(r.mustRun("fleetctl rollout events"), "canary_failed", "this node cannot install releases")
	r.expectContains(r.mustRun("fleetctl rollout nodes"), "nacked")
	for _, command := range []string{
		"fleetctl rollout pause --reason 'the shop is slow'", "fleetctl rollout resume",
		"fleetctl rollout promote --reason 'no traffic at night'",
		"fleetctl rollout throttle --max-unavailable 1 --bake 1h",
		"fleetctl rollout retry --reason 'disk space was freed'", "fleetctl rollout rollback --yes --reason 'ticket 8'",
		"fleetctl rollout abort --yes --reason 'ticket 8'",
	} {
		if rejected := r.tryRun(command); rejected.code != fleet.ExitConflict ||
			!strings.Contains(rejected.stderr, "in state rolled_back") {
			l.t.Errorf("%s: exit code %d: %s%s", command, rejected.code, rejected.stdout, rejected.stderr)
		}
	}
	r.mustRun("fleetctl rollout start 1.4.2 --emergency --supersede --yes --reason 'CVE'")
	if res := r.shell("fleetctl rollout wait"); res.code != fleet.ExitRolledBack {
		l.t.Errorf("exit code %d: %s%s", res.code, res.stdout, res.stderr)
	}
	l.incidents()
}

// rings covers rings, holds and update policies, and removes them again so that they do not block the rollout.
func (l *runbookEnv) rings(r *chapterRunner) {
	l.t.Helper()
	r.expectContains(r.mustRun("fleetctl node label n1 tier=internal"), "has tier=internal")
	r.expectContains(r.mustRun("fleetctl node show n1"), "tier=internal", "supervisor")
	r.expectContains(r.tryRun("fleetctl release promote 1.4.2").stderr, "no rollout of release 1.4.2 has succeeded in ring 0")
	_, lift, _ := strings.Cut(r.mustRun("fleetctl release hold 1.4.2 --for 48h --reason 'ticket 8'"), "to lift it, run: ")
	r.expectContains(r.shell("fleetctl rollout plan 1.4.2").stdout, "ticket 8")
	r.expectContains(r.shell(lift).stdout, " lifted")
	r.mustRun("fleetctl tenant update-policy --tenant TENANT --ring 2 --window 'sat,sun 02:00-05:00'", "TENANT", "acme")
	r.expectContains(r.mustRun("fleetctl tenant update-policy --tenant TENANT --hold 720h --pin 1.4.2", "TENANT",
		"acme"), "sat,sun", "1.4.2")
	r.expectContains(r.shell("fleetctl rollout plan 1.4.2").stdout, "is in ring 2")
	r.expectContains(r.shell("fleetctl tenant update-policy --tenant acme --ring 0 --window always --hold 0").stdout,
		"always")
}

// incidents handles the incidents of the failed rollouts and a manually opened incident.
func (l *runbookEnv) incidents() {
	l.t.Helper()
	r := l.chapterOn("An incident is open", l.m1, l.m1.env())
	rows := strings.Split(strings.TrimSpace(r.mustRun("fleetctl incident list")), "\n")
	if len(rows) != 3 {
		l.t.Fatalf("got incidents %q, want two", rows)
	}
	failed, _, _ := strings.Cut(rows[1], " ")
	r.expectContains(r.mustRun("fleetctl incident show INCIDENT", "INCIDENT", failed), "release 1.4.2 failed",
		"canary_failed", "n1")
	r.mustRun("fleetctl incident ack INCIDENT", "INCIDENT", failed)
	r.mustRun("fleetctl incident mitigate INCIDENT --reason 'the nodes run 1.4.1 again'", "INCIDENT", failed)
	r.mustRun("fleetctl incident resolve INCIDENT --reason 'the node ran out of disk space'", "INCIDENT", failed)

	_, opened, _ := strings.Cut(r.mustRun(
		"fleetctl incident open 'the shop is slow' --severity high --affects TENANT --hold-rollouts --reason 'ticket 9'",
		"TENANT", "acme"),
		"incident ")
	opened, _, _ = strings.Cut(opened, " ")
	r.mustRun("fleetctl integration list --tenant TENANT", "TENANT", "acme")
	r.expectContains(r.shell("fleetctl rollout plan 1.4.2").stdout, "the shop is slow")
	if done := r.shell("fleetctl incident resolve " + opened + " --reason 'the disk was full'"); done.code != fleet.ExitOK {
		l.t.Error(done.stderr)
	}
}
