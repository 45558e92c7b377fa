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

func TestIncidentsAreOpenedByPeople(t *testing.T) {
	open, holds := incident("in-1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"acme"}}), incident("in-1", fleet.IncidentSpec{HoldsRollouts: true})
	frozen := func(want int) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if got := v.Freezes(); len(got) != want || want > 0 && (!got[0].AllowEmergency || !got[0].Blocks(fleet.DefaultGroup, fleet.ListedRelease{Version: "1.1.0"}, noon)) {
				t.Errorf("freezes: %+v", got)
			}
		}
	}
	run(t, []testCase{
		{name: "one is opened", when: open, object: "incident/in-1", then: frozen(0)},
		{name: "one without a title", when: command.IncidentOpen{ID: "in-1"}, refused: fleet.ErrInvalid},
		{name: "twice", given: []command.Body{open}, when: open, refused: fleet.ErrConflict},
		{name: "a group that there is not", when: incident("in-1", fleet.IncidentSpec{Group: "none"}), refused: fleet.ErrNotFound},
		{name: "a rollout that there is not", when: incident("in-1", fleet.IncidentSpec{Rollout: "none"}), refused: fleet.ErrNotFound},
		{name: "a node that there is not", when: incident("in-1", fleet.IncidentSpec{Nodes: []fleet.NodeID{"none"}}), refused: fleet.ErrNotFound},
		{name: "a tenant that there is not", when: incident("in-1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"none"}}), refused: fleet.ErrNotFound},
		{name: "it holds rollouts", when: holds, object: "incident/in-1", then: frozen(1)},
		{name: "and lets them go on when it is resolved", given: []command.Body{holds}, when: resolved("in-1"), object: "incident/in-1", then: frozen(0)},
		{name: "or before, by hand", given: []command.Body{holds, command.FreezeDelete{ID: "in-1"}}, when: resolved("in-1"), object: "incident/in-1"},
		{name: "it concerns one more", given: []command.Body{open}, when: command.IncidentAdvance{ID: "in-1", To: fleet.IncidentAcknowledged, Tenants: []fleet.TenantID{"beta"}}, then: func(t *testing.T, v *state.View) {
			if i, _ := v.Incident("in-1"); len(i.Tenants) != 2 || i.History[1].By != "tok" || i.History[1].Reason != "test" {
				t.Errorf("%+v", i)
			}
		}},
		{name: "it concerns nobody", given: []command.Body{open}, when: command.IncidentAdvance{ID: "in-1", To: fleet.IncidentAcknowledged, Tenants: []fleet.TenantID{"none"}}, refused: fleet.ErrNotFound},
		{name: "one that is over", given: []command.Body{open, resolved("in-1")}, when: resolved("in-1"), refused: fleet.ErrConflict, says: "is resolved since"},
		{name: "one that there is not", when: resolved("in-1"), refused: fleet.ErrNotFound},
	})
}

func TestARolloutThatFailsOpensOneIncidentForEachCause(t *testing.T) {
	w := city(t).must(t, rolloutOf("ro1", fleet.DefaultGroup))
	for _, s := range []fleet.NodeRolloutState{fleet.NodeRolloutValidating, fleet.NodeRolloutReady, fleet.NodeRolloutActive, fleet.NodeRolloutHalted, fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack, fleet.NodeRolloutStuck, fleet.NodeRolloutStuck} {
		w.must(t, moved("ro1", s))
		want := map[fleet.NodeRolloutState]int{fleet.NodeRolloutHalted: 1, fleet.NodeRolloutRollingBack: 1, fleet.NodeRolloutStuck: 2}[s]
		if got := w.state.Read().Incidents(); len(got) != want {
			t.Fatalf("%s: %+v", s, got)
		}
	}
}

func TestIncidentsThatAreResolvedMakeRoom(t *testing.T) {
	w := city(t)
	for n := range fleet.MaxIncidents {
		w.must(t, incident(fmt.Sprint("in-", n), fleet.IncidentSpec{}))
	}
	if r := w.apply(t, incident("more", fleet.IncidentSpec{})); r.Err == nil || fleet.KindOf(r.Err).Name != "too_large" {
		t.Fatalf("%d incidents are open, and one more: %v", fleet.MaxIncidents, r.Err)
	}
	// A rollout fails all the same.
	w.must(t, rolloutOf("ro1", fleet.DefaultGroup), moved("ro1", fleet.NodeRolloutValidating), moved("ro1", fleet.NodeRolloutReady), moved("ro1", fleet.NodeRolloutActive), moved("ro1", fleet.NodeRolloutHalted))
	w.must(t, resolved("in-7"))
	w.now = w.now.Add(time.Minute)
	w.must(t, resolved("in-3"), incident("more", fleet.IncidentSpec{}))
	v := w.state.Read()
	_, first := v.Incident("in-7")
	_, second := v.Incident("in-3")
	if first || !second || len(v.Incidents()) != fleet.MaxIncidents {
		t.Errorf("the one that was resolved first is there: %v, the other one: %v, of %d", first, second, len(v.Incidents()))
	}
}

func TestATenantThatIsGoneLeavesItsIncidents(t *testing.T) {
	w := city(t).must(t, command.TenantPut{Put: command.Put{Create: true}, ID: "gone", Spec: fleet.TenantSpec{Name: "Gone", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup}})
	w.must(t, incident("in-1", fleet.IncidentSpec{Tenants: []fleet.TenantID{"acme", "gone"}}), command.TenantDelete{ID: "gone"})
	if i, _ := w.state.Read().Incident("in-1"); len(i.Tenants) != 1 || i.Tenants[0] != "acme" {
		t.Errorf("it concerns %v", i.Tenants)
	}
}
