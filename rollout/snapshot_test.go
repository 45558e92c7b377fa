package rollout_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// known is a state without nodes.
type known struct {
	rollout.State
	rollouts  []fleet.NodeRollout
	incidents []fleet.Incident
	findings  []fleet.ReleaseFinding
}

func (known) Group(fleet.GroupName) (g fleet.Group, ok bool)      { return g, true }
func (known) Nodes() []fleet.Node                                 { return nil }
func (known) Freezes() []fleet.Freeze                             { return nil }
func (known) Updates(fleet.GroupName) (u fleet.GroupUpdates)      { return u }
func (known) UpdatePolicy(fleet.GroupName) (t fleet.UpdatePolicy) { return t }
func (k known) NodeRollouts() []fleet.NodeRollout                 { return k.rollouts }
func (k known) Incidents() []fleet.Incident                       { return k.incidents }
func (k known) ReleaseFindings() []fleet.ReleaseFinding           { return k.findings }

func TestWhatBecomesKnownAgainstAReleaseHoldsItsRollout(t *testing.T) {
	made := fleet.Meta{CreatedAt: noon}
	failure := func(change func(*fleet.NodeRollout, *fleet.Incident)) known {
		o := fleet.NodeRollout{ID: "other", Group: "us", To: newRelease, RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutRolledBack, Since: noon.Add(time.Minute)}}
		i := fleet.Incident{State: fleet.IncidentOpen, IncidentSpec: fleet.IncidentSpec{Rollout: o.ID}, Meta: made}
		change(&o, &i)
		return known{rollouts: []fleet.NodeRollout{o}, incidents: []fleet.Incident{i}}
	}
	finding := func(name string) known {
		return known{findings: []fleet.ReleaseFinding{{Release: newRelease.Version, Name: name, Severity: fleet.FindingCritical, Meta: made}}}
	}
	for name, tc := range map[string]struct {
		known
		holds bool
	}{
		"a critical finding":           {finding("cve-2"), true},
		"one that was overruled":       {finding("cve-1"), false},
		"its failure in another group": {failure(func(*fleet.NodeRollout, *fleet.Incident) {}), true},
		"when that is resolved":        {failure(func(_ *fleet.NodeRollout, i *fleet.Incident) { i.State = fleet.IncidentResolved }), false},
		"too little traffic there":     {failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.Cause = fleet.CauseHeldTooLong }), false},
		"its failure at a client":      {failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.Owner = fleet.Client }), false},
		"another release's failure":    {failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.To.Version = "9.0.0" }), false},
		"a rollback that gets stuck":   {failure(func(o *fleet.NodeRollout, _ *fleet.Incident) { o.Group, o.State = "eu", fleet.NodeRolloutStuck }), true},
		"one that it is to mend": {failure(func(o *fleet.NodeRollout, _ *fleet.Incident) {
			o.Group, o.State, o.Since = "eu", fleet.NodeRolloutStuck, noon.Add(-time.Minute)
		}), false},
	} {
		r := fleet.NodeRollout{ID: "ro", Group: "eu", To: newRelease, IgnoredFindings: []string{"cve-1"}, Meta: made}
		if why := rollout.Take(tc.known, r, func(string) fleet.Digest { return "" }).Blocked(noon.Add(time.Hour)); (why != "") != tc.holds {
			t.Errorf("%s: %q", name, why)
		}
	}
}
