package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/edgenode/patch/patchtest"
	"github.com/edgefleet/edgefleet/fleet"
)

const chapterEmergency = "Emergency patch"

// machine is an edge host with an operating system of its own. The test does there what systemd does by the units of deploy/systemd.
type machine struct {
	*runningEdge
	system *patchtest.Root
	up     bool
	boots  int
	// patcher is edgefleet-patch.service, and ended is closed when it has ended; request is the last one that edgefleet-patch.path saw.
	patcher *exec.Cmd
	ended   chan struct{}
	request string
}

// ask is what the commands of the configuration do: they ask the test, and wait until it did its work.
const ask = `touch "$(dirname "$0")/$1"
while [ -e "$(dirname "$0")/$1" ]; do sleep 0.05; done
`

func newMachine(t *testing.T, m *member, id, root string) *machine {
	t.Helper()
	c := &machine{runningEdge: &runningEdge{edge: newEdge(t, id, m), log: &buffer{}}, system: patchtest.New(t), up: true}
	c.system.AddPackage("stable", "liba", "1.0", "", "")
	c.system.Install("liba")
	write(t, filepath.Join(c.system.Work, "ask.sh"), ask)
	c.configure("heartbeat_interval: 1s", "poll_interval: 5s", "log_level: warn", "updates_root_file: "+root,
		fmt.Sprintf("patch: {dir: %s/patch, root: %s, stop: [sh, %[1]s/ask.sh, stop], start: [sh, %[1]s/ask.sh, start], reboot: [sh, %[1]s/ask.sh, reboot]}", c.system.Work, c.system.Dir))
	c.start(m.must("node", "join-token"))
	t.Cleanup(func() {
		c.kill()
		c.halt()
	})
	return c
}

// systemd does what is to be done now.
func (c *machine) systemd() {
	c.t.Helper()
	c.asked("stop", c.halt)
	c.asked("start", c.boot)
	c.asked("reboot", func() {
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

// asked does something if a command of the configuration waits for it.
func (c *machine) asked(what string, do func()) {
	c.t.Helper()
	path := filepath.Join(c.system.Work, what)
	if _, err := os.Stat(path); err != nil {
		return
	}
	do()
	if err := os.Remove(path); err != nil {
		c.t.Error(err)
	}
}

// halt ends the node, and boot starts it, if that is not done yet.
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
	c.patcher, c.ended = program("edgesupervisor", c.system.Env(), "patch", "--config", c.file()), make(chan struct{})
	c.patcher.Stdout, c.patcher.Stderr = c.log, c.log
	if err := c.patcher.Start(); err != nil {
		c.t.Fatal(err)
	}
	go func() {
		_ = c.patcher.Wait() // the host reports how it ended
		close(c.ended)
	}()
}

func (c *machine) patching() bool {
	if c.patcher == nil {
		return false
	}
	select {
	case <-c.ended:
		return false
	default:
		return true
	}
}

// kill ends edgefleet-patch.service at once.
func (c *machine) kill() {
	if c.patching() {
		_ = c.patcher.Process.Kill() // it may just have ended
		<-c.ended
	}
}

// patched are two hosts that one control plane patches.
type patched struct {
	*member
	t     *testing.T
	hosts []*machine
}

// becomes lets the hosts go on until the last rollout is in a state.
func (p patched) becomes(state fleet.NodeRolloutState) fleet.NodeRollout {
	p.t.Helper()
	var r fleet.NodeRollout
	there := func() bool {
		away := 0
		for _, c := range p.hosts {
			c.systemd()
			if !c.up {
				away++
			}
		}
		if away > 1 {
			p.t.Errorf("%d hosts are away at one time", away)
		}
		all, err := client.Get[client.Page[fleet.NodeRollout]](p.t.Context(), p.client(), "/v1/rollouts", nil)
		if err != nil || len(all.Items) == 0 {
			return false
		}
		r = all.Items[0]
		if r.State != state && r.State.IsTerminal() {
			for _, c := range p.hosts {
				p.t.Log(c.id, c.log)
			}
			p.t.Fatalf("the rollout is %s (%s: %s)", r.State, r.Cause, r.Detail)
		}
		return r.State == state
	}
	if !within(p.t, there) { // an emergency's canary alone takes a minute
		await(p.t, "the rollout is "+string(state), there)
	}
	return r
}

// installed holds what the hosts installed, in order, and how often they were rebooted against what they should have.
func (p patched) installed(versions string, boots int) {
	p.t.Helper()
	for _, c := range p.hosts {
		if got := strings.Join(strings.Fields(c.system.Read("log")), " "); got != versions || c.boots != boots {
			p.t.Errorf("host %s installed %q, and was rebooted %d times; want %q, and %d", c.id, got, c.boots, versions, boots)
		}
	}
}

func TestAPatchPlanReachesTheHostsWaveByWave(t *testing.T) {
	if testing.Short() {
		t.Skip("two hosts are patched and rebooted")
	}
	t.Parallel()
	p := patched{member: newMember(t, "m1"), t: t}
	p.initialize()
	p.start()
	r := openRunbook(t).on("Patch the edge hosts", p.member, p.env())
	does := func(line string) {
		t.Helper()
		if res := r.shell(line); res.code != fleet.ExitOK {
			t.Fatalf("%s: %s%s", line, res.stdout, res.stderr)
		}
	}
	const sign = "fleetctl release key sign releases.json --key anna.key"
	does("fleetctl release key init releases.json --threshold 1 --signer $(fleetctl release key new anna.key) --online $(fleetctl release key online)")
	does(sign + " && fleetctl release key root releases.json > root.json")
	write(t, filepath.Join(r.dir, "policy.json"), `{"waves": [{"nodes": 1, "bake_seconds": 1}, {"percent": 100, "bake_seconds": 1}], "probation_seconds": 1, "hold_timeout_seconds": 600, "min_requests": 0}`)
	does("fleetctl rollout policy default --file policy.json")
	for _, id := range []string{"n1", "n2"} {
		p.hosts = append(p.hosts, newMachine(t, p.member, id, filepath.Join(r.dir, "root.json")))
	}
	await(t, "the hosts say what they are", func() bool {
		all, err := client.All[fleet.Node](t.Context(), p.client(), "/v1/nodes", nil)
		ready := 0
		for _, n := range all {
			if n.Observed.Serving && n.Observed.Supervisor != nil && n.Observed.Supervisor.System.OS == "debian 12" {
				ready++
			}
		}
		return err == nil && ready == 2
	})

	// The archive does not have the packages yet.
	r.does("fleetctl release patch add releases.json 2027-07-openssl --for CVE-2027-1234 --os 'debian 12' --package openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2 --reboot",
		"openssl=3.0.17-1~deb12u2,libssl3=3.0.17-1~deb12u2", "liba=1.1")
	does(sign)
	r.does("fleetctl release publish releases.json")
	r.says(r.does("fleetctl rollout plan 2027-07-openssl"), "patch plan 2027-07-openssl to 2 nodes", "there is no way back")
	r.does("fleetctl rollout start 2027-07-openssl --reason 'CVE-2027-1234'")
	if failed := p.becomes(fleet.NodeRolloutFailed); failed.Cause != fleet.CauseCanaryFailed || !strings.Contains(failed.Detail, "Version '1.1' for 'liba' was not found") {
		t.Errorf("the rollout ended for %s: %s", failed.Cause, failed.Detail)
	}
	r.says(r.does("fleetctl rollout nodes"), "failed")
	r.says(p.must("incident", "list"), "patch plan 2027-07-openssl failed")
	if p.hosts[0].request != "" && p.hosts[1].request != "" {
		t.Error("the plan that failed on the first host reached the other one")
	}
	p.installed("liba 1.0", 0)

	for _, c := range p.hosts {
		c.system.AddPackage("stable-security", "liba", "1.1", "", "")
	}
	r.does("fleetctl rollout retry --reason 'the mirror is back'")
	p.becomes(fleet.NodeRolloutSucceeded)
	p.installed("liba 1.0 liba 1.1", 1)

	// By hand it finds the signed plan, and that there is nothing left to do.
	r.does("edgesupervisor patch 2027-07-openssl", "patch ", "patch --config "+p.hosts[0].file()+" ")
	p.installed("liba 1.0 liba 1.1", 1)

	e := openRunbook(t).on(chapterEmergency, p.member, p.env())
	e.dir = r.dir
	for _, c := range p.hosts {
		c.system.AddPackage("stable-security", "liba", "1.2", "", "")
	}
	e.does("fleetctl release patch add releases.json 2027-08-kernel --for CVE-2027-2345 --severity critical --os 'debian 12' --package linux-image-6.1.0-40-amd64=6.1.170-1 --reboot",
		"linux-image-6.1.0-40-amd64=6.1.170-1", "liba=1.2")
	does(sign)
	e.does("fleetctl release publish releases.json")
	e.says(e.does("fleetctl rollout plan 2027-08-kernel --emergency"), "to 2 nodes")
	e.does("fleetctl rollout start 2027-08-kernel --emergency --supersede --yes --reason 'CVE-2027-2345'")
	p.becomes(fleet.NodeRolloutActive)
	e.does("fleetctl rollout promote --full --yes --reason 'it is exploited'")
	p.becomes(fleet.NodeRolloutSucceeded)
	p.installed("liba 1.0 liba 1.1 liba 1.2", 2)
	e.says(e.does("fleetctl rollout status -w"), "succeeded")
	if left := e.left[chapterEmergency]; len(left) > 0 {
		t.Errorf("nothing executes %q", left)
	}
}
