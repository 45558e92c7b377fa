package patch_test

import (
	"encoding/json"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// node is what the commands of the settings do to the simulated host. It kills who patches at the moment that the file die names, once; a reboot always
// does, and gives the host another boot id.
const node = `
work=$(dirname "$0")
die() {
	if [ "$(cat "$work/die" 2>/dev/null)" = "$1" ]; then
		rm "$work/die"
		kill -9 "$EDGEFLEET_TEST_PATCHER"
		exit 1
	fi
}
die "before $1"
case $1 in
stop) rm -f "$work/up" ;;
start) touch "$work/up" ;;
reboot)
	echo boot >> "$work/boots"
	wc -l < "$work/boots" > "$work/root/proc/sys/kernel/random/boot_id"
	kill -9 "$EDGEFLEET_TEST_PATCHER" ;;
installing)
	[ ! -e "$work/up" ] || { echo "the node serves while it is patched"; exit 1; }
	if [ "$(cat "$work/die" 2>/dev/null)" = dpkg ]; then
		rm "$work/die"
		kill -9 "$EDGEFLEET_TEST_PATCHER" "$2"
		exit 1
	fi
	if [ "$(cat "$work/die" 2>/dev/null)" = patcher ]; then
		rm "$work/die"
		kill -9 "$EDGEFLEET_TEST_PATCHER"
	fi ;;
esac
die "after $1"
`

// edge is a host with an edge node and liba 1.0.
type edge struct {
	*root
}

func newEdge(t *testing.T) edge {
	t.Helper()
	e := edge{newRoot(t)}
	if err := os.Mkdir(filepath.Join(e.Work, "patch"), 0o755); err != nil {
		t.Fatal(err)
	}
	e.Write("../node.sh", node)
	e.Write("../up", "")
	e.AddPackage("stable", "liba", "1.0", "", "")
	e.AddPackage("stable", "libb", "1.0", "", "")
	e.Install("liba", "libb")
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if e.serves() {
				_, _ = c.Write([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
			}
			_ = c.Close()
		}
	}()
	t.Setenv(nodeVariable, l.Addr().String())
	t.Setenv(workVariable, e.Work)
	return e
}

func (e edge) serves() bool {
	_, err := os.Stat(filepath.Join(e.Work, "up"))
	return err == nil
}

// patches begins with a plan, and goes on like systemd after each reboot and each kill. It returns what the last program said, and how it ended.
func (e edge) patches(p fleet.PatchPlan) (string, error) {
	e.t.Helper()
	b, err := json.Marshal(p)
	if err != nil {
		e.t.Fatal(err)
	}
	e.Write("../plan.json", string(b))
	self, err := os.Executable()
	if err != nil {
		e.t.Fatal(err)
	}
	args := []string{filepath.Join(e.Work, "plan.json")}
	for range 5 {
		out, err := exec.Command(self, args...).CombinedOutput()
		if exit := new(exec.ExitError); !errors.As(err, &exit) || exit.Exited() {
			return string(out), err
		}
		args = nil
		if e.report().State == "" { // it was killed before it began
			args = []string{filepath.Join(e.Work, "plan.json")}
		}
	}
	e.t.Fatal("it was killed five times")
	return "", nil
}

func (e edge) report() fleet.PatchReport { return e.system().Read().Patch }

func plan(reboot bool, packages ...string) fleet.PatchPlan {
	p := fleet.PatchPlan{Name: "july", Description: "CVE-2027-1234", OS: "debian 12", Reboot: reboot}
	for _, text := range packages {
		name, version, _ := strings.Cut(text, "=")
		p.Packages = append(p.Packages, fleet.PackageVersion{Name: name, Version: version})
	}
	return p
}

const installed = "liba 1.0\nlibb 1.0\n"

func TestAPlanIsAppliedOnceWheneverWhoAppliesItIsKilled(t *testing.T) {
	for _, moment := range []string{
		"never", "before fetching", "before stop", "after stop", "before installing", "patcher", "dpkg", "before reboot", "before start", "after start",
	} {
		t.Run(moment, func(t *testing.T) {
			e := newEdge(t)
			e.Write("etc/apt/apt.conf.d/die", `APT::Update::Pre-Invoke { "/bin/sh `+e.Work+`/node.sh fetching"; };`)
			e.AddPackage("stable-security", "liba", "1.1", "", `/bin/sh "$DPKG_ROOT/../node.sh" installing $PPID`)
			e.AddPackage("stable-security", "libb", "1.1", "", "")
			e.Write("../die", moment)
			p := plan(true, "liba=1.1")
			if said, err := e.patches(p); err != nil {
				t.Fatalf("%v: %s", err, said)
			}
			if r := e.report(); r.Plan != "july" || r.State != fleet.PatchDone || r.Reason != "" || !e.serves() {
				t.Errorf("%+v, serves: %v", r, e.serves())
			}
			if got := e.Read("log"); got != installed+"liba 1.1\n" {
				t.Errorf("installed, in order:\n%s", got)
			}
			if got := e.Read("../boots"); got != "boot\n" {
				t.Errorf("%d reboots", strings.Count(got, "\n"))
			}
			if moment != "never" && e.Read("../die") != "" {
				t.Error("nothing was killed")
			}
			if _, err := e.patches(p); err != nil || e.Read("log") != installed+"liba 1.1\n" || e.Read("../boots") != "boot\n" {
				t.Errorf("the same plan again: %v", err)
			}
		})
	}
}

func TestAPlanThatFailsLeavesTheNodeServingIfItCan(t *testing.T) {
	for name, test := range map[string]struct {
		plan fleet.PatchPlan
		says string
		// log is what was installed besides, stopped whether the node left DNS, and serves whether it came back.
		log             string
		stopped, serves bool
	}{
		"a package that there is not":        {plan(false, "liba=9"), "Version '9' for 'liba' was not found", "", false, true},
		"another system":                     {fleet.PatchPlan{Name: "july", OS: "debian 11", Packages: []fleet.PackageVersion{{Name: "liba", Version: "1.1"}}}, "this host has debian 12", "", false, true},
		"more than it names":                 {plan(false, "needy=1.0"), "would also change liba (1.1)", "", false, true},
		"a package that cannot be installed": {plan(true, "broken=1.0"), "broken", "", true, true},
		"a node that does not come back":     {plan(false, "deadly=1.0"), "the node does not serve", "deadly 1.0\n", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t)
			e.AddPackage("stable", "liba", "1.1", "", "")
			e.AddPackage("stable", "needy", "1.0", "liba (>= 1.1)", "")
			e.AddPackage("stable", "broken", "1.0", "", "exit 1")
			e.AddPackage("stable", "deadly", "1.0", "", `echo 'touch "$(dirname "$0")/stopped"; [ $1 = stop ]' > "$DPKG_ROOT/../node.sh"`)
			e.Write("../node.sh", "touch \"$(dirname \"$0\")/stopped\"\n"+node)
			said, err := e.patches(test.plan)
			if r := e.report(); err == nil || r.State != fleet.PatchFailed || !strings.Contains(r.Reason, test.says) || !strings.Contains(said, test.says) {
				t.Errorf("%v: %+v: %s", err, r, said)
			}
			_, failed := os.Stat(filepath.Join(e.Work, "stopped"))
			if (failed == nil) != test.stopped || e.serves() != test.serves {
				t.Errorf("stopped: %v, serves: %v", failed == nil, e.serves())
			}
			if got := e.Read("log"); got != installed+test.log || e.Read("../boots") != "" {
				t.Errorf("installed, in order:\n%s; boots: %q", got, e.Read("../boots"))
			}
		})
	}
}

func TestANodeThatDoesNotStartAtOnceIsStartedAgain(t *testing.T) {
	e := newEdge(t)
	e.AddPackage("stable-security", "liba", "1.1", "", "")
	e.Write("../node.sh", "if [ $1 = start ] && [ ! -e \"$(dirname \"$0\")/tried\" ]; then touch \"$(dirname \"$0\")/tried\"; exit 1; fi\n"+node)
	if said, err := e.patches(plan(false, "liba=1.1")); err != nil || !e.serves() || e.report().State != fleet.PatchDone {
		t.Errorf("%v: %+v: %s", err, e.report(), said)
	}
}

// Nobody else starts the node again when who patches dies after it was stopped.
func TestSystemdHasWhoPatchesGoOnAfterItDied(t *testing.T) {
	b, err := os.ReadFile("../../deploy/systemd/edgefleet-patch.service")
	if err != nil || !strings.Contains(string(b), "\nRestart=on-failure\n") || !strings.Contains(string(b), "\nStartLimitIntervalSec=0\n") {
		t.Errorf("%v\n%s", err, b)
	}
}
