package rollouts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/rollout"
)

// CanaryLibrary provides the bundles that canaries run.
type CanaryLibrary interface {
	// CanaryDigest returns the digest of a tenant's bundle with the change under test. It reports false until the
	// library has caught up with index.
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

// CanaryLoop tests tenant changes on one node of a group before it promotes them to all nodes.
//
// It collects evidence from the canary in memory, so a new leader restarts the bake. The manifest loop derives from the
// state which content each node runs. Report may be called at any time, also on a follower.
type CanaryLoop struct {
	o       CanaryOptions
	reports chan fleet.Report
	steps   metric.Int64Counter
}

// NewCanaryLoop returns a CanaryLoop and registers its metrics.
func NewCanaryLoop(o CanaryOptions) *CanaryLoop {
	l := &CanaryLoop{
		o: o, reports: make(chan fleet.Report, canaryQueueSize),
		steps: o.Telemetry.Counter("edgefleet_tenant_rollout_steps_total"),
	}
	o.Telemetry.Gauge("edgefleet_tenant_rollouts", l.countRollouts)
	return l
}

// countRollouts counts the tenant rollouts by state.
func (l *CanaryLoop) countRollouts() []observability.Sample {
	count := map[string]float64{
		string(fleet.RolloutWaiting): 0, string(fleet.RolloutCanary): 0, string(fleet.RolloutStopped): 0, "quarantined": 0,
	}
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
	obs := &canaryObserver{
		library: l.o.Library, watches: map[fleet.TenantID]*changeWatch{}, nodes: map[fleet.NodeID]*canaryHistory{},
	}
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
		retry.Sleep(ctx, canaryMinInterval)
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
			Bake: policy.Bake(), Canary: policy.Node, Nodes: v.NodesOf(g.Name), Changes: changes[g.Name],
			Evidence: obs.evidence(),
			Policy:   v.Updates(g.Name).Policy, RequiredFormats: requiredFormats(v, g.Name, changes[g.Name]),
			Release: buildinfo.Version,
		}.Advance(now)
		if err := l.advance(ctx, steps); err != nil {
			return 0, err
		}
		if slices.ContainsFunc(changes[g.Name], func(r fleet.TenantRollout) bool {
			return r.Quarantine == nil && r.State != fleet.RolloutStopped
		}) {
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

// createDefaultPolicy gives a group the default canary policy. A conflict means that it already has a policy.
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
		if _, err := l.o.Proposer.Propose(ctx, leader.Header("canary", l.o.Now()),
			command.RolloutsAdvance{Steps: part}); err != nil {
			return fmt.Errorf("advance tenant rollouts: %w", err)
		}
		for _, s := range part {
			l.steps.Add(ctx, 1, metric.WithAttributes(attribute.String("to", string(s.To))))
			level := slog.LevelInfo
			if s.Reason != "" {
				level = slog.LevelWarn
			}
			l.o.Telemetry.Logger.Log(ctx, level, "tenant rollout advanced", "tenant", s.Tenant, "from", string(s.From),
				"to", string(s.To), "node", s.Node, "reason", s.Reason)
		}
	}
	return nil
}

// baselineWindow is the interval between counter snapshots. The baseline traffic covers one to two such windows.
const baselineWindow = time.Minute

// canaryObserver collects evidence from canary reports. It is not safe for concurrent use.
type canaryObserver struct {
	library CanaryLibrary
	watches map[fleet.TenantID]*changeWatch
	nodes   map[fleet.NodeID]*canaryHistory
}

// changeWatch tracks one tenant's change on its canary.
type changeWatch struct {
	node fleet.NodeID
	// revision identifies the candidate. A different revision starts a new watch.
	revision uint64
	run      workerRun
	// start holds the tenant's counters from when the canary began to run the change.
	start    fleet.TenantCounters
	evidence rollout.Evidence
}

// workerRun identifies one run of a node's worker.
type workerRun struct{ boot, instance, software string }

func workerRunOf(r fleet.Report) workerRun { return workerRun{r.Boot, r.Instance, r.Software} }

// isPlannedRestart reports whether next has a different supervisor instance or version, which indicates a restart by an
// operator or an upgrade. A crashed worker restarts with the same values.
func (l workerRun) isPlannedRestart(next workerRun) bool {
	return l.instance != "" && l.instance != next.instance || l.software != "" && l.software != next.software
}

// canaryHistory holds a canary's latest report and earlier snapshots of its tenant counters.
type canaryHistory struct {
	run                   workerRun
	manifests             []fleet.ManifestReport
	requestedAt           time.Time
	current, recent, past map[fleet.TenantID]fleet.TenantCounters
	rotatedAt             time.Time
}

// add records the counters of a report. They are running totals and may cover only a subset of the tenants.
func (h *canaryHistory) add(r fleet.Report, now time.Time) {
	if h.run.boot != r.Boot || h.current == nil {
		*h = canaryHistory{
			run: workerRunOf(r), requestedAt: h.requestedAt, current: map[fleet.TenantID]fleet.TenantCounters{},
			rotatedAt: now,
		}
	}
	h.manifests = r.Manifests
	if now.Sub(h.rotatedAt) >= baselineWindow {
		h.past, h.recent, h.rotatedAt = h.recent, make(map[fleet.TenantID]fleet.TenantCounters, len(h.current)), now
		maps.Copy(h.recent, h.current)
	}
	for _, c := range r.Counters {
		h.current[c.Tenant] = c
	}
}

// covers reports whether r has up-to-date counters for tenant t. The report must already have been added to h. A report
// at the counter limit may omit active tenants. Tenants without traffic appear in no report and count as covered.
func (h *canaryHistory) covers(r fleet.Report, t fleet.TenantID) bool {
	_, counted := h.current[t]
	return !counted || len(r.Counters) < fleet.MaxCounters ||
		slices.ContainsFunc(r.Counters, func(c fleet.TenantCounters) bool { return c.Tenant == t })
}

// observe updates the evidence from a canary's report.
func (o *canaryObserver) observe(v *state.View, r fleet.Report, now time.Time) {
	h := o.history(v, r.Node)
	last, before := h.run, map[fleet.TenantID]fleet.TenantCounters{}
	var running []fleet.TenantRollout
	for _, c := range v.TenantRollouts() {
		if c.State == fleet.RolloutCanary && c.Node == r.Node && c.Canary != nil {
			running, before[c.Tenant] = append(running, c), h.current[c.Tenant]
		}
	}
	first := h.current == nil
	r = r.MergeKnown(h.run.boot, h.manifests)
	h.add(r, now)
	for _, c := range running {
		if first { // no earlier counters are known, so count from here
			before[c.Tenant] = h.current[c.Tenant]
		}
		w := o.watches[c.Tenant]
		if w == nil || w.revision != c.Canary.Revision || w.node != c.Node {
			w = &changeWatch{node: c.Node, revision: c.Canary.Revision, run: last}
			o.watches[c.Tenant] = w
		}
		g, _ := v.GroupOf(c)
		o.checkRejected(w, g, c, r)
		if w.run.boot != "" && w.run.boot != r.Boot {
			if !w.run.isPlannedRestart(workerRunOf(r)) {
				w.evidence.Restarted = true
				continue
			}
			*w = changeWatch{node: c.Node, revision: c.Canary.Revision} // restart the bake
			before[c.Tenant] = h.current[c.Tenant]
		}
		w.run = workerRunOf(r)
		if w.evidence.From.IsZero() {
			if !o.runsChange(g, c, r) {
				continue
			}
			w.evidence.From, w.start = now, before[c.Tenant]
			w.evidence.Before = trafficBetween(h.past[c.Tenant], w.start)
		}
		total := h.current[c.Tenant]
		if h.covers(r, c.Tenant) {
			w.evidence.Last, w.evidence.BlockedHost, w.evidence.LockedOut = now, total.LockedOutHost, total.LockedOutClients
		}
		w.evidence.During = trafficBetween(w.start, total)
		w.evidence.Panics = total.Panics - min(w.start.Panics, total.Panics)
	}
}

// history returns the history of a node. A new history takes the current worker run from the state.
func (o *canaryObserver) history(v *state.View, id fleet.NodeID) *canaryHistory {
	h := o.nodes[id]
	if h == nil {
		n, _ := v.Node(id)
		h = &canaryHistory{run: workerRun{boot: n.Observed.Boot, software: n.Observed.Software}}
		o.nodes[id] = h
	}
	return h
}

// trafficBetween returns the difference of two totals. If the counters were reset, it counts from zero.
func trafficBetween(from, to fleet.TenantCounters) rollout.Traffic {
	if to.Requests < from.Requests || to.Errors < from.Errors {
		from = fleet.TenantCounters{}
	}
	return rollout.Traffic{Requests: to.Requests - from.Requests, Errors: to.Errors - from.Errors}
}

// checkRejected records whether the canary has rejected the change.
func (o *canaryObserver) checkRejected(w *changeWatch, g fleet.GroupName, c fleet.TenantRollout, r fleet.Report) {
	for _, b := range r.Rejected {
		if b.Tenant != c.Tenant {
			continue
		}
		if d, ok := o.library.CanaryDigest(g, c.Tenant, b.Kind, c.Canary.Revision); ok && d == b.Digest {
			w.evidence.Rejection = b.Reason
		}
	}
}

// runsChange reports whether the canary's manifests contain the tenant's candidate bundles.
func (o *canaryObserver) runsChange(g fleet.GroupName, c fleet.TenantRollout, r fleet.Report) bool {
	for _, kind := range c.Kinds {
		want, ok := o.library.CanaryDigest(g, c.Tenant, kind, c.Canary.Revision)
		if !ok {
			return false
		}
		var got fleet.Digest
		for _, h := range r.Manifests {
			if h.Kind == kind && h.Reason == "" {
				// A read error means that the reported tree is outdated. A later report has the current tree.
				if raw, err := bundle.ReadTenant(c.Tenant, h.Root, o.library.Blob); err == nil && raw != nil {
					got = fleet.DigestOf(raw)
				}
			}
		}
		if got != want {
			return false
		}
	}
	return true
}

// evidence returns the evidence for each watched change.
func (o *canaryObserver) evidence() map[fleet.TenantID]rollout.Evidence {
	out := make(map[fleet.TenantID]rollout.Evidence, len(o.watches))
	for t, w := range o.watches {
		out[t] = w.evidence
	}
	return out
}

// prune deletes the watches of changes that are no longer on a canary.
func (o *canaryObserver) prune(v *state.View) {
	for t, w := range o.watches {
		if r, ok := v.TenantRollout(t); !ok || r.State != fleet.RolloutCanary || r.Canary == nil ||
			r.Canary.Revision != w.revision || r.Node != w.node {
			delete(o.watches, t)
		}
	}
}

// needsReport reports whether to request a report from the group's canary, because it has not confirmed a change yet or
// a bake has ended. Requests are rate-limited.
func (o *canaryObserver) needsReport(v *state.View, p fleet.CanaryPolicy, changes []fleet.TenantRollout, now time.Time) bool {
	h := o.history(v, p.Node)
	if now.Sub(h.requestedAt) < canaryPollInterval {
		return false
	}
	for _, c := range changes {
		if c.State != fleet.RolloutCanary {
			continue
		}
		if w := o.watches[c.Tenant]; w == nil || w.evidence.From.IsZero() || now.Sub(w.evidence.From) >= p.Bake() {
			h.requestedAt = now
			return true
		}
	}
	return false
}
