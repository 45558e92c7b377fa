package hosts_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// watchExclusions returns a channel of the challenges that exclude nodes from DNS.
func (w *fixture) watchExclusions() <-chan fleet.Challenge {
	seen := make(chan fleet.Challenge, 16)
	w.background(func(ctx context.Context) error {
		var known []string
		for ctx.Err() == nil {
			ws := w.state.Watch(state.Challenges)
			for _, c := range w.state.Read().Challenges() {
				if c.Exclusion != nil && !slices.Contains(known, c.Token) {
					known = append(known, c.Token)
					seen <- c
				}
			}
			_ = ws.WatchCtx(ctx) // the loop condition checks ctx
		}
		return nil
	})
	return seen
}

func TestChallenge_ExcludesLateNode(t *testing.T) {
	w := newFixture(t)
	w.setUnresponsive("n2", true)
	exclusions := w.watchExclusions()
	w.background(w.loop(nil).Run)
	h := w.host(t, "acme", "late.example.com", "l3")
	w.setRecords(h.Records(zone)[1])
	got := w.wait(t, h.Name, "partial deployment", func(_ *state.View, h fleet.Host) bool {
		return h.Observed.Phase == fleet.PhaseDeploying && h.Observed.Certificate.Reason == fleet.ReasonDeployPartial
	})
	if c := got.Observed.Certificate; c.State != fleet.ConditionWaiting || c.Message == "" {
		t.Errorf("certificate %+v", c)
	}
	select {
	case c := <-exclusions:
		if d := cmp.Diff([]fleet.NodeID{"n2"}, c.Exclusion.Nodes); d != "" || !c.Exclusion.Until.After(w.now()) || c.Exclusion.Until.After(w.now().Add(fleet.MaxChallengeExclusionTime)) {
			t.Errorf("%s until %s", d, c.Exclusion.Until)
		}
	case <-time.After(30 * time.Second):
		t.Fatal("late node was not excluded from DNS")
	}
	w.wait(t, h.Name, "end of the exclusion", func(v *state.View, _ fleet.Host) bool { return len(v.Challenges()) == 0 })
	if edges, _ := (zoneSource{w.state}).Label("l3"); len(edges) != 2 {
		t.Errorf("DNS has %d nodes after the challenge, want 2", len(edges))
	}
	w.setUnresponsive("n2", false)
	w.wait(t, h.Name, "active", isActive)
	if n := w.ca.Orders(); n != 1 {
		t.Errorf("got %d orders at the CA, want 1", n)
	}
}

func TestChallenge_FallsBackToDNS01(t *testing.T) {
	w := newFixture(t)
	w.setUnresponsive("n1", true)
	w.setUnresponsive("n2", true)
	exclusions := w.watchExclusions()
	w.background(w.loop(nil).Run)
	h := w.host(t, "acme", "fallback.example.com", "l4")
	w.setRecords(h.Records(zone)[1])
	w.wait(t, h.Name, "published HTTP-01 challenge", func(v *state.View, _ fleet.Host) bool {
		return len(v.ChallengesOf(h.Name, fleet.ChallengeHTTP01)) == 1
	})
	w.setRecords(h.Records(zone)[0]) // the DCV record appears while the loop waits for the nodes
	w.wait(t, h.Name, "a certificate", func(v *state.View, h fleet.Host) bool {
		_, ok := v.Certificate(h.Name)
		return ok
	})
	if n := w.ca.Orders(); n != 1 {
		t.Errorf("got %d orders at the CA, want 1", n)
	}
	select {
	case c := <-exclusions:
		t.Errorf("nodes %v were excluded although none would remain", c.Exclusion.Nodes)
	default:
	}
	w.setUnresponsive("n1", false)
	w.setUnresponsive("n2", false)
	w.wait(t, h.Name, "active", isActive)
}
