package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// A node of the build before ours runs beside one of ours. What it does not know does not reach it, and it keeps what the tenant had.
func TestAnOldNodeKeepsWhatItKnows(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a second version of the binaries")
	}
	t.Parallel()
	buildPrevious(t, "edgenode/cmd/edgenode")
	c := newCluster(t)
	var e *edge
	for _, id := range []string{"n1", "n2"} {
		e = newEdge(t, id, c.member)
		if id == "n1" {
			e.configure("worker: " + filepath.Join(binaries, "previous/edgenode"))
		}
		e.start(c.must("node", "join-token"))
	}
	status := func(tenant, want string) func() bool {
		return func() bool {
			return strings.Contains(c.fleetctl("ruleset", "status", "--tenant", tenant).stdout, want)
		}
	}
	c.must("rule", "add", "--tenant", "red", "--pattern", "first", "--type", "custom")
	await(t, "both nodes run a rule that both know", status("red", "live on 2/2 nodes"))
	c.must("rule", "add", "--tenant", "red", "--kind", "vpatch", "--pattern", "second")
	await(t, "the new node runs one that the old node does not know", status("red", "live on 1/2 nodes"))
	const why = "it has settings that the node, of release dev, does not know: upgrade it to release dev or a newer one"
	await(t, "the receipt says why the old node does not", status("red", why))
	if r := c.fleetctl("node", "show", "n1"); r.code != fleet.ExitOK || !strings.Contains(lineWith(r.stdout, why), "red") {
		t.Errorf("node show says %s", r.stdout)
	}
	if r := run(t, "previous/edgenode", nil, "check", "--state", "--config", e.file()); r.code == fleet.ExitOK || !strings.Contains(r.stderr, "of tenant red do not load") {
		t.Errorf("the old worker's dry load of what the new one serves: exit code %d: %s", r.code, r.stderr)
	}
	c.must("rule", "add", "--tenant", "blue", "--pattern", "third", "--type", "custom")
	await(t, "other tenants' changes reach it", status("blue", "live on 2/2 nodes"))
}
