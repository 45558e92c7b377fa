package e2e_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// A node of the previous build runs next to a current node. It is not sent settings that it does not support, and keeps
// the tenant's previous rules.
func TestNode_PreviousBuildKeepsSupportedRules(t *testing.T) {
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
	await(t, "both nodes run a rule that both support", status("red", "live on 2/2 nodes"))
	c.must("rule", "add", "--tenant", "red", "--kind", "vpatch", "--pattern", "second")
	await(t, "only the new node runs an unsupported rule", status("red", "live on 1/2 nodes"))
	const reason = "it has settings that the node, of release dev, does not know: upgrade it to release dev or a newer one"
	await(t, "the status explains why the old node is behind", status("red", reason))
	if r := c.fleetctl("node", "show", "n1"); r.code != fleet.ExitOK || !strings.Contains(lineWith(r.stdout, reason), "red") {
		t.Errorf("node show output: %s", r.stdout)
	}
	if r := run(t, "previous/edgenode", nil, "check", "--state", "--config", e.file()); r.code == fleet.ExitOK || !strings.Contains(r.stderr, "of tenant red do not load") {
		t.Errorf("check of the new state with the old worker: exit code %d: %s", r.code, r.stderr)
	}
	c.must("rule", "add", "--tenant", "blue", "--pattern", "third", "--type", "custom")
	await(t, "other tenants' changes reach the old node", status("blue", "live on 2/2 nodes"))
}
