package fleet_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestPatchPlan_Validate(t *testing.T) {
	good := func() fleet.PatchPlan {
		return fleet.PatchPlan{
			Name: "2027-07-openssl", Description: "CVE-2027-1234", OS: "debian 12",
			Packages: []fleet.PackageVersion{{"libssl3:i386", "1:3.0.17-1~deb12u2+b1"}, {"g++", "4"}},
		}
	}
	if err := good().Validate(); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*fleet.PatchPlan){
		"not a valid plan":         func(p *fleet.PatchPlan) { p.Name = "../x" },
		"purpose of plan":          func(p *fleet.PatchPlan) { p.Description = "" },
		"operating system release": func(p *fleet.PatchPlan) { p.OS = "" },
		"0 packages":               func(p *fleet.PatchPlan) { p.Packages = nil },
		"is listed twice":          func(p *fleet.PatchPlan) { p.Packages[1].Name = p.Packages[0].Name },
		`"--purge"`:                func(p *fleet.PatchPlan) { p.Packages[0].Name = "--purge" },
		`"libssl3-"`:               func(p *fleet.PatchPlan) { p.Packages[0].Name = "libssl3-" }, // apt-get would remove it
		"an exact version":         func(p *fleet.PatchPlan) { p.Packages[0].Version = "" },
		`with version "1 --purge`:  func(p *fleet.PatchPlan) { p.Packages[0].Version = "1 --purge" },
	} {
		p := good()
		change(&p)
		if err := p.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestGroup_PatchStatus(t *testing.T) {
	now := time.Date(2027, 7, 1, 12, 0, 0, 0, time.UTC)
	pending := func(count, days int) fleet.PendingUpdates {
		return fleet.PendingUpdates{Count: count, Since: now.AddDate(0, 0, -days)}
	}
	plans := []fleet.PatchPlan{
		{Name: "june", OS: "debian 12"},
		{Name: "july", OS: "debian 12", Due: now},
		{Name: "august", OS: "debian 12", Due: now.AddDate(0, 0, 1)},
	}
	for name, test := range map[string]struct {
		form    fleet.Form
		system  fleet.NodeSystem
		overdue string
		action  string
	}{
		"patched": {
			fleet.SecurityEdge, fleet.NodeSystem{PackageListsUpdatedAt: now.AddDate(0, 0, -6)}, "", "",
		},
		"updates within the deadline": {
			fleet.SecurityEdge,
			fleet.NodeSystem{Security: pending(2, 29), Other: pending(9, 179)},
			"",
			"the vendor must update the packages",
		},
		"overdue security updates": {
			fleet.SecurityEdge,
			fleet.NodeSystem{Security: pending(2, 30)},
			"the oldest of 2 security updates was due by 2027-07-01", "the vendor must update the packages",
		},
		"overdue other updates": {
			fleet.Hybrid,
			fleet.NodeSystem{Other: pending(9, 180)},
			"9 other updates",
			"the client, who runs this node, must update the packages",
		},
		"overdue reboot": {
			fleet.OnPremise,
			fleet.NodeSystem{Other: pending(1, 1), RebootSince: now.AddDate(0, 0, -30)},
			"a reboot was due by 2027-07-01", "the client, who runs this node, must update the packages, and reboot the node",
		},
		"stale package lists": {
			fleet.SecurityEdge,
			fleet.NodeSystem{PackageListsUpdatedAt: now.AddDate(0, 0, -7)},
			"a package list refresh was due by 2027-07-01", "the vendor must refresh the package lists",
		},
		"missing patch plan": {
			fleet.SecurityEdge,
			fleet.NodeSystem{OS: "debian 12", Plans: []string{"june"}},
			"patch plan july was due by 2027-07-01", "the vendor must apply patch plan july",
		},
		"applied patch plan": {
			fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 12", Plans: []string{"july", "june"}}, "", "",
		},
		"patch plan for another OS": {
			fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 11", Plans: []string{"june"}}, "", "",
		},
		"date without pending updates": {
			fleet.SecurityEdge, fleet.NodeSystem{OS: "debian 13", Security: pending(0, 300)}, "", "",
		},
	} {
		g := fleet.Group{Spec: fleet.GroupSpec{Form: test.form}}
		p := g.PatchStatus(fleet.Node{
			Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{System: test.system}},
		}, plans, now)
		if p == nil || p.RequiredAction != test.action || (len(p.Overdue) == 0) != (test.overdue == "") ||
			!strings.Contains(strings.Join(p.Overdue, "; "), test.overdue) {
			t.Errorf("%s: unexpected status %+v", name, p)
		}
	}
	for _, n := range []fleet.Node{{}, {Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{}}}} {
		if p := (fleet.Group{}).PatchStatus(n, plans, now); p != nil {
			t.Errorf("node without a system report: got %+v, want nil", p)
		}
	}
}

func TestNodeSystem_Validate(t *testing.T) {
	for _, s := range []fleet.NodeSystem{
		{OS: strings.Repeat("x", 200)},
		{Kernel: strings.Repeat("x", 200)},
		{Security: fleet.PendingUpdates{Count: -1}},
		{Other: fleet.PendingUpdates{Count: 1 << 30}},
	} {
		if err := (fleet.SupervisorReport{System: s}).Validate(); err == nil {
			t.Errorf("accepted invalid system %+v", s)
		}
	}
}
