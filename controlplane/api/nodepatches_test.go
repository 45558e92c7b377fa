package api_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestNodeList_OverduePatches(t *testing.T) {
	f := open(t, 1)
	for i, id := range []fleet.NodeID{"n1", "n2", "n3"} {
		f.node(id, byte(i+1))
		days := []int{40, 40, 1}[i]
		system := fleet.NodeSystem{OS: "debian 12", Counted: true, Security: fleet.PendingUpdates{Count: 2, Since: time.Now().UTC().AddDate(0, 0, -days)}}
		f.propose(command.NodesReport{Reports: []command.NodeReport{{ID: id, Observed: fleet.NodeObserved{State: fleet.NodeUp, Supervisor: &fleet.SupervisorReport{System: system}}}}})
	}
	client1 := f.groupOf("hybrid", fleet.Hybrid, "n2", "n3")
	for token, want := range map[string]map[fleet.NodeID]fleet.Party{f.op().token: {"n1": fleet.Vendor, "n2": fleet.Client}, client1: {"n2": fleet.Client}} {
		var late client.Page[client.NodeView]
		f.at(0, token).call("GET", "/v1/nodes?overdue=true", nil).want(200).into(&late)
		got := map[fleet.NodeID]fleet.Party{}
		for _, n := range late.Items {
			got[n.ID] = n.Patching.Owner
		}
		if len(got) != len(want) || got["n1"] != want["n1"] || got["n2"] != want["n2"] {
			t.Errorf("got overdue nodes %v, want %v", got, want)
		}
	}
	var shown client.NodeView
	f.at(0, client1).call("GET", "/v1/nodes/n3", nil).want(200).into(&shown)
	if shown.Patching == nil || len(shown.Patching.Overdue) > 0 || shown.Patching.RequiredAction == "" {
		t.Errorf("got %+v, want pending updates that are not overdue", shown.Patching)
	}
}
