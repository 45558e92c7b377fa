package controlplane

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// state measures the cost of a large state: restore time and write stalls during snapshots.
func (r *run) state(ctx context.Context) error {
	n := bench.Pick(r.env, 1_000_000, 50_000, 5_000)
	r.env.Logf("seeding %d objects", n)
	c, err := r.env.NewMembers(ctx, "state")
	if err != nil {
		return err
	}
	if err := r.env.Seed(ctx, c.All[0], func(s *state.Store) error { fill(s, n); return nil }); err != nil {
		return err
	}
	r.env.Logf("restore")
	start := time.Now()
	if err := c.All[0].Start(ctx); err != nil {
		return err
	}
	r.rep.Add("restore of the state", time.Since(start).Seconds(), "s", report.AtMost(30),
		fmt.Sprintf("%d objects; from process start to ready", n))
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
	r.rep.Add("two members receive the state", time.Since(start).Seconds(), "s", report.Bound{},
		"from join to voter, sequentially, over the network")
	if err := r.snapshots(ctx, c); err != nil {
		return err
	}
	return c.Stop(ctx)
}

// checkSeeded verifies that every member has the first seeded host.
func checkSeeded(ctx context.Context, c *localfleet.Members) error {
	w, err := newRawClient(c)
	if err != nil {
		return err
	}
	for _, m := range c.All {
		if err := w.do(ctx, 0, m, http.MethodGet,
			"/v1/tenants/"+tenant(0)+"/hosts/"+string(seedHost(0))+"?consistency=stale", ""); err != nil {
			return fmt.Errorf("member %s is missing the seeded state: %w", m.ID, err)
		}
	}
	return nil
}

// seedTenants is the number of tenants that fill creates. The API load updates the same tenants.
const seedTenants = objects

func seedHost(i int) fleet.HostName {
	return fleet.HostName(fmt.Sprintf("h%d.customer-%d.example", i, i%seedTenants))
}

// fill adds n objects: the tenants, plus equal numbers of hosts, labels and rules. It adds no audit entries, because
// old entries are archived out of the state.
func fill(store *state.Store, n int) {
	tx := store.Write()
	defer tx.Abort()
	now := time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC)
	meta := fleet.Meta{Revision: 1, CreatedAt: now, UpdatedAt: now}
	for i := range seedTenants {
		tx.PutTenant(fleet.Tenant{
			ID:   fleet.TenantID(tenant(i)),
			Spec: fleet.TenantSpec{Name: "load", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup}, Meta: meta,
		})
	}
	for i := range (n - seedTenants) / 3 {
		owner, name := fleet.TenantID(tenant(i)), seedHost(i)
		label := fmt.Sprintf("l%011d", i)
		spec := fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.10"}}}
		tx.PutHost(fleet.Host{Name: name, Tenant: owner, Spec: spec, Desired: fleet.HostDesired{Label: label}, Meta: meta})
		tx.PutLabel(fleet.Label{Label: label, Host: name})
		tx.PutRule(fleet.Rule{
			ID: fleet.RuleID(fmt.Sprintf("r-%011d", i)), Tenant: owner, Meta: meta,
			Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "union.+select", AttackType: fleet.AttackCustom},
		})
	}
	tx.Commit()
}

const (
	// stateClients clients write during snapshots, each waiting statePause between writes.
	stateClients = 8
	statePause   = 5 * time.Millisecond
	// snapshotTimeout limits the wait for the leader's snapshot. A member checks only every one to two minutes whether
	// a snapshot is due, and then writes the snapshot slowly.
	snapshotTimeout = 5 * time.Minute
	// snapshotTick is the polling interval for snapshots in progress.
	snapshotTick = 4 * time.Millisecond
)

// span is a time interval.
type span struct{ from, to time.Time }

// overlaps reports whether the intervals intersect.
func (s span) overlaps(o span) bool { return s.from.Before(o.to) && o.from.Before(s.to) }

func (s span) length() time.Duration { return s.to.Sub(s.from) }

// snapshotTimes records when the members took snapshots.
type snapshotTimes struct {
	// leader is the leader's first complete snapshot. quiet holds the intervals in which no member took a snapshot.
	leader span
	quiet  []span
	// taken counts the snapshots of all members.
	taken int
}

func total(ss []span) (d time.Duration) {
	for _, s := range ss {
		d += s.length()
	}
	return d
}

// hasBaseline reports whether the quiet time is at least as long as the leader's snapshot.
func (w *snapshotTimes) hasBaseline() bool {
	return w.leader.length() > 0 && total(w.quiet) >= w.leader.length()
}

// snapshots writes until the leader has taken a snapshot, then compares write latency during the snapshot with an
// equally long period without snapshots.
func (r *run) snapshots(ctx context.Context, c *localfleet.Members) error {
	w, err := newRawClient(c)
	if err != nil {
		return err
	}
	leader, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	r.env.Logf("writing during a leader snapshot and for an equal time without one")
	run, stop := context.WithTimeout(ctx, snapshotTimeout)
	defer stop()
	var seen snapshotTimes
	var watchErr error
	var watch sync.WaitGroup
	watch.Go(func() {
		defer stop()
		seen, watchErr = watchSnapshots(run, c.All, leader)
	})
	writes := make([][]span, stateClients)
	failed := make([]error, stateClients)
	for n := range stateClients {
		watch.Go(func() {
			for i := 0; run.Err() == nil; i++ {
				s := span{from: time.Now()}
				if err := w.write(ctx, n, i, leader); err != nil {
					failed[n] = err
				}
				s.to = time.Now()
				writes[n] = append(writes[n], s)
				pauseFor(run, statePause)
			}
		})
	}
	watch.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	const name = "longest wait for a snapshot"
	if watchErr != nil {
		r.rep.Fail(name, "ms", watchErr.Error())
		return nil
	}
	r.compare(name, slices.Concat(writes...), seen)
	for _, err := range failed {
		if err != nil {
			r.rep.Fail("writes during a snapshot", "", err.Error())
			break
		}
	}
	return nil
}

// compare reports how much slower the worst write during the leader's snapshot was than the worst write in the most
// recent quiet period of equal length.
func (r *run) compare(name string, writes []span, seen snapshotTimes) {
	quiet := lastSpans(seen.quiet, seen.leader.length())
	within := func(s span, of []span) bool { return slices.ContainsFunc(of, s.overlaps) }
	var in, out bench.Samples
	for _, s := range writes {
		switch {
		case s.overlaps(seen.leader):
			in = append(in, s.length())
		case within(s, quiet):
			out = append(out, s.length())
		}
	}
	in.Sorted()
	out.Sorted()
	format := func(s bench.Samples) string {
		return fmt.Sprintf("%d writes, p50 %.1f ms, p99 %.1f ms, worst %.1f ms", len(s), bench.Millis(s.Quantile(0.5)),
			bench.Millis(s.Quantile(0.99)), bench.Millis(s.Max()))
	}
	r.rep.Add(name, max(0, bench.Millis(in.Max()-out.Max())), "ms", report.AtMost(50),
		fmt.Sprintf("worst write during the leader's snapshot (%.1f s: %s) minus the worst write in an equal time "+
			"without snapshots (%s); %d snapshots in total",
			seen.leader.length().Seconds(), format(in), format(out), seen.taken))
}

// lastSpans returns the most recent spans, trimmed to the given total length.
func lastSpans(ss []span, length time.Duration) (out []span) {
	for _, s := range slices.Backward(ss) {
		if length <= 0 {
			break
		}
		s.from = s.to.Add(-min(length, s.length()))
		length -= s.length()
		out = append(out, s)
	}
	return out
}

// watchSnapshots polls all members until the leader has taken a snapshot and an equal quiet time has passed. Raft
// writes a snapshot to a directory with the suffix .tmp and then renames it.
func watchSnapshots(ctx context.Context, all []*localfleet.Member, leader *localfleet.Member) (snapshotTimes, error) {
	var w snapshotTimes
	since := make([]time.Time, len(all)) // start of each member's current snapshot
	tick := time.NewTicker(snapshotTick)
	defer tick.Stop()
	quietSince := time.Now() // start of the current quiet period
	for {
		now, quiet := time.Now(), true
		for i, m := range all {
			tmp, err := filepath.Glob(filepath.Join(m.Data(), "raft", "snapshots", "*.tmp"))
			if err != nil {
				return w, err
			}
			taking, wasTaking := len(tmp) > 0, !since[i].IsZero()
			switch {
			case taking && !wasTaking:
				since[i] = now
			case wasTaking && !taking:
				w.taken++
				if m == leader && w.leader.length() == 0 {
					w.leader = span{since[i], now}
				}
				since[i] = time.Time{}
			}
			quiet = quiet && !taking
		}
		current := w
		switch {
		case !quiet && !quietSince.IsZero():
			w.quiet = append(w.quiet, span{quietSince, now})
			quietSince = time.Time{}
		case quiet && quietSince.IsZero():
			quietSince = now
		case quiet:
			current.quiet = append(slices.Clone(w.quiet), span{quietSince, now})
		}
		if current.hasBaseline() {
			return current, nil
		}
		select {
		case <-ctx.Done():
			return w, fmt.Errorf(
				"no leader snapshot with an equal quiet period within %s: %d snapshots taken, %s without a snapshot",
				snapshotTimeout, w.taken, total(w.quiet))
		case <-tick.C:
		}
	}
}
