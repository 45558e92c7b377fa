package api_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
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
		{
			"create with the same form", "POST", "/v1/tenants", `{"id":"x","group":"hy","form":"hybrid"}`,
			"belongs to tenant hy",
		},
		{
			"create a hybrid tenant in the default group", "POST", "/v1/tenants", `{"id":"x","form":"hybrid"}`,
			"fleetctl group add NAME --form hybrid",
		},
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
	var nodes apiv1.Page[apiv1.NodeView]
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
	var h apiv1.HostView
	f.at(0, f.tenant("other", "")).call("POST", "/v1/tenants/other/hosts", in).want(201).into(&h)
	if got := f.members[0].state.Read().EdgeAddresses(h.Host); len(got) != 0 {
		t.Errorf("edge addresses = %v, want none", got)
	}
}

func TestGroupRekey(t *testing.T) {
	f := open(t, 2)
	f.order()
	certificate := func(order fleet.OrderID, generation uint64) command.CertificateCommit {
		return command.CertificateCommit{Order: order, Certificate: fleet.CertificateRecord{Certificate: fleet.Certificate{
			Host: "www.acme.example", Tenant: "acme", Generation: generation, SPKI: "spki", Chain: "chain",
			NotBefore: time.Now(), NotAfter: time.Now().Add(24 * time.Hour),
		}}}
	}
	f.propose(certificate("o1", 1))
	shown, err := f.kek.Seal([]byte("key"), nil)
	must(t, err)
	f.propose(command.OriginCertPut{Certificate: fleet.OriginCertRecord{OriginCert: fleet.OriginCert{
		Host: "www.acme.example", Tenant: "acme", Origin: "https://203.0.113.1", Generation: 1, Chain: "chain",
		SPKI: "spki", NotAfter: time.Now().Add(24 * time.Hour),
	}, Key: shown}})
	var k apiv1.GroupKeys
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Number != 1 || k.Cause != fleet.EpochFirst || k.Waiting != 0 || len(k.Origins) != 0 ||
		!k.Next.Equal(k.Since.Add(fleet.EpochLifetime)) {
		t.Errorf("%+v", k)
	}

	// Rekey through a follower.
	f.at(1, f.operator).with("Edgefleet-Reason", "n7 was stolen").call("POST", "/v1/groups/default/rekey",
		apiv1.GroupRekey{}).want(200)
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Number != 2 || k.Cause != fleet.EpochRekey || k.Waiting != 1 || k.RekeyedAt.IsZero() {
		t.Errorf("%+v", k)
	}
	if d := cmp.Diff([]apiv1.OriginKey{{Tenant: "acme", Host: "www.acme.example", Origin: "https://203.0.113.1"}},
		k.Origins); d != "" {
		t.Errorf("exposed origin certificates (-want +got):\n%s", d)
	}
	last := f.audit()[len(f.audit())-1]
	if last.Operation != "group_rekey" || last.Object != "group/default/keys" || last.Reason != "n7 was stolen" {
		t.Errorf("%+v", last)
	}
	f.op().call("POST", "/v1/groups/default/rekey", apiv1.GroupRekey{EpochOnly: true}).want(200)
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Number != 3 || k.Waiting != 1 {
		t.Errorf("%+v", k)
	}

	// The renewed certificate is no longer pending.
	sealed, err := f.kek.Seal([]byte("next"), nil)
	must(t, err)
	f.propose(command.OrderPut{Put: command.Put{Create: true}, Order: fleet.OrderRecord{
		Order: fleet.Order{ID: "o2", Host: "www.acme.example", Tenant: "acme", Generation: 2, State: fleet.OrderQueued},
		Key:   sealed, SPKI: "spki",
	}})
	f.propose(certificate("o2", 2))
	f.op().call("GET", "/v1/groups/default/keys", nil).want(200).into(&k)
	if k.Waiting != 0 {
		t.Errorf("%+v", k)
	}
}

func TestGroupRekey_Authorization(t *testing.T) {
	f := open(t, 1)
	tenant := f.tenant("acme", fleet.SecurityEdge)
	before := f.entries()
	f.at(0, tenant).call("POST", "/v1/groups/default/rekey", apiv1.GroupRekey{}).want(403)
	f.at(0, tenant).call("GET", "/v1/groups/default/keys", nil).want(403)
	f.op().call("POST", "/v1/groups/nowhere/rekey", apiv1.GroupRekey{}).want(404)
	f.op().call("GET", "/v1/groups/nowhere/keys", nil).want(404)
	if f.entries() != before {
		t.Error("a rejected request was logged")
	}
}

func TestNodeList_OverduePatches(t *testing.T) {
	f := open(t, 1)
	for i, id := range []fleet.NodeID{"n1", "n2", "n3"} {
		f.node(id, byte(i+1))
		days := []int{40, 40, 1}[i]
		system := fleet.NodeSystem{
			OS: "debian 12", Counted: true,
			Security: fleet.PendingUpdates{Count: 2, Since: time.Now().UTC().AddDate(0, 0, -days)},
		}
		f.propose(command.NodesReport{
			Reports: []command.NodeReport{
				{
					ID: id, Observed: fleet.NodeObserved{
						State: fleet.NodeUp, Supervisor: &fleet.SupervisorReport{System: system},
					},
				},
			},
		})
	}
	client1 := f.groupOf("hybrid", fleet.Hybrid, "n2", "n3")
	for token, want := range map[string]map[fleet.NodeID]fleet.Party{
		f.op().token: {"n1": fleet.Vendor, "n2": fleet.Client}, client1: {"n2": fleet.Client},
	} {
		var late apiv1.Page[apiv1.NodeView]
		f.at(0, token).call("GET", "/v1/nodes?overdue=true", nil).want(200).into(&late)
		got := map[fleet.NodeID]fleet.Party{}
		for _, n := range late.Items {
			got[n.ID] = n.Patching.Owner
		}
		if len(got) != len(want) || got["n1"] != want["n1"] || got["n2"] != want["n2"] {
			t.Errorf("got overdue nodes %v, want %v", got, want)
		}
	}
	var shown apiv1.NodeView
	f.at(0, client1).call("GET", "/v1/nodes/n3", nil).want(200).into(&shown)
	if shown.Patching == nil || len(shown.Patching.Overdue) > 0 || shown.Patching.RequiredAction == "" {
		t.Errorf("got %+v, want pending updates that are not overdue", shown.Patching)
	}
}
