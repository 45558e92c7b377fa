package fleet_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

var incidentSpec = fleet.IncidentSpec{
	Title: "the shop is slow", Severity: fleet.FindingHigh, Nodes: []fleet.NodeID{"n1"}, Tenants: []fleet.TenantID{"shop"},
}

// incident returns an incident that was opened and then moved through states.
func incident(t *testing.T, states ...fleet.IncidentState) fleet.Incident {
	t.Helper()
	i := fleet.Incident{
		ID: "in-1", IncidentSpec: incidentSpec, State: fleet.IncidentOpen,
		History: []fleet.IncidentEvent{{Actor: "reporter", State: fleet.IncidentOpen, Reason: "first"}},
	}
	for _, s := range states {
		next, err := i.Advance(fleet.IncidentEvent{Actor: "responder", State: s, Reason: "test"})
		if err != nil {
			t.Fatal(err)
		}
		i = next
	}
	return i
}

func TestIncident_Advance(t *testing.T) {
	const open, acknowledged, mitigated, resolved = fleet.IncidentOpen, fleet.IncidentAcknowledged, fleet.IncidentMitigated, fleet.IncidentResolved
	for _, test := range []struct {
		before  []fleet.IncidentState
		allowed []fleet.IncidentState
	}{
		{nil, []fleet.IncidentState{acknowledged, mitigated, resolved}},
		{[]fleet.IncidentState{acknowledged}, []fleet.IncidentState{mitigated, resolved}},
		{[]fleet.IncidentState{mitigated}, []fleet.IncidentState{acknowledged, resolved}},
		{[]fleet.IncidentState{resolved}, nil},
	} {
		i := incident(t, test.before...)
		for _, to := range []fleet.IncidentState{open, acknowledged, mitigated, resolved} {
			next, err := i.Advance(fleet.IncidentEvent{State: to, Reason: "test"})
			if want := slices.Contains(test.allowed, to); want != (err == nil) ||
				!want && !errors.Is(err, fleet.ErrConflict) {
				t.Errorf("%s to %s: %v", i.State, to, err)
			} else if want && (next.State != to || len(next.History) != len(i.History)+1) {
				t.Errorf("%s to %s: %+v", i.State, to, next)
			}
		}
	}
	if _, err := incident(t).Advance(fleet.IncidentEvent{State: "gone"}); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("unknown state: got %v, want ErrInvalid", err)
	}
	if _, err := incident(t).Advance(fleet.IncidentEvent{State: resolved}); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("resolved without a reason: got %v, want ErrInvalid", err)
	}
}

func TestIncident_Limits(t *testing.T) {
	var states []fleet.IncidentState
	for range fleet.MaxIncidentEvents {
		states = append(states, fleet.IncidentMitigated, fleet.IncidentAcknowledged)
	}
	i := incident(t, states...)
	if h := i.History; len(h) != 1+fleet.MaxIncidentEvents || h[0].Reason != "first" ||
		h[len(h)-1].State != fleet.IncidentAcknowledged {
		t.Errorf("%d events: %+v", len(h), h)
	}
	var many []fleet.TenantID
	for n := range fleet.MaxIncidentLinks {
		many = append(many, fleet.TenantID(fmt.Sprint("t", n)))
	}
	if _, err := i.Advance(fleet.IncidentEvent{State: fleet.IncidentMitigated}, many...); !errors.Is(err, fleet.ErrTooLarge) {
		t.Errorf("%d tenants: got %v, want ErrTooLarge", len(many)+1, err)
	}
	for name, change := range map[string]func(*fleet.IncidentSpec){
		"no title":       func(s *fleet.IncidentSpec) { s.Title = "" },
		"long title":     func(s *fleet.IncidentSpec) { s.Title = strings.Repeat("x", fleet.MaxIncidentTitle+1) },
		"no severity":    func(s *fleet.IncidentSpec) { s.Severity = "" },
		"too many nodes": func(s *fleet.IncidentSpec) { s.Nodes = make([]fleet.NodeID, fleet.MaxIncidentLinks+1) },
	} {
		s := incidentSpec
		if change(&s); s.Validate() == nil {
			t.Errorf("%s: got nil, want an error", name)
		}
	}
}

func TestIncident_ForTenant(t *testing.T) {
	i := incident(t)
	i.Group, i.Rollout = "eu", "ro-1"
	i, err := i.Advance(fleet.IncidentEvent{Actor: "responder", State: fleet.IncidentAcknowledged, Reason: "test"},
		"mill", "shop")
	if err != nil || !slices.Equal(i.Tenants, []fleet.TenantID{"mill", "shop"}) {
		t.Fatal(i.Tenants, err)
	}
	got, ok := i.ForTenant("shop")
	want := fleet.Incident{
		ID: "in-1", IncidentSpec: fleet.IncidentSpec{
			Title: incidentSpec.Title, Severity: incidentSpec.Severity, Tenants: []fleet.TenantID{"shop"},
		}, State: fleet.IncidentAcknowledged,
		History: []fleet.IncidentEvent{
			{State: fleet.IncidentOpen, Reason: "first"}, {State: fleet.IncidentAcknowledged, Reason: "test"},
		},
	}
	if diff := cmp.Diff(want, got); !ok || diff != "" {
		t.Error(ok, diff)
	}
	if i.History[0].Actor != "reporter" {
		t.Error("ForTenant modified its receiver")
	}
	if _, ok := i.ForTenant("forge"); ok {
		t.Error("the incident is visible to an unaffected tenant")
	}
}

func TestNodeRollout_IncidentForPatchPlan(t *testing.T) {
	r := fleet.NodeRollout{
		ID: "ro-1", Group: "eu", To: fleet.ListedRelease{Kind: fleet.ReleaseOSPatch, Version: "july"},
		NodeUpdates: []fleet.NodeUpdate{
			{Node: "n1", State: fleet.NodeUpdateFailed, Reason: "no room"}, {Node: "n2", State: fleet.NodeUpdateStaged},
		},
	}
	r.State, r.Cause = fleet.NodeRolloutHalted, fleet.CauseCanaryFailed
	if _, s, ok := r.Incident(); !ok || s.Title != "patch plan july failed in group eu: no further nodes are patched" ||
		!slices.Equal(s.Nodes, []fleet.NodeID{"n1"}) {
		t.Errorf("halted rollout: got %v, %+v", ok, s)
	}
	r.State = fleet.NodeRolloutFailed
	if _, s, ok := r.Incident(); ok {
		t.Errorf("failed rollout opened a second incident: %+v", s)
	}
}

func TestNodeRollout_Incident(t *testing.T) {
	r := fleet.NodeRollout{
		ID: "ro-1", Group: "eu",
		To: fleet.ListedRelease{Version: "1.4.2"},
		NodeUpdates: []fleet.NodeUpdate{
			{Node: "n1", State: fleet.NodeUpdateCommitted},
			{Node: "n2", State: fleet.NodeUpdateNacked, Reason: "no room"},
			{Node: "n3", State: fleet.NodeUpdateStaged},
		},
	}
	seen := map[string]bool{}
	for _, test := range []struct {
		state    fleet.NodeRolloutState
		cause    fleet.RolloutCause
		epoch    uint64
		severity fleet.FindingSeverity
	}{
		{fleet.NodeRolloutHalted, fleet.CauseGateFailed, 0, fleet.FindingHigh},
		{fleet.NodeRolloutStuck, fleet.CauseRollbackIncomplete, 0, fleet.FindingCritical},
		{fleet.NodeRolloutStuck, fleet.CauseRollbackIncomplete, 1, fleet.FindingCritical},
		{fleet.NodeRolloutHalted, fleet.CauseOperator, 1, ""},
		{fleet.NodeRolloutPaused, fleet.CauseNodesLost, 0, fleet.FindingMedium},
		{fleet.NodeRolloutPaused, fleet.CauseNodesLost, 1, fleet.FindingMedium},
		{fleet.NodeRolloutPaused, fleet.CauseOperator, 1, ""},
		{fleet.NodeRolloutActive, "", 0, ""},
		{fleet.NodeRolloutRolledBack, fleet.CauseGateFailed, 0, ""},
	} {
		r.State, r.Cause, r.Epoch = test.state, test.cause, test.epoch
		id, s, ok := r.Incident()
		if ok != (test.severity != "") {
			t.Errorf("%s (%s): %v", test.state, test.cause, ok)
		}
		if !ok {
			continue
		}
		if err := s.Validate(); err != nil || s.Severity != test.severity || s.Rollout != r.ID || s.Group != r.Group ||
			!slices.Equal(s.Nodes, []fleet.NodeID{"n1", "n2"}) {
			t.Errorf("%s: %+v %v", test.state, s, err)
		}
		if again, _, _ := r.Incident(); seen[id] || again != id || fleet.ValidateID("incident", id) != nil {
			t.Errorf("%s, epoch %d: id %s, then %s", test.state, test.epoch, id, again)
		}
		seen[id] = true
	}
}
