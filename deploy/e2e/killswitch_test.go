package e2e_test

import (
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/fleet"
)

// What a newcomer tries with devfleet: a bad release, and a kill switch while rollouts are frozen.
func TestABadReleaseAndAKillSwitchOnAWholeFleet(t *testing.T) {
	if testing.Short() {
		t.Skip("a whole fleet takes a while")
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
	exits := func(code int, program string, args ...string) string {
		t.Helper()
		r := run(t, program, env, args...)
		if r.code != code {
			t.Fatalf("%s %v: exit %d, want %d\n%s%s", program, args, r.code, code, r.stdout, r.stderr)
		}
		return r.stdout
	}
	attacksGet := func(want int) {
		t.Helper()
		await(t, "every node answers an attack with "+http.StatusText(want), func() bool {
			return !slices.ContainsFunc(f.Edges, func(e devfleet.ReadyEdge) bool {
				got, _, _ := newVisitor(t, f.Host, e.Address, pool(t, f.ACMERoots)).get(t.Context(), "https", attack("q"))
				return got != want
			})
		})
	}
	f.must(t, "mode", "set", string(f.Host), "block")
	attacksGet(http.StatusForbidden)

	exits(fleet.ExitOK, "devfleet", "release", "1.0.1", "--bad", releaser.Crash, "--dir", f.dir)
	await(t, "the members hold the release", func() bool {
		return run(t, "fleetctl", env, "rollout", "start", "1.0.1", "--detach").code == fleet.ExitOK
	})
	exits(fleet.ExitRolledBack, "fleetctl", "rollout", "wait")
	attacksGet(http.StatusForbidden)

	exits(fleet.ExitOK, "fleetctl", "freeze", "add", "--for", "1h", "--reason", "holidays")
	exits(fleet.ExitOK, "fleetctl", "killswitch", "on", "engine", "--reason", "it does harm")
	attacksGet(http.StatusOK)
	await(t, "it is a rollout that succeeded", func() bool {
		return strings.Contains(lineWith(exits(fleet.ExitOK, "fleetctl", "rollout", "history"), "engine on"), "succeeded")
	})
	exits(fleet.ExitOK, "fleetctl", "killswitch", "off", "engine")
	attacksGet(http.StatusForbidden)
}
