package nodes

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// recordSetMinInterval is the minimum time between passes. recordSetRefreshInterval is the minimum time between
	// scans of the hosts that are restricted to regions.
	recordSetMinInterval     = 50 * time.Millisecond
	recordSetRefreshInterval = time.Second
	// recordSetIdleFactor is the ratio of idle time to the duration of a pass. It limits CPU use, because a pass visits
	// all nodes and any node report can trigger a pass.
	recordSetIdleFactor = 10
	// recordSetsPerCommand limits the record sets in one command.
	recordSetsPerCommand = 32
)

// RecordSetLoop decides which nodes are in DNS. It maintains one record set per group and per combination of regions to
// which hosts are restricted.
//
// dns.Advance computes each record set. The result is stored together with the bake deadlines of recovering nodes, so a
// new leader resumes from it. Without quorum, members keep serving the last committed record sets.
type RecordSetLoop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Bake is how long a removed node must be healthy before it returns to DNS.
	Bake   time.Duration
	Logger *slog.Logger
	Now    func() time.Time
}

// desiredRecordSets lists the record sets that should exist as of a log index.
type desiredRecordSets struct {
	sets  map[string]fleet.DNSSet
	index uint64
	at    time.Time
	known bool
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *RecordSetLoop) Run(ctx context.Context) error {
	var w desiredRecordSets
	for {
		ws := l.State.Watch(state.Nodes, state.Regions, state.DNSSets, state.Hosts, state.Tenants, state.Groups)
		later := l.refresh(&w)
		start := l.Now()
		wake, err := l.advanceAll(ctx, w)
		if err != nil {
			return err
		}
		if !later.IsZero() && (wake.IsZero() || later.Before(wake)) {
			wake = later
		}
		if !l.wait(ctx, ws.WatchCtx, wake, min(max(recordSetMinInterval, recordSetIdleFactor*l.Now().Sub(start)),
			recordSetRefreshInterval)) {
			return nil
		}
	}
}

// wait blocks until the state changes or wake is reached, and then for delay. It returns false if ctx is canceled.
func (l *RecordSetLoop) wait(
	ctx context.Context, changed func(context.Context) error, wake time.Time, delay time.Duration,
) bool {
	until, cancel := ctx, context.CancelFunc(func() {})
	if !wake.IsZero() {
		until, cancel = context.WithTimeout(ctx, max(wake.Sub(l.Now()), recordSetMinInterval))
	}
	_ = changed(until) // ctx is checked below
	cancel()
	return retry.Sleep(ctx, delay)
}

// refresh updates the list of required record sets. It is rate-limited, and returns the time to retry if it had to skip
// an update.
func (l *RecordSetLoop) refresh(w *desiredRecordSets) time.Time {
	now := l.Now()
	if w.known && l.State.ChangedAt(state.Hosts, state.Tenants, state.Groups) <= w.index {
		return time.Time{}
	}
	if next := w.at.Add(recordSetRefreshInterval); w.known && now.Before(next) && now.After(w.at) {
		return next
	}
	v := l.State.Read()
	*w = desiredRecordSets{sets: map[string]fleet.DNSSet{}, index: v.Index(), at: now, known: true}
	for _, g := range v.Groups() {
		key := fleet.DNSSetKey(g.Name, nil)
		w.sets[key] = fleet.DNSSet{Key: key, Group: g.Name}
	}
	groups := map[fleet.TenantID]fleet.GroupName{}
	for _, t := range v.Tenants() {
		groups[t.ID] = t.Spec.Group
	}
	for _, h := range v.HostsInRegions() {
		g := groups[h.Tenant]
		key := fleet.DNSSetKey(g, h.Spec.Regions)
		if _, ok := w.sets[key]; !ok && len(w.sets) < fleet.MaxDNSSets {
			w.sets[key] = fleet.DNSSet{
				Key: key, Group: g, Regions: slices.Compact(slices.Sorted(slices.Values(h.Spec.Regions))),
			}
		}
	}
	return time.Time{}
}

// advanceAll advances every record set and returns the time at which the next is due.
func (l *RecordSetLoop) advanceAll(ctx context.Context, w desiredRecordSets) (time.Time, error) {
	v, now := l.State.Read(), l.Now()
	withdrawn := v.Withdrawn()
	var wake time.Time
	var changed []fleet.DNSSet
	for _, key := range slices.Sorted(maps.Keys(w.sets)) {
		set, known := v.DNSSet(key)
		if !known {
			set = w.sets[key]
		}
		next, due := dns.Advance(set, known, v.NodesIn(set.Group, set.Regions), withdrawn, l.Bake, now)
		if !due.IsZero() && (wake.IsZero() || due.Before(wake)) {
			wake = due
		}
		if !known && len(next.Nodes) == 0 && next.Frozen == nil || sameRecordSet(set, next) {
			continue
		}
		l.logChanges(ctx, set, next)
		changed = append(changed, next)
	}
	var removed []string
	for _, s := range v.DNSSets() {
		if _, ok := w.sets[s.Key]; !ok {
			removed = append(removed, s.Key)
		}
	}
	for part := range slices.Chunk(changed, recordSetsPerCommand) {
		if err := l.propose(ctx, command.DNSSetsPut{Sets: part}, now); err != nil {
			return wake, err
		}
	}
	if len(removed) == 0 {
		return wake, nil
	}
	return wake, l.propose(ctx, command.DNSSetsPut{Removed: removed}, now)
}

func sameRecordSet(a, b fleet.DNSSet) bool {
	return slices.Equal(a.Nodes, b.Nodes) && cmp.Equal(a.Removed, b.Removed) && cmp.Equal(a.Frozen, b.Frozen)
}

func (l *RecordSetLoop) propose(ctx context.Context, b command.Body, now time.Time) error {
	if _, err := l.Proposer.Propose(ctx, leader.Header("zone", now), b); err != nil {
		return fmt.Errorf("update DNS record sets: %w", err)
	}
	return nil
}

// logChanges logs the nodes that enter or leave DNS, and when the record set is frozen or unfrozen.
func (l *RecordSetLoop) logChanges(ctx context.Context, before, after fleet.DNSSet) {
	for _, id := range after.Nodes {
		if _, present := slices.BinarySearch(before.Nodes, id); !present {
			l.Logger.InfoContext(ctx, "added node to DNS", "node", id, "set", after.Key)
		}
	}
	for _, o := range after.Removed {
		if _, present := slices.BinarySearch(before.Nodes, o.Node); present {
			l.Logger.WarnContext(ctx, "removed node from DNS", "node", o.Node, "set", after.Key, "reason", o.Reason)
		}
	}
	switch {
	case before.Frozen == nil && after.Frozen != nil:
		l.Logger.ErrorContext(ctx, "too many unhealthy nodes; freezing DNS record set", "set", after.Key, "healthy",
			after.Frozen.Healthy, "expected", after.Frozen.Expected)
	case before.Frozen != nil && after.Frozen == nil:
		l.Logger.InfoContext(ctx, "enough nodes recovered; unfreezing DNS record set", "set", after.Key)
	}
}
