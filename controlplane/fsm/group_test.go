package fsm_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func addTenant(id fleet.TenantID, form fleet.Form, group fleet.GroupName) command.TenantPut {
	return command.TenantPut{Put: create, ID: id, Spec: fleet.TenantSpec{Form: form, Group: group}}
}

func moveTenant(id fleet.TenantID, form fleet.Form, group fleet.GroupName) command.TenantPut {
	return command.TenantPut{ID: id, Spec: fleet.TenantSpec{Form: form, Group: group}}
}

func setForm(form fleet.Form) command.GroupPut {
	return command.GroupPut{Name: "second", Spec: fleet.GroupSpec{Form: form}}
}

// A client-owned group serves only its owner, and a tenant has the form of its group. The group "second" is hybrid.
func TestGroupOwner(t *testing.T) {
	const hybrid, edge = fleet.Hybrid, fleet.SecurityEdge
	type commands = []command.Body
	bank := addTenant("bank", hybrid, "second")
	token := with(joinToken("j9", fleet.JoinNode), func(b *command.JoinTokenPut) { b.Token.Group = "second" })
	node := enroll("j9", "n9", "198.51.100.9")
	ownedByBank := func(t *testing.T, v *state.View) {
		if g, _ := v.Group("second"); g.Owner != "bank" {
			t.Errorf("owner = %q, want bank", g.Owner)
		}
	}
	rejected := func(name string, given commands, when command.Body, want string) testCase {
		return testCase{name: name, given: given, when: when, wantErr: fleet.ErrConflict, errContains: want}
	}
	old := snapshotFile(populated(t).mustApply(t, setForm(edge), addTenant("x", edge, "second")).state)
	runCases(t, []testCase{
		{name: "the first tenant becomes the owner", when: bank, tenant: "bank", then: ownedByBank},
		{name: "the owner is updated", given: commands{bank}, when: moveTenant("bank", hybrid, "second"), tenant: "bank", then: ownedByBank},
		{name: "a group update keeps the owner", given: commands{bank}, when: setForm(hybrid), tenant: "bank", then: ownedByBank},
		{name: "a tenant without hosts moves in", given: commands{tenant("bank")}, when: moveTenant("bank", hybrid, "second"), tenant: "bank", then: ownedByBank},
		{name: "an unused group changes its form", when: setForm(edge)},
		{
			name: "a restore keeps the owner", given: append(commands{bank}, stage("r1", oldFile(), 1)...),
			when: restoreOf(t, oldFile(), 1), then: ownedByBank,
		},
		rejected("a second tenant is created", commands{bank}, addTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("a second tenant moves in", commands{bank, tenant("x")}, moveTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("another tenant follows a deleted owner", commands{bank, command.TenantDelete{ID: "bank"}}, addTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("another tenant follows an owner that moved", commands{bank, moveTenant("bank", edge, "default")}, addTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("a vendor's tenant in a client's group", nil, addTenant("x", edge, "second"), "has the form hybrid"),
		rejected("an on-premise tenant in a hybrid group", nil, addTenant("x", fleet.OnPremise, "second"), "has the form hybrid"),
		rejected("a hybrid tenant in the vendor's group", nil, addTenant("x", hybrid, "default"), "has the form security_edge"),
		rejected("a tenant changes only its form", nil, moveTenant("acme", hybrid, "default"), "has the form security_edge"),
		rejected("a tenant with hosts moves", nil, moveTenant("acme", hybrid, "second"), "has hosts"),
		rejected("a group with tenants changes its form", commands{setForm(edge), addTenant("x", edge, "second")}, setForm(hybrid), "cannot change"),
		rejected("a group with an owner changes its form", commands{bank, command.TenantDelete{ID: "bank"}}, setForm(edge), "cannot change"),
		rejected("a group with a node changes its form", commands{token, node}, setForm(edge), "cannot change"),
		rejected("a group with a join token changes its form", commands{token}, setForm(edge), "cannot change"),
		rejected("a client's node moves to the vendor's group", commands{token, node},
			command.NodePut{ID: "n9", Spec: fleet.NodeSpec{Group: "default", Region: "eu", Addresses: node.Spec.Addresses}}, "cannot leave"),
		rejected("a restore brings back a tenant of a group that is a client's now", append(commands{bank}, stage("r1", old, 1)...), restoreOf(t, old, 1), "places tenant x"),
	})
}
