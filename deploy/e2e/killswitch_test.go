package e2e_test

import (
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
)

// Exercises the devfleet walkthrough: a bad release is rolled back, and a kill switch works during a freeze.
func TestFleet_BadReleaseAndKillSwitch(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	t.Parallel()
	f, err := startFleet(filepath.Join(t.TempDir(), "home"), "--members", "1", "--nodes", "2")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := f.stop(); err != nil {
			t.Error(err)
		}
	})
	env := []string{"FLEETCTL_ADDR=" + f.Members[0].API, "FLEETCTL_CACERT=" + f.CACert, "FLEETCTL_TOKEN=" + f.Token}
	expectExit := func(code int, program string, args ...string) string {
		t.Helper()
		r := run(t, program, env, args...)
		if r.code != code {
			t.Fatalf("%s %v: exit %d, want %d\n%s%s", program, args, r.code, code, r.stdout, r.stderr)
		}
		return r.stdout
	}
	awaitAttackStatus := func(want int) {
		t.Helper()
		eventually(t, "every node responds to an attack with "+http.StatusText(want), func() bool {
			return !slices.ContainsFunc(f.Edges, func(e devfleet.ReadyEdge) bool {
				got, _, _ := newEdgeClient(t, f.Host, e.Address, loadPool(t, f.ACMERoots)).get(t.Context(),
					"https", attack("q"))
				return got != want
			})
		})
	}
	f.must(t, "mode", "set", string(f.Host), "block")
	awaitAttackStatus(http.StatusForbidden)

	expectExit(fleet.ExitOK, "devfleet", "release", "1.0.1", "--bad", releaser.Crash, "--dir", f.dir)
	eventually(t, "the members have the release", func() bool {
		return run(t, "fleetctl", env, "rollout", "start", "1.0.1", "--detach").code == fleet.ExitOK
	})
	expectExit(fleet.ExitRolledBack, "fleetctl", "rollout", "wait")
	awaitAttackStatus(http.StatusForbidden)

	expectExit(fleet.ExitOK, "fleetctl", "freeze", "add", "--for", "1h", "--reason", "holidays")
	expectExit(fleet.ExitOK, "fleetctl", "killswitch", "on", "engine", "--reason", "false positives")
	awaitAttackStatus(http.StatusOK)
	eventually(t, "the kill switch rollout has succeeded", func() bool {
		return strings.Contains(lineWith(expectExit(fleet.ExitOK, "fleetctl", "rollout", "history"), "engine on"),
			"succeeded")
	})
	expectExit(fleet.ExitOK, "fleetctl", "killswitch", "off", "engine")
	awaitAttackStatus(http.StatusForbidden)
}
