package api_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// drill starts a drill that targets the given members.
func (f *fixture) drill(kind fleet.DrillKind, target string) fleet.Drill {
	f.t.Helper()
	var d fleet.Drill
	f.op().call("POST", "/v1/drills", apiv1.DrillCreate{
		Kind: kind, Target: target, LoseMajority: kind != fleet.DrillRestore,
	}).want(201).into(&d)
	return d
}

func TestMemberCrash_RequiresDrill(t *testing.T) {
	f := open(t, 3)
	crash := func(i int, id string, d string, check bool) response {
		return f.at(i, f.operator).call("POST", "/v1/cluster/members/"+id+"/crash", apiv1.MemberCrash{Drill: d, Check: check})
	}
	running := f.drill(fleet.DrillRegionLoss, "m1,m2")
	other := f.drill(fleet.DrillLeaderLoss, "m3")
	restore := f.drill(fleet.DrillRestore, "m2")
	var ended fleet.Drill
	done := f.drill(fleet.DrillLeaderLoss, "m2")
	done.State = fleet.DrillPassed
	f.op().with("If-Match", strconv.Quote(strconv.FormatUint(done.Revision, 10))).call("PATCH", "/v1/drills/"+done.ID,
		apiv1.DrillUpdate{Drill: done}).want(200).into(&ended)
	if ended.EndedAt.IsZero() {
		t.Errorf("finished drill has no end time: %+v", ended)
	}
	old := fleet.Drill{ID: "drill-old", Kind: fleet.DrillLeaderLoss, State: fleet.DrillRunning, Target: "m2"}
	f.log.mu.Lock()
	_, err := f.log.raft.Propose(f.t.Context(),
		command.Header{
			Time: time.Now().Add(-11 * time.Minute).UTC(), Actor: fleet.Actor{Name: "test", Party: fleet.Vendor},
		}, command.DrillPut{Put: command.Put{Create: true}, Drill: old})
	f.log.mu.Unlock()
	must(t, err)
	for name, tt := range map[string]struct {
		at     int
		id, d  string
		status int
	}{
		"wrong member":        {0, "m2", running.ID, 409},
		"drills disabled":     {2, "m3", other.ID, 403},
		"member not targeted": {1, "m2", other.ID, 409},
		"finished drill":      {1, "m2", ended.ID, 409},
		"restore drill":       {1, "m2", restore.ID, 409},
		"abandoned drill":     {1, "m2", old.ID, 409},
		"unknown drill":       {1, "m2", "drill-none", 409},
	} {
		if got := crash(tt.at, tt.id, tt.d, false); got.status != tt.status {
			t.Errorf("%s: %d %s", name, got.status, got.body)
		}
	}
	crash(1, "m2", running.ID, true).want(200)
	var tenant apiv1.TokenCreated
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(201)
	f.op().call("POST", "/v1/tenants/acme/tokens", apiv1.TokenCreate{}).want(201).into(&tenant)
	f.at(1, tenant.Secret).call("POST", "/v1/cluster/members/m2/crash", apiv1.MemberCrash{Drill: running.ID}).want(403)
	for i, m := range f.members {
		if n := m.crashes.Load(); n != 0 {
			t.Errorf("m%d was killed %d times", i+1, n)
		}
	}
	// A lagging member waits for the drill to replicate.
	f.lag(1, true)
	late := f.drill(fleet.DrillRegionLoss, "m2")
	responses := make(chan response, 1)
	go func() { responses <- crash(1, "m2", late.ID, false) }()
	f.lag(1, false)
	(<-responses).want(200)
	crash(0, "m1", running.ID, false).want(200)
	if f.members[0].crashes.Load() != 1 || f.members[1].crashes.Load() != 1 || f.members[2].crashes.Load() != 0 {
		t.Error("want m1 and m2 killed once each")
	}
}

func TestDrillStart_QuorumLoss(t *testing.T) {
	f := open(t, 3)
	for name, tt := range map[string]struct {
		in     apiv1.DrillCreate
		status int
		field  string
	}{
		"one of three members": {apiv1.DrillCreate{Kind: fleet.DrillRegionLoss, Target: "m2"}, 201, ""},
		"two of three":         {apiv1.DrillCreate{Kind: fleet.DrillRegionLoss, Target: "m1,m2"}, 409, "target"},
		"two of three with lose_majority": {
			apiv1.DrillCreate{Kind: fleet.DrillRegionLoss, Target: "m1,m2", LoseMajority: true}, 201, "",
		},
		"unknown members": {apiv1.DrillCreate{Kind: fleet.DrillRegionLoss, Target: "m8,m9,m10"}, 201, ""},
		"restore":         {apiv1.DrillCreate{Kind: fleet.DrillRestore, Target: "m1,m2,m3"}, 201, ""},
		"restore with lose_majority": {
			apiv1.DrillCreate{Kind: fleet.DrillRestore, LoseMajority: true}, 422, "lose_majority",
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got := f.op().call("POST", "/v1/drills", tt.in).want(tt.status); got.Field != tt.field {
				t.Errorf("field %q: %s", got.Field, got.body)
			}
		})
	}
	alone := open(t, 1)
	alone.op().call("POST", "/v1/drills", apiv1.DrillCreate{Kind: fleet.DrillLeaderLoss, Target: "m1"}).want(409)
}
