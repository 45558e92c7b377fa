package e2e_test

import (
	"path/filepath"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// releases covers binary releases with two of three signers, and the theft of one signer's key.
func (l *runbookEnv) releases() {
	l.t.Helper()
	for name, content := range map[string]string{"edgenode": "worker", "edgesupervisor": "supervisor", "sbom.json": "{}"} {
		write(l.t, filepath.Join(l.dir, name), content)
	}
	r := l.chapterOn("Publish a release", l.m1, l.m1.env())
	signers := []string{"KEY1", r.mustRun("fleetctl release key new signer1.key")}
	for _, name := range []string{"signer2", "signer3", "signer4"} {
		signers = append(signers, "KEY"+strings.TrimPrefix(name, "signer"),
			r.shell("fleetctl release key new " + name + ".key").stdout[:44])
	}
	signers = append(signers, "ONLINE", r.mustRun("fleetctl release key online"))
	r.mustRun("fleetctl release key init releases.json --signer KEY1,KEY2,KEY3 --threshold 2 --online ONLINE", signers...)
	r.mustRun("fleetctl release key sign releases.json --key signer1.key")
	if root := "fleetctl release key root releases.json"; r.shell(root).code == 0 {
		l.t.Error("one signature was accepted, want two to be required")
	}
	l.sign(r, "signer2")
	r.mustRun("fleetctl release key root releases.json > root.json")

	r.mustRun("fleetctl release add releases.json 1.4.2 --worker linux/amd64=edgenode --supervisor linux/amd64=edgesupervisor --follows 1.3.*,1.4.* --attach sbom.json")
	r.expectContains(r.mustRun("fleetctl release key show releases.json"), "1.4.2", "0 of 2 signatures")
	l.sign(r, "signer1", "signer3")
	r.expectContains(r.mustRun("fleetctl release publish releases.json --upload edgenode,edgesupervisor,sbom.json"),
		"published: 1.4.2")
	eventually(l.t, "a majority of the members has the files", func() bool {
		return strings.Contains(r.shell("fleetctl release list").stdout, "yes")
	})
	r.expectContains(r.mustRun("fleetctl release list"), "1.4.2", "linux/amd64")
	l.rollouts()
	r.expectContains(r.mustRun("fleetctl release export releases.tar"), "with releases 1.4.2")
	r.expectContains(r.mustRun("fleetctl release import releases.tar --trust root.json"), "published: 1.4.2")
	r.mustRun("fleetctl release eol 1.3.0 --at 2027-06-30", "1.3.0", "1.4.2")

	stolen := l.chapterOn("A release key is compromised", l.m1, l.m1.env())
	stolen.mustRun("fleetctl release pull releases.json")
	stolen.expectContains(stolen.mustRun("fleetctl release key show releases.json"), "is signed")
	stolen.mustRun("fleetctl release key rotate releases.json --signer KEY1,KEY2,KEY4", signers...)
	stolen.mustRun("fleetctl release key sign releases.json --key signer1.key")
	l.sign(r, "signer2")
	stolen.mustRun("fleetctl release publish releases.json")
	online := stolen.mustRun("fleetctl release key online --new --reason 'm2 was compromised'")
	stolen.mustRun("fleetctl release key rotate releases.json --online ONLINE", "ONLINE", online)
	l.sign(r, "signer1", "signer4")
	stolen.expectContains(r.shell("fleetctl release publish releases.json").stdout, "published: 1.4.2")
	stolen.expectContains(stolen.mustRun("fleetctl release list"), "1.4.2")

	r.mustRun("fleetctl release key rotate releases.json")
	r.mustRun("fleetctl release withdraw releases.json 1.4.2")
	if rejected := r.shell("fleetctl release key sign releases.json --key signer3.key"); !strings.Contains(rejected.stderr,
		"not authorized to sign the root or releases") {
		l.t.Errorf("the stolen key can still sign: %s%s", rejected.stdout, rejected.stderr)
	}
	l.sign(r, "signer1", "signer4")
	r.expectContains(r.shell("fleetctl release publish releases.json && fleetctl release list -o json").stdout, `"items":[]`)
	l.patches()
}

// sign signs the release list with each signer's key.
func (l *runbookEnv) sign(r *chapterRunner, signers ...string) {
	l.t.Helper()
	for _, name := range signers {
		if res := r.shell("fleetctl release key sign releases.json --key " + name + ".key"); res.code != 0 {
			l.t.Fatal(res.stderr)
		}
	}
}

// patches publishes a patch plan. Applying it would patch this machine, so TestPatchPlan_RollsOutInWaves covers the
// rest.
func (l *runbookEnv) patches() {
	l.t.Helper()
	r := l.chapterOn("Patch the operating system", l.m1, l.m1.env())
	r.expectContains(r.mustRun("fleetctl node list --overdue"), "PATCHES")
	r.expectContains(r.mustRun("fleetctl node show n1"), "kernel")
	r.mustRun("fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' --package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot")
	l.sign(r, "signer1", "signer4")
	r.mustRun("fleetctl release publish releases.json")
	for _, command := range []string{
		"fleetctl rollout plan 2027-07-openssl", "fleetctl rollout start 2027-07-openssl --reason 'CVE-2027-1234'",
		"fleetctl rollout nodes",
		"fleetctl rollout retry --reason 'the mirror is back'", "edgesupervisor patch 2027-07-openssl",
	} {
		r.markExecuted(r.chapter, command)
	}
	l.skip(chapterEmergency)
}

const chapterManaged = "Release managed rules"

// managedRules builds and rolls out a managed rules release that matches one word, then withdraws it. It uses the
// release list of the releases scenario. The node trusts the first root and must follow the key rotations.
func (l *runbookEnv) managedRules() {
	l.edge.stop()
	l.edge.configure("heartbeat_interval: 1s", "log_level: warn", "updates_root_file: "+filepath.Join(l.dir, "root.json"))
	l.edge.start("")
	r := l.chapterOn(chapterManaged, l.m1, l.m1.env())
	node := []string{"/etc/edgefleet/edge.yaml", l.edge.file(), "HOST", "www.acme.example", "q=x", "q=xyzzy"}
	explain := `edgenode explain --config /etc/edgefleet/edge.yaml --curl "curl 'https://HOST/?q=x'"`
	r.mustRun("edgenode ruleset unpack rules")
	write(l.t, filepath.Join(l.dir, "rules", "REQUEST-945-OWN.conf"),
		`SecRule ARGS "@streq xyzzy" "id:945900,phase:2,pass,log,t:none,msg:'Magic word',tag:'attack-rce',severity:'CRITICAL',setvar:'tx.inbound_anomaly_score_pl1=+5'"`+
			"\n")
	r.expectContains(r.mustRun("edgenode ruleset build rules --out ruleset.json"), "sha256:")
	r.mustRun("fleetctl release rules add releases.json 1.4.0 ruleset.json")
	r.mustRun("fleetctl release key sign releases.json --key signer1.key")
	check := "edgenode check --bundle ruleset.json --releases releases.json --config /etc/edgefleet/edge.yaml"
	if rejected := r.shell(strings.NewReplacer(node...).Replace(check)); rejected.code != fleet.ExitDenied {
		l.t.Errorf("check with one of two signatures: exit code %d: %s", rejected.code, rejected.stderr)
	}
	l.sign(r, "signer4")
	r.expectContains(r.mustRun(check, node...), "loaded managed rules 1.4.0")
	r.expectContains(r.mustRun("fleetctl release publish releases.json --upload ruleset.json"), "published: rules 1.4.0")
	r.expectContains(r.shell("fleetctl release export rules.tar && fleetctl release import rules.tar").stdout,
		"published: rules 1.4.0")
	eventually(l.t, "the rules are available and the node is up", func() bool {
		return strings.Contains(r.shell("fleetctl ruleset list").stdout, "yes") &&
			strings.Contains(r.shell("fleetctl rollout plan --ruleset 1.4.0").stdout, "to 1 nodes")
	})
	r.expectContains(r.mustRun("fleetctl rollout start --ruleset 1.4.0 --group GROUP", "GROUP", "default"),
		"rule set 1.4.0 started")
	eventually(l.t, "the canary has the rules", func() bool {
		return strings.Contains(r.shell("fleetctl rollout status").stdout, "n1 committed")
	})
	r.expectContains(r.shell("fleetctl rollout promote --wait --reason 'no traffic'").stdout, "succeeded")
	r.expectContains(r.mustRun("fleetctl ruleset compare 1.4.0 ruleset.json"), "no differences")
	r.expectContains(r.mustRun("fleetctl ruleset list"), "1.4.0", "default")
	r.mustRun("fleetctl host set --tenant TENANT HOST --threshold 10", "TENANT", "acme", "HOST", "www.acme.example")
	eventually(l.t, "the node runs the release, and has the host's threshold", func() bool {
		out := r.shell(strings.NewReplacer(node...).Replace(explain)).stdout
		return strings.Contains(out, "1.4.0, paranoia level 1") && strings.Contains(out, "5, threshold 10")
	})
	r.expectContains(r.mustRun(explain, node...), "rule 945900", "Magic word", "passed")
	r.mustRun("fleetctl ruleset withdraw VERSION --reason 'blocks uploads' --yes", "VERSION", "1.4.0")
	eventually(l.t, "the node has rolled back", func() bool {
		return strings.Contains(r.shell(strings.NewReplacer(node...).Replace(explain)).stdout, "built-in, paranoia level 1")
	})
	r.expectContains(r.mustRun("fleetctl group show GROUP", "GROUP", "default"), "built-in")
	r.mustRun("fleetctl release rules withdraw releases.json 1.4.0")
	l.sign(r, "signer1", "signer4")
	r.expectContains(r.shell("fleetctl release publish releases.json && fleetctl ruleset list -o json").stdout, `"items":[]`)
}
