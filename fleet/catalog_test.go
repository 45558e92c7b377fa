package fleet_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestCatalog_VersionStatus(t *testing.T) {
	now := time.Date(2027, 7, 1, 12, 0, 0, 0, time.UTC)
	amd := map[string]fleet.Binaries{"linux/amd64": {}}
	c := fleet.Catalog{Available: []string{"1.0.0", "1.1.0", "1.2.0"}, Listed: []fleet.NodeRelease{
		{Version: "1.3.0", Binaries: amd},
		{Version: "1.2.0", Binaries: map[string]fleet.Binaries{"linux/arm64": {}}},
		{Version: "1.1.0", Binaries: amd, SupportedUntil: now.Add(time.Second)},
		{Version: "1.0.0", Binaries: amd, SupportedUntil: now},
	}}
	found := func(release string, s fleet.FindingSeverity, days int) fleet.ReleaseFinding {
		return fleet.ReleaseFinding{
			Release: release, Name: "cve-1", Severity: s, Meta: fleet.Meta{CreatedAt: now.AddDate(0, 0, -days)},
		}
	}
	closed := found("1.1.0", fleet.FindingCritical, 100)
	closed.ClosedAt = now
	c.Findings = []fleet.ReleaseFinding{
		closed, found("1.1.0", fleet.FindingCritical, 6), found("1.3.0", fleet.FindingCritical, 7),
		found("1.3.0", fleet.FindingLow, 7),
	}
	for name, test := range map[string]struct {
		current string
		state   fleet.VersionState
		newest  string
		overdue string
	}{
		"newest available release": {"1.1.0", fleet.UpToDate, "", ""},
		"overdue finding": {
			"1.3.0", fleet.UpToDate, "", "cve-1 (critical) of release 1.3.0 had to be remediated by 2027-07-01",
		},
		"end of life":                 {"1.0.0", fleet.EndOfLife, "1.1.0", "ended on 2027-07-01"},
		"withdrawn":                   {"1.0.5", fleet.EndOfLife, "1.1.0", "no longer published"},
		"originally installed binary": {"", fleet.UpdateAvailable, "1.1.0", ""},
	} {
		n := fleet.Node{
			Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64", Release: test.current}},
		}
		u := c.VersionStatus(n, now)
		if u == nil || u.State != test.state || u.Newest != test.newest || (u.Overdue == "") != (test.overdue == "") ||
			!strings.Contains(u.Overdue, test.overdue) {
			t.Errorf("%s: unexpected status %+v", name, u)
		}
	}
	if u := c.VersionStatus(fleet.Node{}, now); u != nil {
		t.Errorf("node without a supervisor: got %+v, want nil", u)
	}
	if u := (fleet.Catalog{}).VersionStatus(fleet.Node{
		Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{Release: "1.0.0"}},
	}, now); u != nil {
		t.Errorf("empty catalog: got %+v, want nil", u)
	}
}
