package api_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestIncidents_TenantVisibility(t *testing.T) {
	f := open(t, 1)
	red, blue, green := f.at(0, f.tenant("red", "")), f.at(0, f.tenant("blue", "")), f.at(0, f.tenant("green", ""))
	f.node("n1", 1)
	op := f.op().with("Edgefleet-Reason", "ticket 9")
	spec := fleet.IncidentSpec{
		Title: "the shop is slow", Severity: fleet.FindingHigh, Group: fleet.DefaultGroup, Nodes: []fleet.NodeID{"n1"},
		Tenants: []fleet.TenantID{"red"},
	}
	var i fleet.Incident
	op.call("POST", "/v1/incidents", spec).want(201).into(&i)
	path := "/v1/incidents/" + i.ID
	blue.call("GET", path, nil).want(404)
	op.call("POST", path+"/state", apiv1.IncidentAdvance{
		State: fleet.IncidentAcknowledged, Tenants: []fleet.TenantID{"blue"},
	}).want(200)
	for name, caller := range map[string]testClient{"red": red, "blue": blue} {
		a := caller.call("GET", path, nil).want(200)
		if body := string(a.body); !strings.Contains(body, name) || !strings.Contains(body, "ticket 9") ||
			strings.Contains(body, map[string]string{"red": "blue", "blue": "red"}[name]) ||
			strings.Contains(body, "n1") || strings.Contains(body, `"actor"`) {
			t.Errorf("%s sees %s", name, body)
		}
		caller.call("POST", path+"/state", apiv1.IncidentAdvance{State: fleet.IncidentResolved}).want(403)
		caller.call("POST", "/v1/incidents", spec).want(403)
	}
	green.call("GET", path, nil).want(404)
	op.call("POST", "/v1/incidents", fleet.IncidentSpec{Title: "another", Severity: fleet.FindingLow}).want(201)
	op.call("POST", path+"/state", apiv1.IncidentAdvance{State: fleet.IncidentResolved}).want(200)
	for _, test := range []struct {
		caller testClient
		want   []string
	}{{f.op(), []string{"another", "the shop is slow"}}, {red, []string{"the shop is slow"}}, {green, nil}} {
		var p apiv1.Page[fleet.Incident]
		test.caller.call("GET", "/v1/incidents", nil).want(200).into(&p)
		var got []string
		for _, i := range p.Items {
			got = append(got, i.Title)
		}
		if strings.Join(got, ";") != strings.Join(test.want, ";") {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}

func TestIncidents_HoldRollouts(t *testing.T) {
	f := open(t, 1)
	op := f.op()
	var online apiv1.ReleaseKey
	op.call("POST", "/v1/release-keys", nil).want(201).into(&online)
	op.call("POST", "/v1/releases", repository(t, online, "1.0.0")).want(200)
	f.supervisedNode("n1", 1)
	f.supervisedNode("n2", 2)
	waitingFor := func(emergency bool) string {
		var plan apiv1.RolloutPlan
		op.call("POST", "/v1/rollouts/plan",
			apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: "1.0.0", Emergency: emergency}).want(200).into(&plan)
		return plan.WaitingFor
	}
	var i fleet.Incident
	op.call("POST", "/v1/incidents", fleet.IncidentSpec{
		Title: "no route to eu", Severity: fleet.FindingCritical, HoldsRollouts: true,
	}).want(201).into(&i)
	if got := waitingFor(false); !strings.Contains(got, i.ID) || !strings.Contains(got, "no route to eu") {
		t.Errorf("a rollout waits for %q", got)
	}
	if got := waitingFor(true); got != "" {
		t.Errorf("an emergency waits for %q", got)
	}
	op.with("Edgefleet-Reason", "the route is back").call("POST", "/v1/incidents/"+i.ID+"/state",
		apiv1.IncidentAdvance{State: fleet.IncidentResolved}).want(200)
	if got := waitingFor(false); got != "" {
		t.Errorf("after resolution, a rollout still waits for %q", got)
	}
}
