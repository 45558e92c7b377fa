package fleet_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestAHostThatIsNotPatchedInTimeIsOverdueForWhoOwnsIt(t *testing.T) {
	now := time.Date(2027, 7, 1, 12, 0, 0, 0, time.UTC)
	waits := func(count, days int) fleet.PendingUpdates {
		return fleet.PendingUpdates{Count: count, Since: now.AddDate(0, 0, -days)}
	}
	plans := []fleet.PatchPlan{{Name: "june", OS: "debian 12"}, {Name: "july", OS: "debian 12", Due: now}, {Name: "august", OS: "debian 12", Due: now.AddDate(0, 0, 1)}}
	for name, test := range map[string]struct {
		form    fleet.Form
		system  fleet.NodeSystem
		overdue string
		wanted  string
	}{
		"patched":                         {fleet.SecurityEdge, fleet.NodeSystem{PackageListsUpdatedAt: now.AddDate(0, 0, -6)}, "", ""},
		"updates that may wait":           {fleet.SecurityEdge, fleet.NodeSystem{Security: waits(2, 29), Other: waits(9, 179)}, "", "the vendor schedules: update its packages"},
		"security updates for too long":   {fleet.SecurityEdge, fleet.NodeSystem{Security: waits(2, 30)}, "the first of 2 security updates was to be installed by 2027-07-01", "the vendor schedules: update its packages"},
		"other updates for too long":      {fleet.Hybrid, fleet.NodeSystem{Other: waits(9, 180)}, "9 other updates", "notice to the client, who runs this host: update its packages"},
		"a reboot that nobody did":        {fleet.OnPremise, fleet.NodeSystem{Other: waits(1, 1), RebootSince: now.AddDate(0, 0, -30)}, "rebooted by 2027-07-01", "notice to the client, who runs this host: update its packages, and reboot it"},
		"nobody knows what there is":      {fleet.SecurityEdge, fleet.NodeSystem{PackageListsUpdatedAt: now.AddDate(0, 0, -7)}, "ask for updates again by 2027-07-01", "the vendor schedules: have it fetch the lists of packages"},
		"a patch plan that it lacks":      {fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 12", Plans: []string{"june"}}, "patch plan july was to be applied by 2027-07-01", "the vendor schedules: apply patch plan july"},
		"a patch plan that it has":        {fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 12", Plans: []string{"july", "june"}}, "", ""},
		"a patch plan for another system": {fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 11", Plans: []string{"june"}}, "", ""},
		"a date without updates says not": {fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 13", Security: waits(0, 300)}, "", ""},
	} {
		g := fleet.Group{Spec: fleet.GroupSpec{Form: test.form}}
		p := g.PatchStatus(fleet.Node{Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{System: test.system}}}, plans, now)
		if p == nil || p.RequiredAction != test.wanted || (len(p.Overdue) == 0) != (test.overdue == "") || !strings.Contains(strings.Join(p.Overdue, "; "), test.overdue) {
			t.Errorf("%s: %+v", name, p)
		}
	}
	for _, n := range []fleet.Node{{}, {Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{}}}} {
		if p := (fleet.Group{}).PatchStatus(n, plans, now); p != nil {
			t.Errorf("a host that says nothing: %+v", p)
		}
	}
}

func TestAReportOfASystemIsBounded(t *testing.T) {
	for _, s := range []fleet.NodeSystem{{OS: strings.Repeat("x", 200)}, {Kernel: strings.Repeat("x", 200)}, {Security: fleet.PendingUpdates{Count: -1}}, {Other: fleet.PendingUpdates{Count: 1 << 30}}} {
		if err := (fleet.SupervisorReport{System: s}).Validate(); err == nil {
			t.Errorf("%+v is taken", s)
		}
	}
}
