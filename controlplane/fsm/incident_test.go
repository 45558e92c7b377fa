package fsm_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func incident(id string, s fleet.IncidentSpec) command.IncidentOpen {
	s.Title, s.Severity = "the shop is slow", fleet.FindingHigh
	return command.IncidentOpen{ID: id, Spec: s}
}

func resolved(id string) command.IncidentAdvance {
	return command.IncidentAdvance{ID: id, To: fleet.IncidentResolved}
}

func TestIncident_Lifecycle(t *testing.T) {
	open, freezing := incident("in-1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"acme"}}), incident("in-1",
		fleet.IncidentSpec{HoldsRollouts: true})
	wantFreezes := func(want int) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if got := v.Freezes(); len(got) != want || want > 0 && (!got[0].AllowEmergency ||
				!got[0].Blocks(fleet.DefaultGroup, fleet.ListedRelease{Version: "1.1.0"}, noon)) {
				t.Errorf("freezes: %+v", got)
			}
		}
	}
	runCases(t, []testCase{
		{name: "open", when: open, object: "incident/in-1", then: wantFreezes(0)},
		{name: "missing title", when: command.IncidentOpen{ID: "in-1"}, wantErr: fleet.ErrInvalid},
		{name: "twice", given: []command.Body{open}, when: open, wantErr: fleet.ErrConflict},
		{name: "unknown group", when: incident("in-1", fleet.IncidentSpec{Group: "none"}), wantErr: fleet.ErrNotFound},
		{name: "unknown rollout", when: incident("in-1", fleet.IncidentSpec{Rollout: "none"}), wantErr: fleet.ErrNotFound},
		{
			name: "unknown node", when: incident("in-1", fleet.IncidentSpec{Nodes: []fleet.NodeID{"none"}}),
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "unknown tenant", when: incident("in-1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"none"}}),
			wantErr: fleet.ErrNotFound,
		},
		{name: "creates freeze", when: freezing, object: "incident/in-1", then: wantFreezes(1)},
		{
			name: "resolving lifts freeze", given: []command.Body{freezing}, when: resolved("in-1"),
			object: "incident/in-1", then: wantFreezes(0),
		},
		{
			name: "resolve after freeze was lifted", given: []command.Body{freezing, command.FreezeDelete{ID: "in-1"}},
			when: resolved("in-1"), object: "incident/in-1",
		},
		{
			name: "add tenant", given: []command.Body{open},
			when: command.IncidentAdvance{
				ID: "in-1", To: fleet.IncidentAcknowledged, Tenants: []fleet.TenantID{"beta"},
			}, then: func(t *testing.T, v *state.View) {
				if i, _ := v.Incident("in-1"); len(i.Tenants) != 2 || i.History[1].Actor != "tok" ||
					i.History[1].Reason != "test" {
					t.Errorf("%+v", i)
				}
			},
		},
		{
			name: "add unknown tenant", given: []command.Body{open},
			when: command.IncidentAdvance{
				ID: "in-1", To: fleet.IncidentAcknowledged, Tenants: []fleet.TenantID{"none"},
			}, wantErr: fleet.ErrNotFound,
		},
		{
			name: "resolve twice", given: []command.Body{open, resolved("in-1")}, when: resolved("in-1"),
			wantErr: fleet.ErrConflict, errContains: "is resolved (since",
		},
		{name: "resolve unknown incident", when: resolved("in-1"), wantErr: fleet.ErrNotFound},
	})
}

func TestIncident_OpenedByFailedRollout(t *testing.T) {
	w := populated(t).mustApply(t, startRollout("ro1", fleet.DefaultGroup))
	for _, s := range []fleet.NodeRolloutState{
		fleet.NodeRolloutValidating, fleet.NodeRolloutReady, fleet.NodeRolloutActive, fleet.NodeRolloutHalted,
		fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack, fleet.NodeRolloutStuck, fleet.NodeRolloutStuck,
	} {
		w.mustApply(t, advanceRollout("ro1", s))
		want := map[fleet.NodeRolloutState]int{
			fleet.NodeRolloutHalted: 1, fleet.NodeRolloutRollingBack: 1, fleet.NodeRolloutStuck: 2,
		}[s]
		if got := w.state.Read().Incidents(); len(got) != want {
			t.Fatalf("%s: %+v", s, got)
		}
	}
}

func TestIncident_EvictsResolved(t *testing.T) {
	w := populated(t)
	for n := range fleet.MaxIncidents {
		w.mustApply(t, incident(fmt.Sprint("in-", n), fleet.IncidentSpec{}))
	}
	if r := w.apply(t, incident("more", fleet.IncidentSpec{})); r.Err == nil || fleet.KindOf(r.Err).Name != "too_large" {
		t.Fatalf("opening more than %d incidents: got %v, want too_large", fleet.MaxIncidents, r.Err)
	}
	// A rollout can still halt when the limit is reached.
	w.mustApply(t, startRollout("ro1", fleet.DefaultGroup), advanceRollout("ro1", fleet.NodeRolloutValidating),
		advanceRollout("ro1", fleet.NodeRolloutReady), advanceRollout("ro1", fleet.NodeRolloutActive),
		advanceRollout("ro1", fleet.NodeRolloutHalted))
	w.mustApply(t, resolved("in-7"))
	w.now = w.now.Add(time.Minute)
	w.mustApply(t, resolved("in-3"), incident("more", fleet.IncidentSpec{}))
	v := w.state.Read()
	_, first := v.Incident("in-7")
	_, second := v.Incident("in-3")
	if first || !second || len(v.Incidents()) != fleet.MaxIncidents {
		t.Errorf("first resolved kept: %v, second resolved kept: %v, total: %d", first, second, len(v.Incidents()))
	}
}

func TestIncident_TenantDeleted(t *testing.T) {
	w := populated(t).mustApply(t, command.TenantPut{
		Put: command.Put{Create: true}, ID: "gone",
		Spec: fleet.TenantSpec{Name: "Gone", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup},
	})
	w.mustApply(t, incident("in-1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"acme", "gone"}}),
		command.TenantDelete{ID: "gone"})
	if i, _ := w.state.Read().Incident("in-1"); len(i.Tenants) != 1 || i.Tenants[0] != "acme" {
		t.Errorf("tenants = %v, want [acme]", i.Tenants)
	}
}
