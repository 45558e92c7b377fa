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

// nodeScript implements the stop, start and reboot commands for the simulated node. It kills the patcher once, at the
// moment named in the file "die". A reboot always kills it and changes the boot ID.
const nodeScript = `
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

// edge is a simulated node with liba 1.0 and libb 1.0 installed.
type edge struct {
	*root
}

func newEdge(t *testing.T) edge {
	t.Helper()
	e := edge{newRoot(t)}
	if err := os.Mkdir(filepath.Join(e.Work, "patch"), 0o755); err != nil {
		t.Fatal(err)
	}
	e.Write("../node.sh", nodeScript)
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
	t.Setenv(nodeEnv, l.Addr().String())
	t.Setenv(workEnv, e.Work)
	return e
}

func (e edge) serves() bool {
	_, err := os.Stat(filepath.Join(e.Work, "up"))
	return err == nil
}

// apply starts a plan and, like systemd, resumes it after each reboot or kill. It returns the output and result of the
// last run.
func (e edge) apply(p fleet.PatchPlan) (string, error) {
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
		if e.report().State == "" { // killed before the plan started
			args = []string{filepath.Join(e.Work, "plan.json")}
		}
	}
	e.t.Fatal("patcher was killed five times")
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

func TestApply_ResumesAfterKill(t *testing.T) {
	for _, moment := range []string{
		"never", "before fetching", "before stop", "after stop", "before installing", "patcher", "dpkg",
		"before reboot", "before start", "after start",
	} {
		t.Run(moment, func(t *testing.T) {
			e := newEdge(t)
			e.Write("etc/apt/apt.conf.d/die", `APT::Update::Pre-Invoke { "/bin/sh `+e.Work+`/node.sh fetching"; };`)
			e.AddPackage("stable-security", "liba", "1.1", "", `/bin/sh "$DPKG_ROOT/../node.sh" installing $PPID`)
			e.AddPackage("stable-security", "libb", "1.1", "", "")
			e.Write("../die", moment)
			p := plan(true, "liba=1.1")
			if output, err := e.apply(p); err != nil {
				t.Fatalf("%v: %s", err, output)
			}
			if r := e.report(); r.Plan != "july" || r.State != fleet.PatchDone || r.Reason != "" || !e.serves() {
				t.Errorf("%+v, serving: %v", r, e.serves())
			}
			if got := e.Read("log"); got != installed+"liba 1.1\n" {
				t.Errorf("installed, in order:\n%s", got)
			}
			if got := e.Read("../boots"); got != "boot\n" {
				t.Errorf("%d reboots", strings.Count(got, "\n"))
			}
			if moment != "never" && e.Read("../die") != "" {
				t.Error("patcher was not killed")
			}
			if _, err := e.apply(p); err != nil || e.Read("log") != installed+"liba 1.1\n" || e.Read("../boots") != "boot\n" {
				t.Errorf("reapplying the plan: %v", err)
			}
		})
	}
}

func TestApply_FailureRestartsNode(t *testing.T) {
	for name, test := range map[string]struct {
		plan       fleet.PatchPlan
		wantReason string
		// log lists additional installs, stopped is whether the node was stopped, and serves is whether it serves
		// afterward.
		log             string
		stopped, serves bool
	}{
		"unknown version": {plan(false, "liba=9"), "Version '9' for 'liba' was not found", "", false, true},
		"wrong OS": {
			fleet.PatchPlan{
				Name: "july", OS: "debian 11", Packages: []fleet.PackageVersion{{Name: "liba", Version: "1.1"}},
			}, "this node runs debian 12", "", false, true,
		},
		"unlisted dependency":   {plan(false, "needy=1.0"), "would also change liba (1.1)", "", false, true},
		"install fails":         {plan(true, "broken=1.0"), "broken", "", true, true},
		"node does not restart": {plan(false, "deadly=1.0"), "the node is not serving", "deadly 1.0\n", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t)
			e.AddPackage("stable", "liba", "1.1", "", "")
			e.AddPackage("stable", "needy", "1.0", "liba (>= 1.1)", "")
			e.AddPackage("stable", "broken", "1.0", "", "exit 1")
			e.AddPackage("stable", "deadly", "1.0", "",
				`echo 'touch "$(dirname "$0")/stopped"; [ $1 = stop ]' > "$DPKG_ROOT/../node.sh"`)
			e.Write("../node.sh", "touch \"$(dirname \"$0\")/stopped\"\n"+nodeScript)
			output, err := e.apply(test.plan)
			if r := e.report(); err == nil || r.State != fleet.PatchFailed ||
				!strings.Contains(r.Reason, test.wantReason) || !strings.Contains(output, test.wantReason) {
				t.Errorf("%v: %+v: %s", err, r, output)
			}
			_, statErr := os.Stat(filepath.Join(e.Work, "stopped"))
			if (statErr == nil) != test.stopped || e.serves() != test.serves {
				t.Errorf("stopped: %v, serving: %v", statErr == nil, e.serves())
			}
			if got := e.Read("log"); got != installed+test.log || e.Read("../boots") != "" {
				t.Errorf("installed, in order:\n%s; boots: %q", got, e.Read("../boots"))
			}
		})
	}
}

func TestApply_RetriesStart(t *testing.T) {
	e := newEdge(t)
	e.AddPackage("stable-security", "liba", "1.1", "", "")
	e.Write("../node.sh",
		"if [ $1 = start ] && [ ! -e \"$(dirname \"$0\")/tried\" ]; then touch \"$(dirname \"$0\")/tried\"; exit 1; fi\n"+
			nodeScript)
	if output, err := e.apply(plan(false, "liba=1.1")); err != nil || !e.serves() || e.report().State != fleet.PatchDone {
		t.Errorf("%v: %+v: %s", err, e.report(), output)
	}
}

// If the patcher dies after stopping the node, only a restarted patcher will start it again.
func TestPatchService_RestartsOnFailure(t *testing.T) {
	b, err := os.ReadFile("../../deploy/systemd/edgefleet-patch.service")
	if err != nil || !strings.Contains(string(b), "\nRestart=on-failure\n") ||
		!strings.Contains(string(b), "\nStartLimitIntervalSec=0\n") {
		t.Errorf("%v\n%s", err, b)
	}
}
