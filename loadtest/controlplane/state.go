package controlplane

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// state measures the cost of a large state: restore time and write stalls during snapshots.
func (r *run) state(ctx context.Context) error {
	n := harness.Pick(r.env, 1_000_000, 50_000, 5_000)
	r.env.Logf("seeding %d objects", n)
	c, err := r.env.NewMembers(ctx, "state")
	if err != nil {
		return err
	}
	if err := c.All[0].Seed(ctx, func(s *state.Store) error { fill(s, n); return nil }); err != nil {
		return err
	}
	r.env.Logf("restore")
	start := time.Now()
	if err := c.All[0].Start(ctx); err != nil {
		return err
	}
	r.rep.Add("restore of the state", time.Since(start).Seconds(), "s", report.AtMost(30), fmt.Sprintf("%d objects; from process start to ready", n))
	if r.env.Short || r.env.Smoke {
		return c.Stop(ctx) // snapshots are too infrequent for a short run
	}
	r.env.Logf("joining two members")
	start = time.Now()
	for range members - 1 {
		m, err := c.Join(ctx, "state")
		if err != nil {
			return err
		}
		// Join sequentially, because a voter that has not received the state cannot contribute to the quorum.
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
		if err := c.WaitCaughtUp(ctx); err != nil {
			return err
		}
	}
	if err := checkSeeded(ctx, c); err != nil {
		return err
	}
	r.rep.Add("two members receive the state", time.Since(start).Seconds(), "s", report.Bound{}, "from join to voter, sequentially, over the network")
	if err := r.snapshots(ctx, c); err != nil {
		return err
	}
	return c.Stop(ctx)
}

// checkSeeded verifies that every member has the first seeded host.
func checkSeeded(ctx context.Context, c *harness.Members) error {
	w, err := newRawClient(c)
	if err != nil {
		return err
	}
	for _, m := range c.All {
		if err := w.do(ctx, 0, m, http.MethodGet, "/v1/tenants/"+tenant(0)+"/hosts/"+string(seedHost(0))+"?consistency=stale", ""); err != nil {
			return fmt.Errorf("member %s is missing the seeded state: %w", m.ID, err)
		}
	}
	return nil
}
