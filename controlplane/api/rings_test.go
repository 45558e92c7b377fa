package api_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// dedicated returns a fixture with two releases, two shared nodes, and two nodes dedicated to the tenant bank.
func dedicated(t *testing.T) (f *fixture, bank testClient) {
	t.Helper()
	f = open(t, 1)
	f.releases("1.0.0", "1.1.0")
	for i, id := range []fleet.NodeID{"n1", "n2", "n3", "n4"} {
		f.supervisedNode(id, byte(i+1))
	}
	return f, f.at(0, f.groupOf("bank", fleet.SecurityEdge, "n3", "n4")).with("If-Match", "*")
}

// wantBlocked checks why a rollout to the bank's nodes is blocked or waiting. An empty want means it is neither.
func (f *fixture) wantBlocked(version string, emergency bool, want string) {
	f.t.Helper()
	var p client.RolloutPlan
	f.op().call("POST", "/v1/rollouts/plan", client.RolloutRequest{Group: "bank", Release: version, Emergency: emergency}).want(200).into(&p)
	if got := strings.Join(p.Blockers, "; ") + p.WaitingFor; !strings.Contains(got, want) || want == "" && got != "" {
		f.t.Errorf("release %s: got blockers %q, want %q", version, got, want)
	}
}

func TestReleasePromote_Rings(t *testing.T) {
	const promote = "/v1/releases/1.0.0/promote"
	f, bank := dedicated(t)
	op := f.op().with("Edgefleet-Reason", "ticket 7")
	policy := fleet.DefaultRolloutPolicy()
	policy.Ring = 1
	op.call("POST", "/v1/groups/bank/updates", policy).want(200)
	f.wantBlocked("1.0.0", false, "group bank is in ring 1, but release 1.0.0 is promoted only to ring 0")
	f.wantBlocked("1.0.0", true, "")
	op.call("POST", promote, `{}`).want(409)

	var r fleet.NodeRollout
	op.call("POST", "/v1/rollouts", client.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"}).want(201).into(&r)
	f.activate(r.ID)
	f.propose(command.NodeRolloutAdvance{ID: r.ID, Change: fleet.RolloutChange{RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutSucceeded}}})
	op.call("POST", "/v1/release-findings", client.ReleaseFindingAdd{Release: "1.0.0", Name: "cve-2027-1", Severity: fleet.FindingCritical}).want(201)
	op.call("POST", promote, `{}`).want(409)
	bank.call("POST", promote, `{}`).want(403)
	op.call("POST", promote, client.ReleasePromote{IgnoreFindings: true}).want(200)
	if last := f.audit()[len(f.audit())-1]; !strings.Contains(string(last.After), `"ignored_findings":["cve-2027-1"]`) {
		t.Errorf("got audit entry %s", last.After)
	}
	f.wantBlocked("1.0.0", false, "")

	// The higher ring applies. Promotion can pass an empty ring but not the bank's.
	bank.call("PUT", "/v1/tenants/bank/update-policy", fleet.UpdatePolicy{Ring: 2}).want(200)
	f.wantBlocked("1.0.0", false, "is in ring 2")
	op.call("POST", promote, client.ReleasePromote{IgnoreFindings: true}).want(200)
	op.call("POST", promote, client.ReleasePromote{IgnoreFindings: true}).want(409)

	op.call("POST", "/v1/freezes", client.FreezeCreate{Only: "1.0.0", Expires: time.Now().Add(time.Hour)}).want(201)
	f.wantBlocked("1.0.0", true, "ticket 7")
	f.wantBlocked("1.1.0", true, "")
}

func TestTenantUpdatePolicy(t *testing.T) {
	const policyPath = "/v1/tenants/bank/update-policy"
	f, bank := dedicated(t)
	later := time.Now().UTC().AddDate(0, 0, 3)
	bank.call("PUT", policyPath, fleet.UpdatePolicy{Windows: []fleet.Window{{Owner: fleet.Client, Days: []time.Weekday{later.Weekday()}, To: 60}}}).want(200)
	f.wantBlocked("1.1.0", false, "outside of the client's windows")
	f.wantBlocked("1.1.0", true, "")
	bank.call("PUT", policyPath, fleet.UpdatePolicy{HoldUntil: later, Pin: "1.0.0"}).want(200)
	f.wantBlocked("1.1.0", true, "freeze pin of the client")
	f.wantBlocked("1.0.0", false, "")
	for _, bad := range []fleet.UpdatePolicy{
		{Pin: "1.0.0"},
		{Ring: fleet.LastRing + 1},
		{HoldUntil: later.AddDate(2, 0, 0)},
		{Windows: []fleet.Window{{Owner: fleet.Vendor, To: 60}}},
		{Windows: []fleet.Window{{Owner: fleet.Client, To: 60, Days: []time.Weekday{7}}}},
	} {
		bank.call("PUT", policyPath, bad).want(422)
	}
	f.at(0, f.tenant("other", fleet.SecurityEdge)).call("PUT", policyPath, `{}`).want(404)

	f.op().call("POST", "/v1/tenants", client.TenantCreate{ID: "guest", Group: "bank"}).want(201)
	f.wantBlocked("1.1.0", false, "")
	bank.call("PUT", policyPath, fleet.UpdatePolicy{HoldUntil: later}).want(409)
}
