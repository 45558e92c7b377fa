// Package canary implements the leader loop that tests tenant changes on one node of a group before it promotes them to
// all nodes.
//
// Package rollout makes the decisions, and the progress is stored in the state. The loop collects evidence from the
// canary in memory, so a new leader restarts the bake. The manifest loop derives from the state which content each node
// runs.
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

// CanaryLibrary provides the bundles that canaries run.
type CanaryLibrary interface {
	// Trial returns the digest of a tenant's bundle with the change under test. It reports false until the library has
	// caught up with index.
	CanaryDigest(g fleet.GroupName, t fleet.TenantID, k fleet.ManifestKind, index uint64) (fleet.Digest, bool)
	Blob(d fleet.Digest) ([]byte, error)
}

// CanaryOptions configures a CanaryLoop. All fields are required.
type CanaryOptions struct {
	State    *state.Store
	Proposer leader.Proposer
	Library  CanaryLibrary
	// RequestReport requests an immediate report from a node. It must not block. It may fail, because nodes also report
	// periodically.
	RequestReport func(fleet.NodeID)
	Telemetry     *observability.Telemetry
	Now           func() time.Time
}

const (
	// canaryQueueSize limits the queued reports. Dropping a report is harmless because the next one repeats its totals.
	canaryQueueSize = 1024
	// canaryStepsPerCommand limits the steps in one command.
	canaryStepsPerCommand = 500
	// canaryMinInterval is the minimum time between passes, which batches concurrent changes.
	canaryMinInterval = 20 * time.Millisecond
	// canaryPollInterval is the maximum time between passes while a change is pending, and the minimum time between
	// report requests to a canary.
	canaryPollInterval = 500 * time.Millisecond
	// canaryIdleInterval is the maximum time between passes while no change is pending.
	canaryIdleInterval = time.Minute
)

// CanaryLoop drives the canary rollouts of tenant changes. Report may be called at any time, also on a follower.
type CanaryLoop struct {
	o       CanaryOptions
	reports chan fleet.Report
	steps   metric.Int64Counter
}

// NewCanaryLoop returns a CanaryLoop and registers its metrics.
func NewCanaryLoop(o CanaryOptions) *CanaryLoop {
	l := &CanaryLoop{o: o, reports: make(chan fleet.Report, canaryQueueSize), steps: o.Telemetry.Counter("edgefleet_tenant_rollout_steps_total")}
	o.Telemetry.Gauge("edgefleet_tenant_rollouts", l.countRollouts)
	return l
}

// countRollouts counts the tenant rollouts by state.
func (l *CanaryLoop) countRollouts() []observability.Sample {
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

// Report queues a node's report. It never blocks and ignores nodes that are not canaries.
func (l *CanaryLoop) Report(r fleet.Report) {
	if r.Validate() != nil || !l.isCanary(r.Node) {
		return
	}
	select {
	case l.reports <- r:
	default:
	}
}

// isCanary reports whether a node is the canary of its group.
func (l *CanaryLoop) isCanary(id fleet.NodeID) bool {
	v := l.o.State.Read()
	n, ok := v.Node(id)
	if !ok {
		return false
	}
	c, ok := v.CanaryPolicy(n.Spec.Group)
	return ok && c.Node == id
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *CanaryLoop) Run(ctx context.Context) error {
	obs := &canaryObserver{library: l.o.Library, watches: map[fleet.TenantID]*changeWatch{}, nodes: map[fleet.NodeID]*canaryHistory{}}
	for ctx.Err() == nil {
		changed := l.o.State.Watch(state.TenantRollouts, state.CanaryPolicies, state.Groups)
		wait, err := l.step(ctx, obs)
		if err != nil {
			return err
		}
		until, stop := context.WithTimeout(ctx, wait)
		select {
		case <-changed.WatchCh(until):
		case r := <-l.reports:
			obs.observe(l.o.State.Read(), r, l.o.Now())
		}
		stop()
		for more := true; more; { // drain the queued reports
			select {
			case r := <-l.reports:
				obs.observe(l.o.State.Read(), r, l.o.Now())
			default:
				more = false
			}
		}
		select {
		case <-ctx.Done():
		case <-time.After(canaryMinInterval):
		}
	}
	return nil
}

// step advances all tenant rollouts and returns the time until the next pass.
func (l *CanaryLoop) step(ctx context.Context, obs *canaryObserver) (time.Duration, error) {
	v, now, wait := l.o.State.Read(), l.o.Now(), canaryIdleInterval
	if _, ok := v.Cluster(); !ok {
		return canaryIdleInterval, nil
	}
	changes := map[fleet.GroupName][]fleet.TenantRollout{}
	for _, r := range v.TenantRollouts() {
		if g, ok := v.GroupOf(r); ok {
			changes[g] = append(changes[g], r)
		}
	}
	obs.prune(v)
	for _, g := range v.Groups() {
		policy, ok := v.CanaryPolicy(g.Name)
		if !ok {
			if err := l.createDefaultPolicy(ctx, g.Name); err != nil {
				return 0, err
			}
			continue
		}
		if len(changes[g.Name]) == 0 {
			continue
		}
		steps, remaining := rollout.Group{
			Bake: policy.Bake(), Canary: policy.Node, Nodes: v.NodesOf(g.Name), Changes: changes[g.Name], Evidence: obs.evidence(),
			Policy: v.Updates(g.Name).Policy, RequiredFormats: requiredFormats(v, g.Name, changes[g.Name]), Release: observability.Version,
		}.Advance(now)
		if err := l.advance(ctx, steps); err != nil {
			return 0, err
		}
		if slices.ContainsFunc(changes[g.Name], func(r fleet.TenantRollout) bool { return r.Quarantine == nil && r.State != fleet.RolloutStopped }) {
			wait = min(wait, max(remaining, canaryMinInterval), canaryPollInterval)
			if policy.Node != "" && obs.needsReport(v, policy, changes[g.Name], now) {
				l.o.RequestReport(policy.Node)
			}
		}
	}
	return wait, nil
}

// requiredFormats returns the bundle format that each changed tenant needs. It returns nil if all nodes support the
// current format.
func requiredFormats(v *state.View, g fleet.GroupName, changes []fleet.TenantRollout) map[fleet.TenantID]int {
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

// createDefaultPolicy gives a group the default canary policy. The group has no policy while any member is too old to
// support the command.
func (l *CanaryLoop) createDefaultPolicy(ctx context.Context, g fleet.GroupName) error {
	p := command.CanaryPolicyPut{Put: command.Put{Create: true}, Group: g, BakeSeconds: int(fleet.DefaultBake.Seconds())}
	_, err := l.o.Proposer.Propose(ctx, leader.Header("canary", l.o.Now()), p)
	if err != nil && !errors.Is(err, fleet.ErrConflict) {
		return fmt.Errorf("set the canary policy of group %s: %w", g, err)
	}
	return nil
}

func (l *CanaryLoop) advance(ctx context.Context, steps []fleet.RolloutStep) error {
	for part := range slices.Chunk(steps, canaryStepsPerCommand) {
		if _, err := l.o.Proposer.Propose(ctx, leader.Header("canary", l.o.Now()), command.RolloutsAdvance{Steps: part}); err != nil {
			return fmt.Errorf("advance tenant rollouts: %w", err)
		}
		for _, s := range part {
			l.steps.Add(ctx, 1, metric.WithAttributes(attribute.String("to", string(s.To))))
			level := slog.LevelInfo
			if s.Reason != "" {
				level = slog.LevelWarn
			}
			l.o.Telemetry.Logger.Log(ctx, level, "tenant rollout advanced", "tenant", s.Tenant, "from", string(s.From), "to", string(s.To), "node", s.Node, "reason", s.Reason)
		}
	}
	return nil
}
