package api_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// withRules returns r, signed, with a managed rules release added.
func withRules(t *testing.T, r release.Repository, version, content string) release.Repository {
	t.Helper()
	r, err := r.AddRules(version, []byte(content), time.Now().AddDate(1, 0, 0))
	must(t, err)
	r, err = r.Sign(offlineKey)
	must(t, err)
	return r
}

// rulesFile returns managed rules that consist of one rule.
func rulesFile(t *testing.T, rule string) string {
	t.Helper()
	content, err := managed.Content{Files: map[string]string{"REQUEST-900.conf": rule}}.Encode()
	must(t, err)
	return string(content)
}

// upload uploads a release file.
func (f *fixture) upload(content string) {
	f.op().call("POST", "/v1/release-files/"+string(fleet.DigestOf([]byte(content))), content).want(200)
}

// markRulesAvailable records that the members have replicated all managed rules, as the leader would.
func (f *fixture) markRulesAvailable() {
	p, _ := f.members[0].state.Read().NodeReleases()
	p.Rules = slices.Clone(p.Rules)
	for i := range p.Rules {
		p.Rules[i].Available = true
	}
	f.propose(command.NodeReleasesPut{IfRevision: p.Revision, Published: p})
}

func TestRuleset_PublishAndWithdraw(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	var online apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	one, two := rulesFile(t, "SecAction id:1"), rulesFile(t, "SecAction id:2")
	repo := withRules(t, withRules(t, repository(t, online), "1.9.0", one), "1.10.0", two)
	op.call("POST", "/v1/releases", repo).want(404) // the files are not uploaded yet
	for _, content := range []string{one, two, "not rules"} {
		f.upload(content)
	}
	unsigned, err := repo.AddRules("2.0.0", []byte(one), time.Now().AddDate(1, 0, 0))
	must(t, err)
	op.call("POST", "/v1/releases", unsigned).want(403)
	op.call("POST", "/v1/releases", withRules(t, repo, "2.0.0", "not rules")).want(422)
	op.call("POST", "/v1/releases", repo).want(200)
	f.at(0, f.tenant("acme", fleet.SecurityEdge)).call("GET", "/v1/rulesets", nil).want(403)
	if got := op.call("GET", "/v1/release-files/"+string(fleet.DigestOf([]byte(one))),
		nil).want(200); string(got.body) != one {
		t.Errorf("downloaded %q, want %q", got.body, one)
	}

	f.node("n1", 1)
	start := func(version string) response {
		return op.call("POST", "/v1/rollouts",
			apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: version, Ruleset: true})
	}
	start("2.0.0").want(404)
	start(fleet.BuiltIn).want(409)
	if got := start("1.10.0").want(409); !strings.Contains(got.Detail, "have not replicated") {
		t.Errorf("got %q, want the rollout blocked until the file is replicated", got.Detail)
	}
	f.markRulesAvailable()
	var started fleet.NodeRollout
	start("1.10.0").want(201).into(&started)
	f.activate(started.ID)
	for _, s := range []fleet.NodeUpdateState{fleet.NodeUpdateStaged, fleet.NodeUpdateLeased} {
		c := fleet.RolloutChange{
			RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutActive},
			NodeUpdates:     []fleet.NodeUpdate{{Node: "n1", State: s}},
		}
		f.propose(command.NodeRolloutAdvance{ID: started.ID, Change: c})
	}
	var list apiv1.Page[apiv1.ManagedRelease]
	op.call("GET", "/v1/rulesets", nil).want(200).into(&list)
	if len(list.Items) != 2 || list.Items[0].Version != "1.10.0" || len(list.Items[0].CanaryGroups) != 1 ||
		len(list.Items[1].CanaryGroups) != 0 {
		t.Errorf("%+v", list.Items)
	}

	op.call("POST", "/v1/rulesets/1.10.0/withdraw", nil).want(422)
	op.with("Edgefleet-Reason", "blocks uploads").call("POST", "/v1/rulesets/1.10.0/withdraw", nil).want(200)
	start("1.10.0").want(404)
	op.call("POST", "/v1/releases", withRules(t, repo, "1.10.1", two)).want(200)
	start("1.10.1").want(404) // the withdrawal applies to the content
	var g fleet.Group
	op.call("GET", "/v1/groups/default", nil).want(200).into(&g)
	if g.Ruleset == nil || g.Ruleset.Canary != nil || g.Ruleset.RollbackReason == "" {
		t.Errorf("%+v", g.Ruleset)
	}
}
