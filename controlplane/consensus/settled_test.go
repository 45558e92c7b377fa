package consensus_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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
