package fsm_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (d dice) nodeRollouts() command.Body {
	id := pick[fleet.RolloutID](d, "ro1", "ro1", "ro1", "ro2")
	switch d.IntN(12) {
	case 10:
		return incident(pick(d, "in-1", "in-2"), fleet.IncidentSpec{Group: d.group(), HoldsRollouts: d.IntN(2) == 0})
	case 11:
		return command.IncidentAdvance{ID: pick(d, "in-1", "in-2"), To: pick(d, fleet.IncidentAcknowledged, fleet.IncidentMitigated, fleet.IncidentResolved), Tenants: pick(d, nil, []fleet.TenantID{d.tenant()})}
	case 0, 1:
		b := rolloutOf(id, d.group())
		b.Supersede = d.IntN(2) == 0
		return b
	case 2:
		return command.RolloutPolicyPut{Group: d.group(), IfRevision: d.put().IfRevision, Policy: fleet.DefaultRolloutPolicy()}
	case 3:
		return freeze(pick(d, "f1", "f2"), d.group())
	case 4:
		return command.FreezeDelete{ID: pick(d, "f1", "f2")}
	case 8:
		return finding("1.1.0", pick(d, fleet.FindingHigh, fleet.FindingCritical))
	case 9:
		return command.ReleaseFindingClose{ID: "1.1.0/cve-1"}
	}
	state := pick(d, fleet.NodeRolloutValidating, fleet.NodeRolloutValidating, fleet.NodeRolloutReady, fleet.NodeRolloutActive, fleet.NodeRolloutSucceeded, fleet.NodeRolloutHalted)
	return moved(id, state, fleet.NodeUpdate{Node: "n1", State: pick(d, fleet.NodeUpdateAssigned, fleet.NodeUpdateWaiting)})
}

// rolloutOf takes release 1.1.0 to node n1, and then to n2.
func rolloutOf(id fleet.RolloutID, g fleet.GroupName) command.NodeRolloutStart {
	return command.NodeRolloutStart{Rollout: fleet.NodeRollout{
		ID: id, Group: g, To: fleet.ListedRelease{Version: "1.1.0", Digest: fleet.DigestOf([]byte("1.1.0"))}, Policy: fleet.DefaultRolloutPolicy(),
		Updates: []fleet.NodeUpdate{{Node: "n1", State: fleet.NodeUpdateWaiting}, {Node: "n2", Wave: 1, State: fleet.NodeUpdateWaiting}},
	}}
}

func moved(id fleet.RolloutID, to fleet.NodeRolloutState, turns ...fleet.NodeUpdate) command.NodeRolloutAdvance {
	return command.NodeRolloutAdvance{ID: id, Change: fleet.RolloutChange{RolloutProgress: fleet.RolloutProgress{State: to}, Updates: turns}}
}

func finding(release string, s fleet.FindingSeverity) command.ReleaseFindingPut {
	return command.ReleaseFindingPut{Finding: fleet.ReleaseFinding{Release: release, Name: "cve-1", Severity: s}}
}

func freeze(id string, g fleet.GroupName) command.FreezePut {
	return command.FreezePut{Freeze: fleet.Freeze{ID: id, Group: g, Expires: noon.Add(time.Hour)}}
}

func TestRolloutsOfReleasesMoveByLegalStepsAndGiveAssignments(t *testing.T) {
	start := rolloutOf("ro1", fleet.DefaultGroup)
	active := []command.Body{start, moved("ro1", fleet.NodeRolloutValidating), moved("ro1", fleet.NodeRolloutReady), moved("ro1", fleet.NodeRolloutActive)}
	twice := rolloutOf("ro2", fleet.DefaultGroup)
	twice.Rollout.Updates[1].Node = "n1"
	instead := rolloutOf("ro2", fleet.DefaultGroup)
	instead.Supersede = true
	stale := moved("ro1", fleet.NodeRolloutValidating)
	stale.IfRevision = 1 << 40
	patch := rolloutOf("ro1", fleet.DefaultGroup)
	patch.Rollout.To = fleet.ListedRelease{Kind: fleet.ReleaseHostPatch, Version: "july", Digest: start.Rollout.To.Digest}
	patched := append([]command.Body{patch}, active[1:]...)
	unnamed := rolloutOf("ro1", fleet.DefaultGroup)
	unnamed.Rollout.To.Version = "july"
	late := freeze("f1", "")
	late.Freeze.Expires = noon
	bad := command.RolloutPolicyPut{Group: fleet.DefaultGroup, Policy: fleet.DefaultRolloutPolicy()}
	bad.Policy.Waves[3].Percent = 50
	stable := func(want ...fleet.ListedRelease) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if diff := cmp.Diff(want, v.Updates(fleet.DefaultGroup).Stable, cmpopts.EquateEmpty()); diff != "" {
				t.Error(diff)
			}
		}
	}
	run(t, []testCase{
		{name: "one starts", when: start, object: "node_rollout/ro1"},
		{name: "a node has one turn", when: twice, refused: fleet.ErrInvalid, says: "each node waits in one wave"},
		{name: "nodes that the client owns get none", given: []command.Body{command.GroupPut{Put: command.Put{Create: true}, Name: "onprem", Spec: fleet.GroupSpec{Form: fleet.OnPremise}}}, when: rolloutOf("ro1", "onprem"), refused: fleet.ErrDenied, says: "the client owns"},
		{name: "one takes the place of another", given: active, when: instead, object: "node_rollout/ro2", then: func(t *testing.T, v *state.View) {
			if r, _ := v.NodeRollout("ro1"); r.State != fleet.NodeRolloutSuperseded {
				t.Errorf("ro1 is %s", r.State)
			}
		}},
		{name: "a step that none may take", given: []command.Body{start}, when: moved("ro1", fleet.NodeRolloutSucceeded), refused: fleet.ErrConflict, says: "cannot become"},
		{name: "a step from a state that is over", given: []command.Body{start}, when: stale, refused: fleet.ErrChanged},
		{name: "a node gets its assignment", given: active, when: moved("ro1", fleet.NodeRolloutActive, fleet.NodeUpdate{Node: "n1", State: fleet.NodeUpdateAssigned}), entries: -1, then: func(t *testing.T, v *state.View) {
			a, _ := v.Assignment("n1")
			if err := a.Validate(); err != nil || a.Step != fleet.StepStage || a.Release != "1.1.0" || a.Version.Generation != v.Index() {
				t.Errorf("%+v: %v", a, err)
			}
			if _, ok := v.Assignment("n2"); ok {
				t.Error("n2 is not asked yet")
			}
		}},
		{name: "a good release is the stable one", given: active, when: moved("ro1", fleet.NodeRolloutSucceeded), then: stable(start.Rollout.To)},
		{name: "one that was undone is not", given: append(active[:4:4], moved("ro1", fleet.NodeRolloutSucceeded)), when: moved("ro1", fleet.NodeRolloutHalted), then: stable()},
		{name: "there is no way back to a patch plan", given: patched, when: moved("ro1", fleet.NodeRolloutSucceeded), then: stable()},
		{name: "a patch plan is no release of the programs", when: unnamed, refused: fleet.ErrInvalid, says: "not a version"},
		{name: "the policy is written", when: command.RolloutPolicyPut{Group: fleet.DefaultGroup, Policy: fleet.DefaultRolloutPolicy()}, object: "rollout_policy/default"},
		{name: "a policy reaches all nodes", when: bad, refused: fleet.ErrInvalid, says: "the last wave"},
		{name: "a finding", when: finding("1.1.0", fleet.FindingCritical), object: "release_finding/1.1.0/cve-1"},
		{name: "a finding as bad as nothing", when: finding("1.1.0", "bad"), refused: fleet.ErrInvalid, says: "not a severity"},
		{name: "a release with a critical hole", given: []command.Body{finding("1.1.0", fleet.FindingCritical)}, when: start, refused: fleet.ErrConflict, says: "cve-1 (critical) of release 1.1.0 is open"},
		{name: "a release with a lesser one", given: []command.Body{finding("1.1.0", fleet.FindingHigh)}, when: start, object: "node_rollout/ro1"},
		{name: "the hole of another release", given: []command.Body{finding("1.0.0", fleet.FindingCritical)}, when: start, object: "node_rollout/ro1"},
		{name: "a hole that is none", given: []command.Body{finding("1.1.0", fleet.FindingCritical), command.ReleaseFindingClose{ID: "1.1.0/cve-1"}}, when: start, object: "node_rollout/ro1"},
		{name: "in spite of the hole", given: []command.Body{finding("1.1.0", fleet.FindingCritical)}, when: command.NodeRolloutStart{Rollout: start.Rollout, IgnoreFindings: true}, object: "node_rollout/ro1", then: func(t *testing.T, v *state.View) {
			if r, _ := v.NodeRollout("ro1"); !cmp.Equal(r.IgnoredFindings, []string{"cve-1"}) {
				t.Errorf("it does not say in spite of what it started: %v", r.IgnoredFindings)
			}
		}},
		{name: "a finding that there is not", when: command.ReleaseFindingClose{ID: "1.1.0/cve-1"}, refused: fleet.ErrNotFound},
		{name: "a freeze", when: freeze("f1", ""), object: "freeze/f1"},
		{name: "a freeze ends", when: late, refused: fleet.ErrInvalid, says: "ends by itself"},
		{name: "a freeze is lifted", given: []command.Body{freeze("f1", "")}, when: command.FreezeDelete{ID: "f1"}, object: "freeze/f1"},
		{name: "a freeze that there is not", when: command.FreezeDelete{ID: "f1"}, refused: fleet.ErrNotFound},
	})
}
