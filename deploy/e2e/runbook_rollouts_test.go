package e2e_test

import (
	"path/filepath"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// rollouts take a release to a host that is not set up for releases, and refuses it: it is taken back. The commands that are refused here
// succeed in TestPeopleDirectRolloutsThatGoOn.
func (l *life) rollouts() {
	l.t.Helper()
	r := l.on("Take a release to the edge hosts", l.m1, l.m1.env())
	policy := filepath.Join(l.dir, "policy.json")
	r.does("fleetctl rollout policy default > policy.json")
	write(l.t, policy, strings.Replace(string(read(l.t, policy)), "{", `{"allow_outage": true,`, 1))
	r.does("fleetctl rollout policy default --file policy.json")
	plan := r.does("fleetctl rollout plan 1.4.2 --group default")
	r.says(plan, "release 1.4.2 to 1 nodes")
	_, id, _ := strings.Cut(plan, "plan: ")
	r.says(r.does("fleetctl node list"), "n1")
	if refused := r.tries("fleetctl node upgrade n1 --to 1.4.2"); refused.code != fleet.ExitConflict || !strings.Contains(refused.stderr, "fleetctl rollout start") {
		l.t.Errorf("the vendor upgrades a node by itself: exit code %d: %s%s", refused.code, refused.stdout, refused.stderr)
	}
	r.does("fleetctl release finding add 1.4.2 cve-2027-1234 --severity critical")
	if refused := r.shell("fleetctl rollout start 1.4.2"); refused.code != fleet.ExitConflict || !strings.Contains(refused.stderr, "cve-2027-1234") {
		l.t.Errorf("a release with a critical hole: exit code %d: %s%s", refused.code, refused.stdout, refused.stderr)
	}
	r.says(r.does("fleetctl release finding list"), "cve-2027-1234")
	r.does("fleetctl release finding close 1.4.2 cve-2027-1234 --reason 'the code is never called'")
	l.rings(r)

	r.does("fleetctl freeze add --for 72h --reason 'the sale'")
	r.does("fleetctl rollout start 1.4.2 --group default --plan PLAN --reason 'ticket 7'", "PLAN", id)
	await(l.t, "the rollout waits", func() bool { return strings.Contains(r.shell("fleetctl rollout status").stdout, "ready") })
	r.says(r.does("fleetctl rollout status"), "waits: freeze", "the sale", "ticket 7")
	freeze, _, _ := strings.Cut(strings.Split(r.does("fleetctl freeze list"), "\n")[1], " ")
	r.does("fleetctl freeze lift FREEZE", "FREEZE", freeze)
	if ended := r.tries("fleetctl rollout status -w"); ended.code != fleet.ExitRolledBack {
		l.t.Errorf("exit code %d: %s%s", ended.code, ended.stdout, ended.stderr)
	}
	r.says(r.does("fleetctl rollout events"), "canary_failed", "this host takes no releases")
	r.says(r.does("fleetctl rollout nodes"), "nacked")
	for _, command := range []string{
		"fleetctl rollout pause --reason 'the shop is slow'", "fleetctl rollout resume", "fleetctl rollout promote --reason 'no traffic at night'",
		"fleetctl rollout throttle --max-unavailable 1 --bake 1h",
		"fleetctl rollout retry --reason 'the disk has room again'", "fleetctl rollout rollback --yes --reason 'ticket 8'", "fleetctl rollout abort --yes --reason 'ticket 8'",
	} {
		if refused := r.tries(command); refused.code != fleet.ExitConflict || !strings.Contains(refused.stderr, "it is rolled_back") {
			l.t.Errorf("%s: exit code %d: %s%s", command, refused.code, refused.stdout, refused.stderr)
		}
	}
	r.does("fleetctl rollout start 1.4.2 --emergency --supersede --yes --reason 'CVE'")
	if ended := r.shell("fleetctl rollout wait"); ended.code != fleet.ExitRolledBack {
		l.t.Errorf("exit code %d: %s%s", ended.code, ended.stdout, ended.stderr)
	}
	l.incidents()
}

// rings say who gets the release first, and leave nothing in its way.
func (l *life) rings(r *reader) {
	l.t.Helper()
	r.says(r.does("fleetctl node label n1 tier=internal"), "has tier=internal")
	r.says(r.does("fleetctl node show n1"), "tier=internal", "supervisor")
	r.says(r.tries("fleetctl release promote 1.4.2").stderr, "no rollout of release 1.4.2 has succeeded in ring 0")
	_, lift, _ := strings.Cut(r.does("fleetctl release hold 1.4.2 --for 48h --reason 'ticket 8'"), "lift it with: ")
	r.says(r.shell("fleetctl rollout plan 1.4.2").stdout, "ticket 8")
	r.says(r.shell(lift).stdout, "is lifted")
	r.does("fleetctl tenant update-policy --tenant TENANT --ring 2 --window 'sat,sun 02:00-05:00'", "TENANT", "acme")
	r.says(r.does("fleetctl tenant update-policy --tenant TENANT --hold 720h --pin 1.4.2", "TENANT", "acme"), "sat,sun", "1.4.2")
	r.says(r.shell("fleetctl rollout plan 1.4.2").stdout, "is in ring 2")
	r.says(r.shell("fleetctl tenant update-policy --tenant acme --ring 0 --window always --hold 0").stdout, "always")
}

// incidents follow those of the rollouts that failed, and one of people.
func (l *life) incidents() {
	l.t.Helper()
	r := l.on("Incidents", l.m1, l.m1.env())
	rows := strings.Split(strings.TrimSpace(r.does("fleetctl incident list")), "\n")
	if len(rows) != 3 {
		l.t.Fatalf("two rollouts failed: %q", rows)
	}
	failed, _, _ := strings.Cut(rows[1], " ")
	r.says(r.does("fleetctl incident show INCIDENT", "INCIDENT", failed), "release 1.4.2 failed", "canary_failed", "n1")
	r.does("fleetctl incident ack INCIDENT", "INCIDENT", failed)
	r.does("fleetctl incident mitigate INCIDENT --reason 'the nodes run 1.4.1 again'", "INCIDENT", failed)
	r.does("fleetctl incident resolve INCIDENT --reason 'the host had no room for releases'", "INCIDENT", failed)

	_, opened, _ := strings.Cut(r.does("fleetctl incident open 'the shop is slow' --severity high --affects TENANT --hold-rollouts --reason 'ticket 9'", "TENANT", "acme"), "incident ")
	opened, _, _ = strings.Cut(opened, " ")
	r.does("fleetctl integration list --tenant TENANT", "TENANT", "acme")
	r.says(r.shell("fleetctl rollout plan 1.4.2").stdout, "the shop is slow")
	if done := r.shell("fleetctl incident resolve " + opened + " --reason 'the disk was full'"); done.code != fleet.ExitOK {
		l.t.Error(done.stderr)
	}
}
