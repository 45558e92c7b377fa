package api_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// setMemberKEKs overrides the key-encryption keys that members report.
func (f *fixture) setMemberKEKs(has func(fleet.MemberID) ([]string, error)) { f.memberKEKs.Store(&has) }

func TestKEKRotate_RequiresKeyOnAllMembers(t *testing.T) {
	f := open(t, 3)
	old, newest := f.kek.Names()[0], f.kek.Names()[1]
	f.setMemberKEKs(func(id fleet.MemberID) ([]string, error) {
		switch id {
		case "m2":
			return []string{old}, nil
		case "m3":
			return nil, errors.New("m3 is unreachable")
		}
		return f.kek.Names(), nil
	})
	before := f.entries()
	if p := f.op().call("POST", "/v1/cluster/kek/rotate", nil).want(409); !strings.Contains(p.Detail,
		newest+" is not on every member: m2 could no longer decrypt") {
		t.Error(p.Detail)
	}
	f.setMemberKEKs(func(id fleet.MemberID) ([]string, error) {
		if id == "m3" {
			return nil, errors.New("m3 is unreachable")
		}
		return f.kek.Names(), nil
	})
	if p := f.op().call("POST", "/v1/cluster/kek/rotate", nil).want(409); !strings.Contains(p.Detail, "m3") ||
		!strings.Contains(p.Detail, "unreachable") {
		t.Error(p.Detail)
	}
	if f.entries() != before {
		t.Error("a rejected rotation was logged")
	}
	var s apiv1.KEKStatus
	f.op().call("GET", "/v1/cluster/kek", nil).want(200).into(&s)
	want := apiv1.KEKStatus{ActiveKey: old, Needed: []string{}, Members: []apiv1.KEKMember{
		{Member: "m1", Keys: []string{old, newest}},
		{Member: "m2", Keys: []string{old, newest}},
		{Member: "m3", Unreachable: true, Detail: "m3 is unreachable"},
	}}
	if diff := cmp.Diff(want, s); diff != "" {
		t.Error(diff)
	}

	// A member without any key does not block the rotation.
	f.setMemberKEKs(func(id fleet.MemberID) ([]string, error) {
		if id == "m3" {
			return nil, nil
		}
		return f.kek.Names(), nil
	})
	f.at(1, f.operator).with("Edgefleet-Reason", "yearly").call("POST", "/v1/cluster/kek/rotate", nil).want(200).into(&s)
	if s.ActiveKey != newest || s.Waiting != 0 || !strings.Contains(s.Members[2].Detail, "has no key-encryption key") {
		t.Errorf("%+v", s)
	}
	c, _ := f.members[1].state.Read().Cluster()
	for name, sealed := range c.Secrets {
		if sealed.Key != newest {
			t.Errorf("%s is encrypted with %s", name, sealed.Key)
		}
	}
	opened, err := keys.Open(c, f.kek)
	must(t, err)
	if diff := cmp.Diff(f.keys.NodeCA.CertPEM(), opened.NodeCA.CertPEM()); diff != "" {
		t.Error(diff)
	}
	last := f.audit()[len(f.audit())-1]
	if last.Operation != "kek_rotate" || !strings.Contains(string(last.After), newest) ||
		strings.Contains(string(last.After), "ciphertext") {
		t.Errorf("%+v", last)
	}
	if p := f.op().call("POST", "/v1/cluster/kek/rotate", nil).want(409); !strings.Contains(p.Detail,
		"controlplane kek add") {
		t.Error(p.Detail)
	}
}

// order creates a certificate order whose key is encrypted with the active KEK.
func (f *fixture) order() {
	f.t.Helper()
	f.tenant("acme", fleet.SecurityEdge)
	f.propose(command.HostPut{
		Put: command.Put{Create: true}, Name: "www.acme.example", Tenant: "acme", Label: "l1",
		Spec: fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}},
	})
	sealed, err := f.kek.Seal([]byte("key"), keyring.CertKeyAAD("acme", "www.acme.example", "spki", 1))
	must(f.t, err)
	f.propose(command.OrderPut{Put: command.Put{Create: true}, Order: fleet.OrderRecord{
		Order: fleet.Order{ID: "o1", Host: "www.acme.example", Tenant: "acme", Generation: 1, State: fleet.OrderQueued},
		Key:   sealed, SPKI: "spki",
	}})
}

func TestKEKStatus_Pending(t *testing.T) {
	f := open(t, 2)
	old, newest := f.kek.Names()[0], f.kek.Names()[1]
	f.order()
	f.op().call("POST", "/v1/cluster/kek/rotate", nil).want(200)
	f.setMemberKEKs(func(id fleet.MemberID) ([]string, error) {
		if id == "m2" {
			return []string{newest}, nil
		}
		return f.kek.Names(), nil
	})
	var s apiv1.KEKStatus
	f.op().call("GET", "/v1/cluster/kek", nil).want(200).into(&s)
	if s.ActiveKey != newest || s.Waiting != 1 || !slices.Equal(s.Needed, []string{old}) || s.Members[0].Detail != "" ||
		!strings.Contains(s.Members[1].Detail, "lacks "+old) {
		t.Errorf("%+v", s)
	}
	if next, err := f.kek.Seal(nil, nil); err != nil || next.Key != newest {
		t.Errorf("encrypted with %q, %v", next.Key, err)
	}
}

func TestKEKRotate_Approval(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	old, newest := f.kek.Names()[0], f.kek.Names()[1]
	first := f.wantPending(f.at(1, alice).call("POST", "/v1/cluster/kek/rotate", nil))
	f.setMemberKEKs(func(fleet.MemberID) ([]string, error) { return []string{old}, nil })
	var ap fleet.Approval
	f.at(0, bob).call("POST", "/v1/approvals/"+string(first.ID)+"/approve", nil).want(200).into(&ap)
	if ap.State != fleet.ApprovalFailed || !strings.Contains(ap.Detail, "is not on every member") {
		t.Errorf("%+v", ap)
	}
	f.setMemberKEKs(func(fleet.MemberID) ([]string, error) { return f.kek.Names(), nil })
	second := f.wantPending(f.at(1, alice).call("POST", "/v1/cluster/kek/rotate", nil))
	if c, _ := f.members[0].state.Read().Cluster(); c.KEK() != old {
		t.Errorf("rotated without approval: %s is active", c.KEK())
	}
	f.at(0, bob).call("POST", "/v1/approvals/"+string(second.ID)+"/approve", nil).want(200).into(&ap)
	if c, _ := f.members[0].state.Read().Cluster(); c.KEK() != newest || ap.State != fleet.ApprovalExecuted {
		t.Errorf("%s is active, %+v", c.KEK(), ap)
	}
}

func TestRestore_RequiresOldKEK(t *testing.T) {
	f := open(t, 2)
	old, newest := f.kek.Names()[0], f.kek.Names()[1]
	f.order()
	snap := f.op().call("GET", "/v1/cluster/snapshot", nil).want(200).body
	f.op().call("POST", "/v1/cluster/kek/rotate", nil).want(200)
	f.setMemberKEKs(func(id fleet.MemberID) ([]string, error) {
		if id == "m2" {
			return []string{newest}, nil
		}
		return f.kek.Names(), nil
	})
	restore := func(status int) response {
		return f.op().with("Content-Digest", digestOf(snap)).with("Edgefleet-Statement", f.statement(2)).call("POST",
			"/v1/cluster/restores", string(snap)).want(status)
	}
	if p := restore(409); !strings.Contains(p.Detail, old) ||
		!strings.Contains(p.Detail, "member m2 does not have: add it to kek_file") {
		t.Error(p.Detail)
	}
	f.setMemberKEKs(func(fleet.MemberID) ([]string, error) { return f.kek.Names(), nil })
	restore(201)
	var s apiv1.KEKStatus
	f.op().call("GET", "/v1/cluster/kek", nil).want(200).into(&s)
	if s.ActiveKey != newest || s.Waiting != 1 || !slices.Equal(s.Needed, []string{old}) {
		t.Errorf("%+v", s)
	}
}

func TestKEKRotate_Authorization(t *testing.T) {
	f := open(t, 1)
	tenant := f.tenant("acme", fleet.SecurityEdge)
	for token, status := range map[string]int{tenant: 403, "": 401} {
		f.at(0, token).call("GET", "/v1/cluster/kek", nil).want(status)
		f.at(0, token).call("POST", "/v1/cluster/kek/rotate", nil).want(status)
	}
}
