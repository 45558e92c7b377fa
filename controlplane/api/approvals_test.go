package api_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// openWithApproval returns a fixture with two administrators and two-person approval enabled.
func openWithApproval(t *testing.T) (f *fixture, alice, bob string) {
	t.Helper()
	f = open(t, 2)
	alice, bob = f.userToken("alice", "", "administrator"), f.userToken("bob", "", "administrator")
	f.op().call("PATCH", "/v1/access", map[string]any{"two_person_approval": true}).want(200)
	return f, alice, bob
}

func (f *fixture) wantPending(a response) fleet.Approval {
	f.t.Helper()
	var ap fleet.Approval
	a.want(202).into(&ap)
	if ap.State != fleet.ApprovalPending || ap.ID == "" {
		f.t.Errorf("got approval %+v, want pending", ap)
	}
	return ap
}

func TestApproval_Operations(t *testing.T) {
	raw, _ := spec(t)
	want := []string{
		"access-update", "cluster-member-remove", "kek-rotate", "operator-role-create", "operator-user-create",
		"operator-user-enable", "operator-user-update", "rollout-action", "rollout-policy-update", "rollout-start",
		"snapshot-restore",
	}
	var got []string
	_, d := spec(t)
	for _, methods := range d.Paths {
		for _, o := range methods {
			if o.NeedsApproval {
				got = append(got, o.ID)
				if _, ok := o.Responses["202"]; !ok {
					t.Errorf("%s does not document a 202 response", o.ID)
				}
			}
		}
	}
	slices.Sort(got)
	if diff := cmp.Diff(want, got); diff != "" || len(raw) == 0 {
		t.Error(diff)
	}
}

func TestApproval_RequiresSecondUser(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	f.propose(command.MemberPut{Member: fleet.Member{ID: "m9", API: "192.0.2.9:1"}})
	before := len(f.audit())
	ap := f.wantPending(f.at(1, alice).with("Edgefleet-Reason", "it burnt").call("DELETE", "/v1/cluster/members/m9", nil))
	if _, exists := f.members[0].state.Read().Member("m9"); !exists {
		t.Fatal("the request executed without approval")
	}
	path := "/v1/approvals/" + string(ap.ID)
	var second apiv1.TokenCreated
	f.at(0, alice).call("POST", "/v1/tokens", apiv1.TokenCreate{User: "alice"}).want(201).into(&second)
	var bobs apiv1.TokenCreated // known to alice, who created it
	f.at(0, alice).call("POST", "/v1/tokens", apiv1.TokenCreate{User: "bob"}).want(201).into(&bobs)
	var rotated apiv1.TokenCreated
	f.at(0, bobs.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{}).want(201).into(&rotated)
	analyst := f.userToken("analyst1", "", "analyst")
	for name, token := range map[string]string{
		"herself": alice, "herself with another token": second.Secret, "a token she created for another user": rotated.Secret,
		"a service token": f.operator, "a user without the permission": analyst,
	} {
		if got := f.at(0, token).call("POST", path+"/approve", nil); got.status != 403 {
			t.Errorf("approved by %s: %d %s", name, got.status, got.body)
		}
	}
	var done fleet.Approval
	f.at(1, bob).call("POST", path+"/approve", nil).want(200).into(&done)
	if _, exists := f.members[0].state.Read().Member("m9"); exists || done.State != fleet.ApprovalExecuted ||
		done.Approver != "bob" {
		t.Errorf("got %+v, want executed", done)
	}
	f.at(0, bob).call("POST", path+"/approve", nil).want(409)
	f.at(0, bob).call("POST", path+"/deny", nil).want(409)
	var removed []fleet.AuditEntry
	for _, e := range f.audit()[before:] {
		if e.Operation == "member_retire" {
			removed = append(removed, e)
		}
	}
	if len(removed) != 1 || removed[0].User != "alice" || removed[0].ApprovedBy != "bob" || removed[0].Reason != "it burnt" {
		t.Errorf("got audit entries %+v", removed)
	}
}

func TestApproval_Predicates(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	a := f.at(0, alice)
	f.wantPending(a.call("PATCH", "/v1/access", map[string]any{"two_person_approval": false}))
	f.wantPending(a.call("POST", "/v1/users", apiv1.UserCreate{ID: "eve", Roles: []fleet.RoleName{"administrator"}}))
	f.wantPending(a.call("POST", "/v1/roles",
		apiv1.RoleCreate{Name: "r", Permissions: []fleet.Permission{fleet.PermApprovalsDecide}}))
	rollout := apiv1.RolloutStart{
		RolloutRequest: apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0", Emergency: true},
	}
	f.wantPending(a.call("POST", "/v1/rollouts", rollout))
	rollout.Emergency = false
	a.call("POST", "/v1/rollouts", rollout).want(404) // not held, so the handler ran and found no release
	a.call("POST", "/v1/users", apiv1.UserCreate{ID: "carl", Roles: []fleet.RoleName{"analyst"}}).want(201)
	promote := f.wantPending(a.call("PATCH", "/v1/users/carl", apiv1.UserUpdate{Roles: &[]fleet.RoleName{"administrator"}}))
	a.call("PATCH", "/v1/users/carl", map[string]any{"name": "Carl"}).want(200)
	a.call("POST", "/v1/users", `{"id":"x"`).want(400) // invalid requests are rejected, not held
	// Disabling a user is immediate, but enabling needs approval.
	a.call("POST", "/v1/users/bob/disable", nil).want(200)
	f.at(0, bob).call("GET", "/v1/whoami", nil).want(401)
	f.wantPending(a.call("POST", "/v1/users/bob/enable", nil))
	a.call("POST", "/v1/approvals/"+string(promote.ID)+"/deny", nil).want(200) // withdraws her own request
	// Only personal tokens can request approval.
	f.op().call("PATCH", "/v1/access", map[string]any{"two_person_approval": false}).want(403)
	var known apiv1.TokenCreated
	f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{User: "alice"}).want(201).into(&known)
	f.at(0, known.Secret).call("PATCH", "/v1/access", map[string]any{"two_person_approval": false}).want(403)
	var p apiv1.Page[fleet.Approval]
	a.call("GET", "/v1/approvals", nil).want(200).into(&p)
	if len(p.Items) != 6 {
		t.Errorf("got %d approvals, want 6", len(p.Items))
	}
}

func TestApproval_Rollouts(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	a := f.at(0, alice)
	policy := fleet.DefaultRolloutPolicy()
	path := "/v1/groups/" + string(fleet.DefaultGroup) + "/updates"
	a.call("POST", path, policy).want(200)
	policy.MinRequests = 0
	f.wantPending(a.call("POST", path, policy))
	policy = fleet.DefaultRolloutPolicy()
	policy.Waves = []fleet.WaveSpec{{Percent: 100}}
	f.wantPending(a.call("POST", path, policy))

	var online apiv1.ReleaseKey
	f.op().call("POST", "/v1/release-keys", nil).want(201).into(&online)
	f.op().call("POST", "/v1/releases", repository(t, online, "1.0.0")).want(200)
	for i, id := range []fleet.NodeID{"n1", "n2", "n3"} {
		f.supervisedNode(id, byte(i+1))
	}
	var r fleet.NodeRollout
	a.call("POST", "/v1/rollouts", apiv1.RolloutStart{
		RolloutRequest: apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0"},
	}).want(201).into(&r)
	f.activate(r.ID)
	actions := "/v1/rollouts/" + string(r.ID) + "/actions"
	a.call("POST", actions, apiv1.RolloutAction{Action: "promote"}).want(200)
	a.call("POST", actions, apiv1.RolloutAction{Action: "pause"}).want(200)
	a.call("POST", actions, apiv1.RolloutAction{Action: "resume"}).want(200)
	f.wantPending(a.call("POST", actions, apiv1.RolloutAction{Action: "promote", Waves: 2}))
	ap := f.wantPending(a.call("POST", actions, apiv1.RolloutAction{Action: "promote", Waves: fleet.MaxWaves}))
	if r, _ = f.members[0].state.Read().NodeRollout(r.ID); r.Promoted != 1 {
		t.Errorf("got %d promoted waves without approval, want 1", r.Promoted)
	}
	f.at(0, bob).call("POST", "/v1/approvals/"+string(ap.ID)+"/approve", nil).want(200)
	if r, _ = f.members[0].state.Read().NodeRollout(r.ID); r.Promoted != fleet.MaxWaves {
		t.Errorf("got %d promoted waves after approval, want all", r.Promoted)
	}
}

func TestApproval_RecordsFailure(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	ap := f.wantPending(f.at(0, alice).call("DELETE", "/v1/cluster/members/m9", nil))
	var done fleet.Approval
	f.at(0, bob).call("POST", "/v1/approvals/"+string(ap.ID)+"/approve", nil).want(200).into(&done)
	if done.State != fleet.ApprovalFailed || !strings.Contains(done.Detail, "member m9 does not exist") {
		t.Errorf("got %+v", done)
	}
	// The request fails if the requester is no longer authorized.
	for _, gone := range []func(){
		func() {
			f.at(0, bob).call("PATCH", "/v1/users/alice", apiv1.UserUpdate{Roles: &[]fleet.RoleName{"analyst"}}).want(200)
		},
		func() { f.at(0, bob).call("POST", "/v1/users/alice/disable", nil).want(200) },
	} {
		f.propose(command.MemberPut{Member: fleet.Member{ID: "m9", API: "192.0.2.9:1"}})
		f.propose(command.UserPut{ID: "alice", Spec: fleet.UserSpec{Roles: []fleet.RoleName{"administrator"}}})
		ap := f.wantPending(f.at(0, alice).call("DELETE", "/v1/cluster/members/m9", nil))
		gone()
		f.at(0, bob).call("POST", "/v1/approvals/"+string(ap.ID)+"/approve", nil).want(200).into(&done)
		if _, exists := f.members[0].state.Read().Member("m9"); !exists || done.State != fleet.ApprovalFailed {
			t.Errorf("got %+v", done)
		}
	}
	f.op().call("POST", "/v1/approvals/ap-x/approve", nil).want(404)
	f.op().call("GET", "/v1/approvals/ap-x", nil).want(404)
}

func TestApproval_Restore(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(201)
	file, _ := f.op().save()
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "late"}).want(201)
	if status, body := f.op().restore(bytes.NewReader(file), digestOf(file), f.statement(2)); status != 403 {
		t.Fatalf("a service token: %d %s", status, body)
	}
	submit := func() fleet.Approval {
		t.Helper()
		var ap fleet.Approval
		status, body := f.at(1, alice).restore(bytes.NewReader(file), digestOf(file), f.statement(2))
		if err := json.Unmarshal(body, &ap); status != 202 || err != nil || ap.State != fleet.ApprovalPending {
			t.Fatalf("%d %s", status, body)
		}
		return ap
	}
	ap := submit()
	if sum := sha256.Sum256(file); !strings.Contains(ap.Body, hex.EncodeToString(sum[:])) {
		t.Errorf("approval body lacks the digest: %s", ap.Body)
	}
	if again := submit(); again.ID != ap.ID {
		t.Error("a repeated request created a second approval")
	}
	var done fleet.Approval
	f.at(0, bob).call("POST", "/v1/approvals/"+string(ap.ID)+"/approve", nil).want(200).into(&done)
	if done.State != fleet.ApprovalApproved {
		t.Fatalf("%+v", done)
	}
	f.op().call("GET", "/v1/tenants/late", nil).want(200) // the restore needs a second upload
	other, _ := f.op().save()
	if status, body := f.at(0, alice).restore(bytes.NewReader(other), digestOf(other), f.statement(2)); status != 202 {
		t.Errorf("other bytes: %d %s", status, body)
	}
	if status, body := f.at(0, bob).restore(bytes.NewReader(file), digestOf(file), f.statement(2)); status != 202 {
		t.Errorf("another user: %d %s", status, body)
	}
	before := len(f.audit())
	if status, body := f.at(1, alice).restore(bytes.NewReader(file), digestOf(file), f.statement(2)); status != 201 {
		t.Fatalf("%d %s", status, body)
	}
	f.op().call("GET", "/v1/tenants/late", nil).want(404)
	f.op().call("GET", "/v1/approvals/"+string(ap.ID), nil).want(200).into(&done)
	if done.State != fleet.ApprovalExecuted {
		t.Errorf("got %+v, want executed", done)
	}
	last := f.audit()[before:]
	if len(last) == 0 || last[len(last)-1].User != "alice" || last[len(last)-1].ApprovedBy != "bob" {
		t.Errorf("got audit entries %+v", last)
	}
	// Restoring the same bytes again needs a new approval.
	if status, body := f.at(0, alice).restore(bytes.NewReader(file), digestOf(file), f.statement(3)); status != 202 {
		t.Errorf("again: %d %s", status, body)
	}
}

func TestApproval_RejectsSockPuppets(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	rotate := func(token string) string {
		var own apiv1.TokenCreated
		f.at(0, token).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{}).want(201).into(&own)
		return own.Secret
	}
	// Alice requests a new administrator and Bob approves. The introducer then takes over the first token.
	puppet := func(name string, by string) string {
		t.Helper()
		ap := f.wantPending(f.at(0, alice).call("POST", "/v1/users",
			apiv1.UserCreate{ID: name, Roles: []fleet.RoleName{"administrator"}}))
		f.at(0, bob).call("POST", "/v1/approvals/"+string(ap.ID)+"/approve", nil).want(200)
		var first apiv1.TokenCreated
		f.at(0, by).call("POST", "/v1/tokens", apiv1.TokenCreate{User: name}).want(201).into(&first)
		return rotate(first.Secret)
	}
	eve := puppet("eve", alice)
	mallory := puppet("mallory", eve)
	carol := puppet("carol", alice)
	dave := puppet("dave", bob)
	n := 0
	for name, test := range map[string]struct {
		requester, approver string
		status              int
	}{
		"approver introduced by requester": {alice, eve, 403},
		"requester introduced by approver": {eve, alice, 403},
		"transitive introduction":          {alice, mallory, 403},
		"same introducer":                  {mallory, carol, 403},
		"different introducers":            {eve, dave, 200},
		"both predate two-person approval": {alice, bob, 200},
	} {
		n++
		id := fleet.MemberID(fmt.Sprint("x", n))
		f.propose(command.MemberPut{Member: fleet.Member{ID: id, API: "192.0.2.9:1"}})
		ap := f.wantPending(f.at(0, test.requester).call("DELETE", "/v1/cluster/members/"+string(id), nil))
		if got := f.at(0, test.approver).call("POST", "/v1/approvals/"+string(ap.ID)+"/approve",
			nil); got.status != test.status {
			t.Errorf("%s: got %d %s, want %d", name, got.status, got.body, test.status)
		}
		if _, exists := f.members[0].state.Read().Member(id); exists != (test.status == 403) {
			t.Errorf("%s: member exists: %v", name, exists)
		}
	}
}
