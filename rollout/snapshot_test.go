package rollout_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// fakeState is a State without nodes.
type fakeState struct {
	rollout.State
	rollouts  []fleet.NodeRollout
	incidents []fleet.Incident
	findings  []fleet.ReleaseFinding
}

func (fakeState) Group(fleet.GroupName) (g fleet.Group, ok bool)      { return g, true }
func (fakeState) Nodes() []fleet.Node                                 { return nil }
func (fakeState) Freezes() []fleet.Freeze                             { return nil }
func (fakeState) Updates(fleet.GroupName) (u fleet.GroupUpdates)      { return u }
func (fakeState) UpdatePolicy(fleet.GroupName) (t fleet.UpdatePolicy) { return t }
func (k fakeState) NodeRollouts() []fleet.NodeRollout                 { return k.rollouts }
func (k fakeState) Incidents() []fleet.Incident                       { return k.incidents }
func (k fakeState) ReleaseFindings() []fleet.ReleaseFinding           { return k.findings }

func TestNewSnapshot_ImplicitFreezes(t *testing.T) {
	meta := fleet.Meta{CreatedAt: noon}
	failure := func(change func(*fleet.NodeRollout, *fleet.Incident)) fakeState {
		o := fleet.NodeRollout{
			ID: "other", Group: "us", To: newRelease,
			RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutRolledBack, Since: noon.Add(time.Minute)},
		}
		i := fleet.Incident{State: fleet.IncidentOpen, IncidentSpec: fleet.IncidentSpec{Rollout: o.ID}, Meta: meta}
		change(&o, &i)
		return fakeState{rollouts: []fleet.NodeRollout{o}, incidents: []fleet.Incident{i}}
	}
	finding := func(name string) fakeState {
		return fakeState{
			findings: []fleet.ReleaseFinding{
				{Release: newRelease.Version, Name: name, Severity: fleet.FindingCritical, Meta: meta},
			},
		}
	}
	for name, tc := range map[string]struct {
		fakeState
		wantBlocked bool
	}{
		"critical finding":         {finding("cve-2"), true},
		"ignored finding":          {finding("cve-1"), false},
		"failure in another group": {failure(func(*fleet.NodeRollout, *fleet.Incident) {}), true},
		"resolved failure": {
			failure(func(_ *fleet.NodeRollout, i *fleet.Incident) { i.State = fleet.IncidentResolved }), false,
		},
		"hold timeout in another group": {
			failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.Cause = fleet.CauseHoldTimeout }), false,
		},
		"failure on customer nodes": {
			failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.Owner = fleet.Client }), false,
		},
		"failure of another release": {
			failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.To.Version = "9.0.0" }), false,
		},
		"stuck rollback": {
			failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.Group, o.State = "eu", fleet.NodeRolloutStuck }), true,
		},
		"rollback stuck before creation": {failure(func(o *fleet.NodeRollout, _ *fleet.Incident) {
			o.Group, o.State, o.Since = "eu", fleet.NodeRolloutStuck, noon.Add(-time.Minute)
		}), false},
	} {
		r := fleet.NodeRollout{ID: "ro", Group: "eu", To: newRelease, IgnoredFindings: []string{"cve-1"}, Meta: meta}
		if reason := rollout.NewSnapshot(tc.fakeState, r,
			func(string) fleet.Digest { return "" }).BlockedReason(noon.Add(time.Hour)); (reason != "") != tc.wantBlocked {
			t.Errorf("%s: got blocked reason %q, want blocked = %t", name, reason, tc.wantBlocked)
		}
	}
}
