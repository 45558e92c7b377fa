package fsm_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestGroupRekey(t *testing.T) {
	next := func(from uint64, cause fleet.EpochCause, n fleet.NodeID) command.GroupRekey {
		return command.GroupRekey{Group: "default", From: from, Cause: cause, Node: n}
	}
	wantEpoch := func(number uint64, cause fleet.EpochCause, n fleet.NodeID, rekeyed bool) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			e := v.Epoch("default")
			got, want := []any{e.Number, e.Cause, e.Node, e.RekeyedBefore > 0}, []any{number, cause, n, rekeyed}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Error(diff)
			}
			if c, _ := v.Certificate("a.example.com"); e.NeedsRekey(c.Certificate) != rekeyed {
				t.Errorf("certificate needs rekey = %v, want the opposite", !rekeyed)
			}
		}
	}
	rekey := with(next(1, fleet.EpochRekey, ""), func(b *command.GroupRekey) { b.Certificates = true })
	revoked := []command.Body{command.NodeRevoke{ID: "n1"}}
	runCases(t, []testCase{
		{name: "daily rotation", when: next(1, fleet.EpochDaily, ""), object: "group/default/keys", then: wantEpoch(2, fleet.EpochDaily, "", false)},
		{name: "second rotation", given: []command.Body{next(1, fleet.EpochDaily, "")}, when: next(2, fleet.EpochDaily, ""), object: "group/default/keys", then: wantEpoch(3, fleet.EpochDaily, "", false)},
		{name: "node revoked", given: revoked, when: next(1, fleet.EpochEvicted, "n1"), object: "group/default/keys", then: wantEpoch(2, fleet.EpochEvicted, "n1", false)},
		{name: "node not revoked", when: next(1, fleet.EpochEvicted, "n1"), wantErr: fleet.ErrInvalid, errContains: `node "n1" is not revoked`},
		{name: "manual rotation", when: next(1, fleet.EpochRekey, ""), object: "group/default/keys", then: wantEpoch(2, fleet.EpochRekey, "", false)},
		{name: "manual rotation with certificates", when: rekey, object: "group/default/keys", then: wantEpoch(2, fleet.EpochRekey, "", true)},
		{name: "certificate rekey survives next epoch", given: []command.Body{rekey}, when: next(2, fleet.EpochDaily, ""), object: "group/default/keys", then: wantEpoch(3, fleet.EpochDaily, "", true)},
		{name: "concurrent rotation", given: []command.Body{next(1, fleet.EpochDaily, "")}, when: next(1, fleet.EpochDaily, ""), wantErr: fleet.ErrChanged, errContains: "in epoch 2, not 1", then: wantEpoch(2, fleet.EpochDaily, "", false)},
		{name: "skipped epoch", when: next(2, fleet.EpochDaily, ""), wantErr: fleet.ErrChanged, errContains: "in epoch 1, not 2", then: wantEpoch(1, fleet.EpochFirst, "", false)},
		{name: "invalid cause", when: next(1, "whim", ""), wantErr: fleet.ErrInvalid, errContains: `"whim" is not a valid cause`},
		{name: "unknown group", when: with(next(1, fleet.EpochDaily, ""), func(b *command.GroupRekey) { b.Group = "nowhere" }), wantErr: fleet.ErrNotFound, errContains: "node group nowhere"},
	})
}
