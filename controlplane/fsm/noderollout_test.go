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

func (d generator) nodeRollouts() command.Body {
	id := pick[fleet.RolloutID](d, "ro1", "ro1", "ro1", "ro2")
	switch d.IntN(12) {
	case 10:
		return incident(pick(d, "in-1", "in-2"), fleet.IncidentSpec{Group: d.group(), HoldsRollouts: d.IntN(2) == 0})
	case 11:
		return command.IncidentAdvance{
			ID:      pick(d, "in-1", "in-2"),
			To:      pick(d, fleet.IncidentAcknowledged, fleet.IncidentMitigated, fleet.IncidentResolved),
			Tenants: pick(d, nil, []fleet.TenantID{d.tenant()}),
		}
	case 0, 1:
		b := startRollout(id, d.group())
		b.Supersede = d.IntN(2) == 0
		return b
	case 2:
		return command.RolloutPolicyPut{
			Group: d.group(), IfRevision: d.put().IfRevision, Policy: fleet.DefaultRolloutPolicy(),
		}
	case 3:
		return freeze(pick(d, "f1", "f2"), d.group())
	case 4:
		return command.FreezeDelete{ID: pick(d, "f1", "f2")}
	case 8:
		return finding("1.1.0", pick(d, fleet.FindingHigh, fleet.FindingCritical))
	case 9:
		return command.ReleaseFindingClose{ID: "1.1.0/cve-1"}
	}
	state := pick(d, fleet.NodeRolloutValidating, fleet.NodeRolloutValidating, fleet.NodeRolloutReady,
		fleet.NodeRolloutActive, fleet.NodeRolloutSucceeded, fleet.NodeRolloutHalted)
	return advanceRollout(id, state, fleet.NodeUpdate{
		Node: "n1", State: pick(d, fleet.NodeUpdateAssigned, fleet.NodeUpdateWaiting),
	})
}

// startRollout returns a command that rolls out release 1.1.0 to node n1 and then to n2.
func startRollout(id fleet.RolloutID, g fleet.GroupName) command.NodeRolloutStart {
	return command.NodeRolloutStart{Rollout: fleet.NodeRollout{
		ID: id, Group: g, To: fleet.ListedRelease{Version: "1.1.0", Digest: fleet.DigestOf([]byte("1.1.0"))},
		Policy: fleet.DefaultRolloutPolicy(),
		NodeUpdates: []fleet.NodeUpdate{
			{Node: "n1", State: fleet.NodeUpdateWaiting}, {Node: "n2", Wave: 1, State: fleet.NodeUpdateWaiting},
		},
	}}
}

func advanceRollout(id fleet.RolloutID, to fleet.NodeRolloutState, updates ...fleet.NodeUpdate) command.NodeRolloutAdvance {
	return command.NodeRolloutAdvance{
		ID: id, Change: fleet.RolloutChange{RolloutProgress: fleet.RolloutProgress{State: to}, NodeUpdates: updates},
	}
}

func finding(release string, s fleet.FindingSeverity) command.ReleaseFindingPut {
	return command.ReleaseFindingPut{Finding: fleet.ReleaseFinding{Release: release, Name: "cve-1", Severity: s}}
}

func freeze(id string, g fleet.GroupName) command.FreezePut {
	return command.FreezePut{Freeze: fleet.Freeze{ID: id, Group: g, Expires: noon.Add(time.Hour)}}
}

func TestNodeRollouts(t *testing.T) {
	start := startRollout("ro1", fleet.DefaultGroup)
	active := []command.Body{
		start, advanceRollout("ro1", fleet.NodeRolloutValidating), advanceRollout("ro1", fleet.NodeRolloutReady),
		advanceRollout("ro1", fleet.NodeRolloutActive),
	}
	duplicate := startRollout("ro2", fleet.DefaultGroup)
	duplicate.Rollout.NodeUpdates[1].Node = "n1"
	superseding := startRollout("ro2", fleet.DefaultGroup)
	superseding.Supersede = true
	stale := advanceRollout("ro1", fleet.NodeRolloutValidating)
	stale.IfRevision = 1 << 40
	patch := startRollout("ro1", fleet.DefaultGroup)
	patch.Rollout.To = fleet.ListedRelease{Kind: fleet.ReleaseOSPatch, Version: "july", Digest: start.Rollout.To.Digest}
	patched := append([]command.Body{patch}, active[1:]...)
	unnamed := startRollout("ro1", fleet.DefaultGroup)
	unnamed.Rollout.To.Version = "july"
	late := freeze("f1", "")
	late.Freeze.Expires = noon
	bad := command.RolloutPolicyPut{Group: fleet.DefaultGroup, Policy: fleet.DefaultRolloutPolicy()}
	bad.Policy.Waves[3].Percent = 50
	wantStable := func(want ...fleet.ListedRelease) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if diff := cmp.Diff(want, v.Updates(fleet.DefaultGroup).Stable, cmpopts.EquateEmpty()); diff != "" {
				t.Error(diff)
			}
		}
	}
	runCases(t, []testCase{
		{name: "start", when: start, object: "node_rollout/ro1"},
		{name: "duplicate node", when: duplicate, wantErr: fleet.ErrInvalid, errContains: "waiting in exactly one wave"},
		{
			name: "client-owned group", given: []command.Body{
				command.GroupPut{
					Put: command.Put{Create: true}, Name: "onprem", Spec: fleet.GroupSpec{Form: fleet.OnPremise},
				},
			}, when: startRollout("ro1", "onprem"), wantErr: fleet.ErrDenied, errContains: "the client owns",
		},
		{
			name: "supersede", given: active, when: superseding, object: "node_rollout/ro2",
			then: func(t *testing.T, v *state.View) {
				if r, _ := v.NodeRollout("ro1"); r.State != fleet.NodeRolloutSuperseded {
					t.Errorf("ro1 is %s, want superseded", r.State)
				}
			},
		},
		{
			name: "illegal transition", given: []command.Body{start},
			when: advanceRollout("ro1", fleet.NodeRolloutSucceeded), wantErr: fleet.ErrConflict, errContains: "cannot become",
		},
		{name: "stale revision", given: []command.Body{start}, when: stale, wantErr: fleet.ErrChanged},
		{
			name:  "creates assignment",
			given: active,
			when: advanceRollout("ro1", fleet.NodeRolloutActive,
				fleet.NodeUpdate{Node: "n1", State: fleet.NodeUpdateAssigned}), entries: -1,
			then: func(t *testing.T, v *state.View) {
				a, _ := v.Assignment("n1")
				if err := a.Validate(); err != nil || a.Step != fleet.StepStage || a.Release != "1.1.0" ||
					a.Version.Generation != v.Index() {
					t.Errorf("%+v: %v", a, err)
				}
				if _, ok := v.Assignment("n2"); ok {
					t.Error("n2 has an assignment before its wave")
				}
			},
		},
		{
			name: "success marks release stable", given: active,
			when: advanceRollout("ro1", fleet.NodeRolloutSucceeded), then: wantStable(start.Rollout.To),
		},
		{
			name:  "rollback unmarks release",
			given: append(active[:4:4], advanceRollout("ro1", fleet.NodeRolloutSucceeded)),
			when:  advanceRollout("ro1", fleet.NodeRolloutHalted), then: wantStable(),
		},
		{
			name: "patch plan is never stable", given: patched, when: advanceRollout("ro1", fleet.NodeRolloutSucceeded),
			then: wantStable(),
		},
		{name: "invalid version", when: unnamed, wantErr: fleet.ErrInvalid, errContains: "not a version"},
		{
			name:   "put policy",
			when:   command.RolloutPolicyPut{Group: fleet.DefaultGroup, Policy: fleet.DefaultRolloutPolicy()},
			object: "rollout_policy/default",
		},
		{name: "policy does not reach all nodes", when: bad, wantErr: fleet.ErrInvalid, errContains: "the last wave"},
		{name: "put finding", when: finding("1.1.0", fleet.FindingCritical), object: "release_finding/1.1.0/cve-1"},
		{
			name: "finding with invalid severity", when: finding("1.1.0", "bad"), wantErr: fleet.ErrInvalid,
			errContains: "not a severity",
		},
		{
			name: "critical finding blocks start", given: []command.Body{finding("1.1.0", fleet.FindingCritical)},
			when: start, wantErr: fleet.ErrConflict, errContains: "cve-1 (critical) of release 1.1.0 is open",
		},
		{
			name: "high finding does not block", given: []command.Body{finding("1.1.0", fleet.FindingHigh)},
			when: start, object: "node_rollout/ro1",
		},
		{
			name: "finding of another release", given: []command.Body{finding("1.0.0", fleet.FindingCritical)},
			when: start, object: "node_rollout/ro1",
		},
		{
			name: "closed finding",
			given: []command.Body{
				finding("1.1.0", fleet.FindingCritical), command.ReleaseFindingClose{ID: "1.1.0/cve-1"},
			}, when: start, object: "node_rollout/ro1",
		},
		{
			name: "ignore findings", given: []command.Body{finding("1.1.0", fleet.FindingCritical)},
			when: command.NodeRolloutStart{Rollout: start.Rollout, IgnoreFindings: true}, object: "node_rollout/ro1",
			then: func(t *testing.T, v *state.View) {
				if r, _ := v.NodeRollout("ro1"); !cmp.Equal(r.IgnoredFindings, []string{"cve-1"}) {
					t.Errorf("ignored findings = %v, want [cve-1]", r.IgnoredFindings)
				}
			},
		},
		{name: "close unknown finding", when: command.ReleaseFindingClose{ID: "1.1.0/cve-1"}, wantErr: fleet.ErrNotFound},
		{name: "create freeze", when: freeze("f1", ""), object: "freeze/f1"},
		{name: "freeze already expired", when: late, wantErr: fleet.ErrInvalid, errContains: "must expire"},
		{
			name: "lift freeze", given: []command.Body{freeze("f1", "")}, when: command.FreezeDelete{ID: "f1"},
			object: "freeze/f1",
		},
		{name: "lift unknown freeze", when: command.FreezeDelete{ID: "f1"}, wantErr: fleet.ErrNotFound},
	})
}
