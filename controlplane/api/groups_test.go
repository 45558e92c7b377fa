package api_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// The nodes of a group receive the keys and traffic of its tenants, so a client's group serves only its owner.
func TestGroupOwner_RejectsOtherTenants(t *testing.T) {
	f := open(t, 1)
	f.node("n1", 1)
	owner := f.at(0, f.groupOf("hy", fleet.Hybrid, "n1"))
	f.tenant("other", "")
	op := f.op()
	for _, tt := range []struct{ name, method, path, body, want string }{
		{"create with the default form", "POST", "/v1/tenants", `{"id":"x","group":"hy"}`, "belongs to tenant hy"},
		{"create with the same form", "POST", "/v1/tenants", `{"id":"x","group":"hy","form":"hybrid"}`, "belongs to tenant hy"},
		{"create a hybrid tenant in the default group", "POST", "/v1/tenants", `{"id":"x","form":"hybrid"}`, "fleetctl group add NAME --form hybrid"},
		{"move into the group", "PATCH", "/v1/tenants/other", `{"group":"hy","form":"hybrid"}`, "belongs to tenant hy"},
		{"change only the form", "PATCH", "/v1/tenants/hy", `{"form":"security_edge"}`, "has the form hybrid"},
		{"give the group to the vendor", "PUT", "/v1/groups/hy", `{"form":"security_edge"}`, "cannot change"},
		{"give the default group to a client", "PUT", "/v1/groups/default", `{"form":"hybrid"}`, "cannot change"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			caller := op
			if tt.method != "POST" {
				caller = op.with("If-Match", "*")
			}
			got := caller.call(tt.method, tt.path, tt.body)
			if got.status != 409 || !strings.Contains(got.Detail, tt.want) {
				t.Errorf("got %d %q, want 409 with %q", got.status, got.Detail, tt.want)
			}
		})
	}
	var nodes client.Page[client.NodeView]
	owner.call("GET", "/v1/nodes", nil).want(200).into(&nodes)
	if len(nodes.Items) != 1 {
		t.Errorf("the owner lists %d nodes, want 1", len(nodes.Items))
	}
	if got := op.call("GET", "/v1/groups/hy", nil).want(200).body; !strings.Contains(string(got), `"owner":"hy"`) {
		t.Errorf("group = %s, want owner hy", got)
	}
}

func TestTenantUpdate_ChangesGroupAndForm(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", "")
	f.op().with("If-None-Match", "*").call("PUT", "/v1/groups/hy", `{"form":"hybrid"}`).want(200)
	var got fleet.Tenant
	f.op().call("PATCH", "/v1/tenants/red", `{"group":"hy","form":"hybrid"}`).want(200).into(&got)
	if got.Spec.Group != "hy" || got.Spec.Form != fleet.Hybrid {
		t.Errorf("got group %s and form %s, want hy and hybrid", got.Spec.Group, got.Spec.Form)
	}
}

// A host's regions select among the nodes of its tenant's group, and never a client's node in the same region.
func TestHostRegions_StayInTheGroup(t *testing.T) {
	f := open(t, 1)
	f.node("n1", 1)
	f.groupOf("hy", fleet.Hybrid, "n1")
	node, _ := f.members[0].state.Read().Node("n1")
	in := claimOf("example.com")
	in.Regions = []fleet.RegionName{node.Spec.Region}
	var h client.HostView
	f.at(0, f.tenant("other", "")).call("POST", "/v1/tenants/other/hosts", in).want(201).into(&h)
	if got := f.members[0].state.Read().EdgeAddresses(h.Host); len(got) != 0 {
		t.Errorf("edge addresses = %v, want none", got)
	}
}
