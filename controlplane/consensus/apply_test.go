package consensus_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// addNonvoter adds m4 to the cluster without a vote.
func (b *bubble) addNonvoter(t *testing.T) {
	t.Helper()
	_, transport := raft.NewInmemTransport("")
	fsm := &listFSM{}
	n, err := consensus.OpenInMemory(consensus.Options{Member: "m4", FSM: fsm, Telemetry: observability.Discard()}, transport)
	if err != nil {
		t.Fatal(err)
	}
	b.nodes, b.fsms, b.transports = append(b.nodes, n), append(b.fsms, fsm), append(b.transports, transport)
	b.reconnect(len(b.nodes) - 1)
	if err := b.nodes[0].AddNonvoter(t.Context(), "m4", n.Addr()); err != nil {
		t.Fatal(err)
	}
	settle()
}

// A linearizable read needs a majority of the voters (Ongaro, "Consensus: Bridging Theory and Practice", section 6.4).
// VerifyLeader in hashicorp/raft 1.7.3 also counts the responses of nonvoters.
func TestReadIndex_OnlyVotersConfirm(t *testing.T) {
	for _, tt := range []struct {
		name        string
		unreachable []int
		want        error
	}{
		{"all members", nil, nil},
		{"one voter unreachable", []int{1}, nil},
		{"one voter and the nonvoter unreachable", []int{1, 3}, nil},
		{"only the nonvoter reachable", []int{1, 2}, fleet.ErrUnavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBubble(t)
				defer b.close(t)
				b.addNonvoter(t)
				leader := b.nodes[0]
				_, written, err := leader.Apply(t.Context(), []byte("x"))
				if err != nil {
					t.Fatal(err)
				}
				if err := leader.WaitCaughtUp(t.Context()); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				for _, i := range tt.unreachable {
					b.partition(i)
				}
				index, err := leader.ReadIndex(t.Context())
				if !errors.Is(err, tt.want) {
					t.Fatalf("ReadIndex() error = %v, want %v", err, tt.want)
				}
				if err == nil && index < written {
					t.Errorf("ReadIndex() = %d, want at least %d", index, written)
				}
			})
		})
	}
}

func TestWaitCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		blocked := make(chan struct{})
		b.fsms[1].mu.Lock()
		b.fsms[1].blocked = blocked
		b.fsms[1].mu.Unlock()
		if err := b.nodes[1].WaitCaughtUp(t.Context()); !errors.Is(err, fleet.ErrNotLeader) {
			t.Errorf("WaitCaughtUp() on a follower = %v, want ErrNotLeader", err)
		}
		if _, _, err := b.nodes[0].Apply(t.Context(), []byte("x")); err != nil {
			t.Fatal(err)
		}
		if err := b.nodes[0].TransferLeadership(t.Context(), "m2"); err != nil {
			t.Fatal(err)
		}
		settle()
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := b.nodes[1].WaitCaughtUp(short); !errors.Is(err, fleet.ErrTimeout) {
			t.Errorf("WaitCaughtUp() with unapplied entries = %v, want ErrTimeout", err)
		}
		close(blocked)
		if err := b.nodes[1].WaitCaughtUp(t.Context()); err != nil || !b.fsms[1].contains("x")() {
			t.Errorf("WaitCaughtUp() = %v with commands %v, want nil and x applied", err, b.fsms[1].all())
		}
		before := b.nodes[1].Stats().LastIndex
		for range 100 {
			if err := b.nodes[1].WaitCaughtUp(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if after := b.nodes[1].Stats().LastIndex; after != before {
			t.Errorf("repeated WaitCaughtUp() wrote %d entries, want 0", after-before)
		}
		b.close(t)
	})
}
