package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/edgenode/patch/patchtest"
	"github.com/edgefleet/edgefleet/fleet"
)

const chapterEmergency = "Emergency OS patch"

// machine is a node with a simulated operating system. The test performs the actions of the units in deploy/systemd.
type machine struct {
	*runningEdge
	system *patchtest.Root
	up     bool
	boots  int
	// patcher stands in for edgefleet-patch.service. request is the last request
	// seen by the simulated edgefleet-patch.path.
	patcher *localfleet.Process
	request string
}

// hookScript implements the configured stop, start and reboot commands. It signals the test through a file and waits
// for the file to be removed.
const hookScript = `touch "$(dirname "$0")/$1"
while [ -e "$(dirname "$0")/$1" ]; do sleep 0.05; done
`

func newMachine(t *testing.T, m *member, id, root string) *machine {
	t.Helper()
	c := &machine{runningEdge: &runningEdge{edge: newEdge(t, id, m), log: &buffer{}}, system: patchtest.New(t), up: true}
	c.system.AddPackage("stable", "liba", "1.0", "", "")
	c.system.Install("liba")
	write(t, filepath.Join(c.system.Work, "ask.sh"), hookScript)
	c.configure("heartbeat_interval: 1s", "poll_interval: 5s", "log_level: warn", "updates_root_file: "+root,
		fmt.Sprintf("patch: {dir: %s/patch, root: %s, stop: [sh, %[1]s/ask.sh, stop], start: [sh, %[1]s/ask.sh, start], reboot: [sh, %[1]s/ask.sh, reboot]}",
			c.system.Work, c.system.Dir))
	c.start(m.must("node", "join-token"))
	t.Cleanup(func() {
		c.kill()
		c.halt()
	})
	return c
}

// systemd performs any pending hook and starts the patcher on a new request.
func (c *machine) systemd() {
	c.t.Helper()
	c.handleHook("stop", c.halt)
	c.handleHook("start", c.boot)
	c.handleHook("reboot", func() {
		c.kill()
		c.halt()
		c.boots++
		c.system.Write("proc/sys/kernel/random/boot_id", fmt.Sprintln(c.boots))
		c.boot()
		c.patch()
	})
	b, err := os.ReadFile(filepath.Join(c.dir, "data", "patch-request.json"))
	if err == nil && string(b) != c.request && !c.patching() {
		c.request = string(b)
		c.patch()
	}
}

// handleHook calls do if the named hook is waiting.
func (c *machine) handleHook(hook string, do func()) {
	c.t.Helper()
	path := filepath.Join(c.system.Work, hook)
	if _, err := os.Stat(path); err != nil {
		return
	}
	do()
	if err := os.Remove(path); err != nil {
		c.t.Error(err)
	}
}

// halt stops the node and boot starts it. Both are idempotent.
func (c *machine) halt() {
	if c.up {
		c.stop()
		c.up = false
	}
}

func (c *machine) boot() {
	if !c.up {
		c.start("")
		c.up = true
	}
}

// patch starts edgefleet-patch.service.
func (c *machine) patch() {
	c.t.Helper()
	c.patcher = spawn(c.t, program("edgesupervisor", c.system.Env(), c.log, "patch", "--config", c.file()))
}

func (c *machine) patching() bool {
	return c.patcher != nil && c.patcher.Running()
}

// kill kills edgefleet-patch.service.
func (c *machine) kill() {
	if c.patching() {
		c.patcher.Kill()
	}
}

// patchCluster is a control plane with two nodes to patch.
type patchCluster struct {
	*member
	t        *testing.T
	machines []*machine
}

// awaitRollout drives the machines until the latest rollout is in the given state.
func (p patchCluster) awaitRollout(state fleet.NodeRolloutState) fleet.NodeRollout {
	p.t.Helper()
	var r fleet.NodeRollout
	reached := func() bool {
		down := 0
		for _, c := range p.machines {
			c.systemd()
			if !c.up {
				down++
			}
		}
		if down > 1 {
			p.t.Errorf("%d nodes are down at the same time", down)
		}
		all, err := p.client().ListRollouts(p.t.Context(), client.Limit(1))
		if err != nil || len(all) == 0 {
			return false
		}
		r = all[0]
		if r.State != state && r.State.IsTerminal() {
			for _, c := range p.machines {
				p.t.Log(c.id, c.log)
			}
			p.t.Fatalf("the rollout is %s (%s: %s)", r.State, r.Cause, r.Detail)
		}
		return r.State == state
	}
	if !poller.Poll(reached) { // an emergency canary alone takes a minute, so allow a second timeout
		eventually(p.t, "the rollout is "+string(state), reached)
	}
	return r
}

// checkInstalled verifies each machine's sequence of installed versions and its number of reboots.
func (p patchCluster) checkInstalled(versions string, boots int) {
	p.t.Helper()
	for _, c := range p.machines {
		if got := strings.Join(strings.Fields(c.system.Read("log")), " "); got != versions || c.boots != boots {
			p.t.Errorf("node %s installed %q with %d reboots, want %q with %d", c.id, got, c.boots, versions, boots)
		}
	}
}

func TestPatchPlan_RollsOutInWaves(t *testing.T) {
	if testing.Short() {
		t.Skip("patches and reboots two nodes")
	}
	t.Parallel()
	p := patchCluster{member: newMember(t, "m1"), t: t}
	p.initialize()
	p.start()
	r := openRunbook(t).chapterOn("Patch the operating system", p.member, p.env())
	mustShell := func(line string) {
		t.Helper()
		if res := r.shell(line); res.code != fleet.ExitOK {
			t.Fatalf("%s: %s%s", line, res.stdout, res.stderr)
		}
	}
	const sign = "fleetctl release key sign releases.json --key signer1.key"
	mustShell("fleetctl release key init releases.json --threshold 1 --signer $(fleetctl release key new signer1.key) --online $(fleetctl release key online)")
	mustShell(sign + " && fleetctl release key root releases.json > root.json")
	write(t, filepath.Join(r.dir, "policy.json"),
		`{"waves": [{"nodes": 1, "bake_seconds": 1}, {"percent": 100, "bake_seconds": 1}], "probation_seconds": 1, "hold_timeout_seconds": 600, "min_requests": 0}`)
	mustShell("fleetctl rollout policy default --file policy.json")
	for _, id := range []string{"n1", "n2"} {
		p.machines = append(p.machines, newMachine(t, p.member, id, filepath.Join(r.dir, "root.json")))
	}
	eventually(t, "the nodes report their operating system", func() bool {
		all, err := p.client().ListNodes(t.Context(), client.NodeFilter{})
		ready := 0
		for _, n := range all {
			if n.Observed.Serving && n.Observed.Supervisor != nil && n.Observed.Supervisor.System.OS == "debian 12" {
				ready++
			}
		}
		return err == nil && ready == 2
	})

	// The package archive does not have the packages yet.
	r.mustRun("fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' --package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot",
		"openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2", "liba=1.1")
	mustShell(sign)
	r.mustRun("fleetctl release publish releases.json")
	r.expectContains(r.mustRun("fleetctl rollout plan 2027-07-openssl"), "patch plan 2027-07-openssl to 2 nodes",
		"cannot be rolled back")
	r.mustRun("fleetctl rollout start 2027-07-openssl --reason 'CVE-2027-1234'")
	if failed := p.awaitRollout(fleet.NodeRolloutFailed); failed.Cause != fleet.CauseCanaryFailed ||
		!strings.Contains(failed.Detail, "Version '1.1' for 'liba' was not found") {
		t.Errorf("got cause %s: %s", failed.Cause, failed.Detail)
	}
	r.expectContains(r.mustRun("fleetctl rollout nodes"), "failed")
	r.expectContains(p.must("incident", "list"), "patch plan 2027-07-openssl failed")
	if p.machines[0].request != "" && p.machines[1].request != "" {
		t.Error("the plan reached the second node after failing on the first")
	}
	p.checkInstalled("liba 1.0", 0)

	for _, c := range p.machines {
		c.system.AddPackage("stable-security", "liba", "1.1", "", "")
	}
	r.mustRun("fleetctl rollout retry --reason 'the mirror is back'")
	p.awaitRollout(fleet.NodeRolloutSucceeded)
	p.checkInstalled("liba 1.0 liba 1.1", 1)

	// A manual run finds the signed plan and has nothing left to do.
	r.mustRun("edgesupervisor patch 2027-07-openssl", "patch ", "patch --config "+p.machines[0].file()+" ")
	p.checkInstalled("liba 1.0 liba 1.1", 1)

	e := openRunbook(t).chapterOn(chapterEmergency, p.member, p.env())
	e.dir = r.dir
	for _, c := range p.machines {
		c.system.AddPackage("stable-security", "liba", "1.2", "", "")
	}
	e.mustRun("fleetctl release patch add releases.json 2027-08-kernel --for CVE-2027-2345 --severity critical --os 'debian 12' --package linux-image-6.1.0-40-amd64=6.1.170-1 --reboot",
		"linux-image-6.1.0-40-amd64=6.1.170-1", "liba=1.2")
	mustShell(sign)
	e.mustRun("fleetctl release publish releases.json")
	e.expectContains(e.mustRun("fleetctl rollout plan 2027-08-kernel --emergency"), "to 2 nodes")
	e.mustRun("fleetctl rollout start 2027-08-kernel --emergency --supersede --yes --reason 'CVE-2027-2345'")
	p.awaitRollout(fleet.NodeRolloutActive)
	e.mustRun("fleetctl rollout promote --full --yes --reason 'actively exploited'")
	p.awaitRollout(fleet.NodeRolloutSucceeded)
	p.checkInstalled("liba 1.0 liba 1.1 liba 1.2", 2)
	e.expectContains(e.mustRun("fleetctl rollout status -w"), "succeeded")
	if left := e.pending[chapterEmergency]; len(left) > 0 {
		t.Errorf("runbook commands not executed: %q", left)
	}
}
