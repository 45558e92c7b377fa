package api_test

import (
	"crypto/ed25519"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// ruleset returns a managed rules release, signed if key is not nil.
func ruleset(t *testing.T, version, rule string, key ed25519.PrivateKey) release.File {
	t.Helper()
	content, err := managed.Content{Files: map[string]string{"REQUEST-900.conf": rule}}.Encode()
	must(t, err)
	f, err := release.NewFile(fleet.ReleaseRuleset, version, content)
	must(t, err)
	if key != nil {
		f.Signed = release.Sign(f.Signed, key)
	}
	return f
}

func TestRuleset_PublishAndWithdraw(t *testing.T) {
	f := open(t, 1)
	_, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	op := f.op()
	one, two := ruleset(t, "1.9.0", "SecAction id:1", key), ruleset(t, "1.10.0", "SecAction id:2", key)
	op.call("POST", "/v1/rulesets", ruleset(t, "1.9.0", "SecAction id:1", nil)).want(422)
	mixed := one
	mixed.Packed = two.Packed
	op.call("POST", "/v1/rulesets", mixed).want(422)
	op.call("POST", "/v1/rulesets", one).want(201)
	op.call("POST", "/v1/rulesets", two).want(201)
	f.at(0, f.tenant("acme", fleet.SecurityEdge)).call("GET", "/v1/rulesets", nil).want(403)

	var fetched release.File
	op.call("GET", "/v1/rulesets/1.9.0", nil).want(200).into(&fetched)
	r, _, err := fetched.Open()
	if err != nil || r.Version != "1.9.0" || len(fetched.Signed.Signatures) != 1 {
		t.Errorf("%+v, %v", r, err)
	}
	member := f.at(0, "", f.memberCert("m2"))
	member.call("POST", "/v1/cluster/releases", two).want(200)
	member.call("POST", "/v1/cluster/releases", mixed).want(422)
	if _, content, err := two.Open(); err != nil || string(member.call("GET", "/v1/cluster/releases/"+string(fleet.DigestOf(content)), nil).want(200).body) != string(content) {
		t.Errorf("a member downloaded different content: %v", err)
	}

	f.node("n1", 1)
	start := func(version string) response {
		return op.call("POST", "/v1/rollouts", apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: version, Ruleset: true})
	}
	start("2.0.0").want(404)
	start(fleet.BuiltIn).want(409)
	var started fleet.NodeRollout
	start("1.10.0").want(201).into(&started)
	f.activate(started.ID)
	for _, s := range []fleet.NodeUpdateState{fleet.NodeUpdateStaged, fleet.NodeUpdateLeased} {
		c := fleet.RolloutChange{RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutActive}, NodeUpdates: []fleet.NodeUpdate{{Node: "n1", State: s}}}
		f.propose(command.NodeRolloutAdvance{ID: started.ID, Change: c})
	}
	var list apiv1.Page[apiv1.ManagedRelease]
	op.call("GET", "/v1/rulesets", nil).want(200).into(&list)
	if len(list.Items) != 2 || list.Items[0].Version != "1.10.0" || len(list.Items[0].CanaryGroups) != 1 || len(list.Items[1].CanaryGroups) != 0 {
		t.Errorf("%+v", list.Items)
	}

	op.call("POST", "/v1/rulesets/1.10.0/withdraw", nil).want(422)
	op.with("Edgefleet-Reason", "blocks uploads").call("POST", "/v1/rulesets/1.10.0/withdraw", nil).want(200)
	start("1.10.0").want(404)
	var g fleet.Group
	op.call("GET", "/v1/groups/default", nil).want(200).into(&g)
	if g.Ruleset == nil || g.Ruleset.Canary != nil || g.Ruleset.RollbackReason == "" {
		t.Errorf("%+v", g.Ruleset)
	}
}
