package e2e_test

import (
	"path/filepath"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// releases are those of the edge hosts' programs: two of three people sign them, and one person's key is stolen.
func (l *life) releases() {
	l.t.Helper()
	for name, content := range map[string]string{"edgenode": "worker", "edgesupervisor": "supervisor", "sbom.json": "{}"} {
		write(l.t, filepath.Join(l.dir, name), content)
	}
	r := l.on("Release programs for the edge hosts", l.m1, l.m1.env())
	people := []string{"ANNA", r.does("fleetctl release key new anna.key")}
	for _, name := range []string{"bela", "carla", "dora"} {
		people = append(people, strings.ToUpper(name), r.shell("fleetctl release key new " + name + ".key").stdout[:44])
	}
	people = append(people, "ONLINE", r.does("fleetctl release key online"))
	r.does("fleetctl release key init releases.json --signer ANNA,BELA,CARLA --threshold 2 --online ONLINE", people...)
	r.does("fleetctl release key sign releases.json --key anna.key")
	if root := "fleetctl release key root releases.json"; r.shell(root).code == 0 {
		l.t.Error("the signature of one person is enough")
	}
	l.signs(r, "bela")
	r.does("fleetctl release key root releases.json > root.json")

	r.does("fleetctl release add releases.json 1.4.2 --worker linux/amd64=edgenode --supervisor linux/amd64=edgesupervisor --follows 1.3.*,1.4.* --attach sbom.json")
	r.says(r.does("fleetctl release key show releases.json"), "1.4.2", "0 of 2 signatures")
	l.signs(r, "anna", "carla")
	r.says(r.does("fleetctl release publish releases.json --upload edgenode,edgesupervisor,sbom.json"), "published: 1.4.2")
	await(l.t, "a majority of the members holds the files", func() bool { return strings.Contains(r.shell("fleetctl release list").stdout, "yes") })
	r.says(r.does("fleetctl release list"), "1.4.2", "linux/amd64")
	l.rollouts()
	r.says(r.does("fleetctl release export releases.tar"), "has the releases 1.4.2")
	r.says(r.does("fleetctl release import releases.tar --trust root.json"), "published: 1.4.2")
	r.does("fleetctl release eol 1.3.0 --at 2027-06-30", "1.3.0", "1.4.2")

	stolen := l.on("A release key is in the wrong hands", l.m1, l.m1.env())
	stolen.does("fleetctl release pull releases.json")
	stolen.says(stolen.does("fleetctl release key show releases.json"), "is signed")
	stolen.does("fleetctl release key rotate releases.json --signer ANNA,BELA,DORA", people...)
	stolen.does("fleetctl release key sign releases.json --key anna.key")
	l.signs(r, "bela")
	stolen.does("fleetctl release publish releases.json")
	online := stolen.does("fleetctl release key online --new --reason 'm2 was broken into'")
	stolen.does("fleetctl release key rotate releases.json --online ONLINE", "ONLINE", online)
	l.signs(r, "anna", "dora")
	stolen.says(r.shell("fleetctl release publish releases.json").stdout, "published: 1.4.2")
	stolen.says(stolen.does("fleetctl release list"), "1.4.2")

	r.does("fleetctl release key rotate releases.json")
	r.does("fleetctl release withdraw releases.json 1.4.2")
	if refused := r.shell("fleetctl release key sign releases.json --key carla.key"); !strings.Contains(refused.stderr, "may sign neither") {
		l.t.Errorf("the stolen key signs: %s%s", refused.stdout, refused.stderr)
	}
	l.signs(r, "anna", "dora")
	r.says(r.shell("fleetctl release publish releases.json && fleetctl release list -o json").stdout, `"items":[]`)
	l.patches()
}

// signs has people sign the list of releases.
func (l *life) signs(r *reader, people ...string) {
	l.t.Helper()
	for _, name := range people {
		if res := r.shell("fleetctl release key sign releases.json --key " + name + ".key"); res.code != 0 {
			l.t.Fatal(res.stderr)
		}
	}
}

// patches publish a plan. What patches a host would patch this machine: TestAPatchPlanReachesTheHostsWaveByWave follows the rest.
func (l *life) patches() {
	l.t.Helper()
	r := l.on("Patch the edge hosts", l.m1, l.m1.env())
	r.says(r.does("fleetctl node list --overdue"), "PATCHES")
	r.says(r.does("fleetctl node show n1"), "kernel")
	r.does("fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' --package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot")
	l.signs(r, "anna", "dora")
	r.does("fleetctl release publish releases.json")
	for _, command := range []string{
		"fleetctl rollout plan 2027-07-openssl", "fleetctl rollout start 2027-07-openssl --reason 'CVE-2027-1234'", "fleetctl rollout nodes",
		"fleetctl rollout retry --reason 'the mirror is back'", "edgesupervisor patch 2027-07-openssl",
	} {
		r.take(r.chapter, command)
	}
	l.skip(chapterEmergency)
}

const chapterManaged = "A managed rule set misbehaves"

// managedRules makes a release that finds a word, and withdraws it.
func (l *life) managedRules() {
	r := l.on(chapterManaged, l.m1, l.m1.env())
	node := []string{"/etc/edgefleet/edge.yaml", l.edge.file(), "HOST", "www.acme.example", "q=x", "q=xyzzy"}
	explain := `edgenode explain --config /etc/edgefleet/edge.yaml --curl "curl 'https://HOST/?q=x'"`
	r.does("edgenode ruleset unpack rules")
	write(l.t, filepath.Join(l.dir, "rules", "REQUEST-945-OWN.conf"), `SecRule ARGS "@streq xyzzy" "id:945900,phase:2,pass,log,t:none,msg:'Magic word',tag:'attack-rce',severity:'CRITICAL',setvar:'tx.inbound_anomaly_score_pl1=+5'"`+"\n")
	r.says(r.does("edgenode ruleset build rules --version 1.4.0 --out ruleset.json"), "sha256:")
	if refused := r.shell("edgenode check --bundle ruleset.json --config " + l.edge.file()); refused.code != fleet.ExitDenied {
		l.t.Errorf("a release that nobody signed: exit code %d: %s", refused.code, refused.stderr)
	}
	r.does("fleetctl ruleset sign ruleset.json --key release.key")
	r.says(r.does("edgenode check --bundle ruleset.json --config /etc/edgefleet/edge.yaml", node...), "1.4.0 load")
	r.does("fleetctl ruleset publish ruleset.json")
	r.says(r.does("fleetctl rollout start --ruleset 1.4.0 --group GROUP", "GROUP", "default"), "rule set 1.4.0 has begun")
	await(l.t, "the canary has the rules", func() bool { return strings.Contains(r.shell("fleetctl rollout status").stdout, "n1 committed") })
	r.says(r.shell("fleetctl rollout promote --wait --reason 'no traffic'").stdout, "succeeded")
	r.says(r.does("fleetctl ruleset compare 1.4.0 ruleset.json"), "no difference")
	r.says(r.does("fleetctl ruleset list"), "1.4.0", "default")
	r.does("fleetctl host set --tenant TENANT HOST --threshold 10", "TENANT", "acme", "HOST", "www.acme.example")
	await(l.t, "the node runs the release, and has the host's threshold", func() bool {
		out := r.shell(strings.NewReplacer(node...).Replace(explain)).stdout
		return strings.Contains(out, "1.4.0, paranoia level 1") && strings.Contains(out, "5, malicious from 10")
	})
	r.says(r.does(explain, node...), "rule 945900", "Magic word", "passed")
	r.does("fleetctl ruleset withdraw VERSION --reason 'blocks uploads' --yes", "VERSION", "1.4.0")
	await(l.t, "the node went back", func() bool {
		return strings.Contains(r.shell(strings.NewReplacer(node...).Replace(explain)).stdout, "built-in, paranoia level 1")
	})
	r.says(r.does("fleetctl group show GROUP", "GROUP", "default"), "built-in")
}
