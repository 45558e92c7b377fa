// Package canary is the leader's loop that brings the tenants' own changes to their nodes by way of one node of the group.
//
// What becomes of a change is decided by package rollout; where it stands is in the state. This loop gathers what the
// canary shows, in memory: a new leader goes on from the state and watches the bake anew. It does not touch bundles and
// heads: the heads loop sees from the state what each node is to run.
package canary

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/rollout"
)

// Library knows the bundles.
type Library interface {
	// CanaryDigest is the digest of a tenant's bundle with the change that only the canary runs; false while the library is older
	// than the state at index.
	CanaryDigest(g fleet.GroupName, t fleet.TenantID, k fleet.ManifestKind, index uint64) (fleet.Digest, bool)
	Blob(d fleet.Digest) ([]byte, error)
}

// Options configure the loop. All fields are required.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	Library  Library
	// Ask has a node report at once; it must not block, and may fail: nodes report all the time.
	Ask       func(fleet.NodeID)
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

const (
	// queue bounds the reports that wait; more are dropped, the next one says the same.
	queue = 1024
	// batch bounds the steps of one command.
	batch = 500
	// pause is the least time between two looks at the state: changes that come together go together.
	pause = 20 * time.Millisecond
	// look is the longest time between two looks while a change is under way, and between two questions to a canary.
	look = 500 * time.Millisecond
	// rest is the same while none is.
	rest = time.Minute
)

// Loop is the loop. Report may be called at any time, also when this member does not lead.
type Loop struct {
	o       Options
	reports chan fleet.Report
	steps   metric.Int64Counter
}

// New makes the loop.
func New(o Options) *Loop {
	l := &Loop{o: o, reports: make(chan fleet.Report, queue), steps: o.Telemetry.Counter("edgefleet_tenant_rollout_steps_total")}
	o.Telemetry.Gauge("edgefleet_tenant_rollouts", l.underWay)
	return l
}

// underWay counts the tenants whose changes not every node runs.
func (l *Loop) underWay() []observability.Sample {
	count := map[string]float64{string(fleet.RolloutWaiting): 0, string(fleet.RolloutCanary): 0, string(fleet.RolloutStopped): 0, "quarantined": 0}
	for _, r := range l.o.State.Read().TenantRollouts() {
		if r.Quarantine != nil {
			count["quarantined"]++
			continue
		}
		count[string(r.State)]++
	}
	var out []observability.Sample
	for state, n := range count {
		out = append(out, observability.Sample{Value: n, Attrs: []attribute.KeyValue{attribute.String("state", state)}})
	}
	return out
}

// Report takes a node's report; it never blocks, and drops those that say nothing of a change.
func (l *Loop) Report(r fleet.Report) {
	if r.Validate() != nil || !l.watched(r.Node) {
		return
	}
	select {
	case l.reports <- r:
	default:
	}
}

// watched reports whether a node is the canary of its group.
func (l *Loop) watched(id fleet.NodeID) bool {
	v := l.o.State.Read()
	n, ok := v.Node(id)
	if !ok {
		return false
	}
	c, ok := v.CanaryPolicy(n.Spec.Group)
	return ok && c.Node == id
}

// Run blocks until ctx ends or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	seen := &observer{library: l.o.Library, watches: map[fleet.TenantID]*watch{}, nodes: map[fleet.NodeID]*history{}}
	for ctx.Err() == nil {
		changed := l.o.State.Watch(state.TenantRollouts, state.CanaryPolicies, state.Groups)
		wait, err := l.step(ctx, seen)
		if err != nil {
			return err
		}
		until, stop := context.WithTimeout(ctx, wait)
		select {
		case <-changed.WatchCh(until):
		case r := <-l.reports:
			seen.see(l.o.State.Read(), r, l.o.Now())
		}
		stop()
		for more := true; more; { // what came with it
			select {
			case r := <-l.reports:
				seen.see(l.o.State.Read(), r, l.o.Now())
			default:
				more = false
			}
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
	return nil
}

// step does what is due and returns how long there may be nothing to do.
func (l *Loop) step(ctx context.Context, seen *observer) (time.Duration, error) {
	v, now, wait := l.o.State.Read(), l.o.Now(), rest
	if _, ok := v.Cluster(); !ok {
		return rest, nil
	}
	changes := map[fleet.GroupName][]fleet.TenantRollout{}
	for _, r := range v.TenantRollouts() {
		if g, ok := v.GroupOf(r); ok {
			changes[g] = append(changes[g], r)
		}
	}
	seen.forget(v)
	for _, g := range v.Groups() {
		policy, ok := v.CanaryPolicy(g.Name)
		if !ok {
			if err := l.found(ctx, g.Name); err != nil {
				return 0, err
			}
			continue
		}
		if len(changes[g.Name]) == 0 {
			continue
		}
		steps, left := rollout.Group{
			Bake: policy.Bake(), Canary: policy.Node, Nodes: v.NodesOf(g.Name), Changes: changes[g.Name], Evidence: seen.evidence(),
			Policy: v.Updates(g.Name).Policy, RequiredFormats: needs(v, g.Name, changes[g.Name]), Release: observability.Version,
		}.Advance(now)
		if err := l.advance(ctx, steps); err != nil {
			return 0, err
		}
		if slices.ContainsFunc(changes[g.Name], func(r fleet.TenantRollout) bool { return r.Quarantine == nil && r.State != fleet.RolloutStopped }) {
			wait = min(wait, max(left, pause), look)
			if policy.Node != "" && seen.due(v, policy, changes[g.Name], now) {
				l.o.Ask(policy.Node)
			}
		}
	}
	return wait, nil
}

// needs are the formats of bundles that the settings of changes' tenants need; nil while every node understands all.
func needs(v *state.View, g fleet.GroupName, changes []fleet.TenantRollout) map[fleet.TenantID]int {
	if !slices.ContainsFunc(v.NodesOf(g), func(n fleet.Node) bool { return n.Observed.Format < fleet.BundleFormat }) {
		return nil
	}
	formats := map[fleet.TenantID]int{}
	for _, c := range changes {
		for _, r := range v.RulesOf(c.Tenant) {
			formats[c.Tenant] = max(formats[c.Tenant], r.Spec.Format())
		}
		for _, h := range v.HostsOf(c.Tenant) {
			formats[c.Tenant] = max(formats[c.Tenant], h.Spec.Format())
		}
	}
	return formats
}

// found gives a group the usual policy. While a member is too old to know what that is, there is none.
func (l *Loop) found(ctx context.Context, g fleet.GroupName) error {
	p := command.CanaryPolicyPut{Put: command.Put{Create: true}, Group: g, BakeSeconds: int(fleet.DefaultBake.Seconds())}
	_, err := l.o.Proposer.Propose(ctx, leader.Header("canary", l.o.Now()), p)
	if err != nil && !errors.Is(err, fleet.ErrConflict) {
		return fmt.Errorf("set the canary policy of group %s: %w", g, err)
	}
	return nil
}

func (l *Loop) advance(ctx context.Context, steps []fleet.RolloutStep) error {
	for part := range slices.Chunk(steps, batch) {
		if _, err := l.o.Proposer.Propose(ctx, leader.Header("canary", l.o.Now()), command.RolloutsAdvance{Steps: part}); err != nil {
			return fmt.Errorf("advance tenants' changes: %w", err)
		}
		for _, s := range part {
			l.steps.Add(ctx, 1, metric.WithAttributes(attribute.String("to", string(s.To))))
			level := slog.LevelInfo
			if s.Reason != "" {
				level = slog.LevelWarn
			}
			l.o.Telemetry.Logger.Log(ctx, level, "tenant's change moves on", "tenant", s.Tenant, "from", string(s.From), "to", string(s.To), "node", s.Node, "reason", s.Reason)
		}
	}
	return nil
}
