package consensus_test

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestRemove_LeaderTransfersFirst(t *testing.T) {
	ms := cluster(t, 2, nil)
	leader, other := ms[0], ms[1]
	apply(t, leader, "before")
	want, err := leader.Servers()
	if err != nil {
		t.Fatal(err)
	}
	if err := leader.Remove(t.Context(), "m1"); !errors.Is(err, fleet.ErrNotLeader) || !errors.Is(err, fleet.ErrUnavailable) {
		t.Fatalf("Remove(leader) = %v, want ErrNotLeader and ErrUnavailable", err)
	}
	if next := leaderOf(t, ms...); next != other {
		t.Fatalf("leader = %s, want m2", next.options.Member)
	}
	for _, m := range ms {
		if got, err := m.Servers(); err != nil || !cmp.Equal(want, got) {
			t.Errorf("%s: Servers() = %v, %v, want an unchanged configuration", m.options.Member, got, err)
		}
	}
	if err := other.Remove(t.Context(), "m1"); err != nil {
		t.Fatal(err)
	}
	leader.crash(t)
	apply(t, other, "after")
}

func TestRemove_LeaderWithoutSuccessor(t *testing.T) {
	ms := cluster(t, 2, nil)
	leader, other := ms[0], ms[1]
	apply(t, leader, "before")
	want, err := leader.Servers()
	if err != nil {
		t.Fatal(err)
	}
	other.crash(t)
	if err := leader.Remove(t.Context(), "m1"); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("Remove(leader) = %v, want ErrUnavailable", err)
	}
	// The rejected removal must not be in the log, or no member could win an election after the restart.
	leader.crash(t)
	leader = start(t, leader.options)
	if got, err := leader.Servers(); err != nil || !cmp.Equal(want, got) {
		t.Errorf("Servers() = %v, %v, want an unchanged configuration", got, err)
	}
	other = start(t, other.options)
	apply(t, leaderOf(t, leader, other), "after")
}
