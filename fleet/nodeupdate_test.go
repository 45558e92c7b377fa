package fleet_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestANodeSaysHowItStandsAgainstTheReleases(t *testing.T) {
	now := time.Date(2027, 7, 1, 12, 0, 0, 0, time.UTC)
	amd := map[string]fleet.Binaries{"linux/amd64": {}}
	c := fleet.Catalog{Available: []string{"1.0.0", "1.1.0", "1.2.0"}, Listed: []fleet.NodeRelease{
		{Version: "1.3.0", Binaries: amd},
		{Version: "1.2.0", Binaries: map[string]fleet.Binaries{"linux/arm64": {}}},
		{Version: "1.1.0", Binaries: amd, SupportedUntil: now.Add(time.Second)},
		{Version: "1.0.0", Binaries: amd, SupportedUntil: now},
	}}
	found := func(release string, s fleet.FindingSeverity, days int) fleet.ReleaseFinding {
		return fleet.ReleaseFinding{Release: release, Name: "cve-1", Severity: s, Meta: fleet.Meta{CreatedAt: now.AddDate(0, 0, -days)}}
	}
	closed := found("1.1.0", fleet.FindingCritical, 100)
	closed.ClosedAt = now
	c.Findings = []fleet.ReleaseFinding{closed, found("1.1.0", fleet.FindingCritical, 6), found("1.3.0", fleet.FindingCritical, 7), found("1.3.0", fleet.FindingLow, 7)}
	for name, test := range map[string]struct {
		current string
		state   fleet.VersionState
		newest  string
		overdue string
	}{
		"the newest that it can have":  {"1.1.0", fleet.UpToDate, "", ""},
		"one with a hole for too long": {"1.3.0", fleet.UpToDate, "", "cve-1 (critical) of release 1.3.0 was to be gone by 2027-07-01"},
		"one whose support is over":    {"1.0.0", fleet.EndOfLife, "1.1.0", "ended on 2027-07-01"},
		"one that was withdrawn":       {"1.0.5", fleet.EndOfLife, "1.1.0", "not listed any more"},
		"what it was installed with":   {"", fleet.UpdateAvailable, "1.1.0", ""},
	} {
		n := fleet.Node{Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64", Release: test.current}}}
		u := c.VersionStatus(n, now)
		if u == nil || u.State != test.state || u.Newest != test.newest || (u.Overdue == "") != (test.overdue == "") || !strings.Contains(u.Overdue, test.overdue) {
			t.Errorf("%s: %+v", name, u)
		}
	}
	if u := c.VersionStatus(fleet.Node{}, now); u != nil {
		t.Errorf("a node without a supervisor: %+v", u)
	}
	if u := (fleet.Catalog{}).VersionStatus(fleet.Node{Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{Release: "1.0.0"}}}, now); u != nil {
		t.Errorf("nothing is published: %+v", u)
	}
}
