// Package nodes implements the leader loops that track the health of nodes:
//
//   - [Loop] commits node reports in batches, marks nodes as down when their heartbeats stop, and locks nodes whose
//     identity is cloned.
//   - [RecordSetLoop] decides which nodes are in DNS.
//
// Heartbeats stay in memory, and only changes are committed. A new leader waits a full heartbeat timeout before it
// marks any node as down, so an election never removes nodes from DNS.
package nodes

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
)

// Options configures a Loop.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	// BatchInterval is how long reports are collected for one command. The default is 50 ms.
	BatchInterval time.Duration
	// ReapAfter is the heartbeat timeout after which a node is down. The default is 15 s.
	ReapAfter time.Duration
	// Recheck, if not nil, triggers a DNS check of a host that gets traffic but has no certificate.
	Recheck func(fleet.HostName)
	// Notify sends a notice to a tenant's integrations. It must not block. If nil, notices are discarded.
	Notify func(context.Context, fleet.Event)
	// Logger, if not nil, logs the nodes that are locked.
	Logger *slog.Logger
	Now    func() time.Time
}

const (
	// queueSize limits the queued reports. Dropping a report is harmless because the next heartbeat repeats it.
	queueSize = 16384
	// reportsPerCommand keeps a command below command.MaxBytes even if all reports have the maximum size.
	reportsPerCommand = 200
	// maxReason is the maximum stored length in bytes of a rejection reason.
	maxReason = 512
	// reapInterval is the minimum time between scans for missed heartbeats. It grows by reapIntervalPerNode for each
	// node.
	reapInterval        = 250 * time.Millisecond
	reapIntervalPerNode = 200 * time.Microsecond
	// skewStep is the smallest change in clock skew that is recorded, because the measurement varies with every
	// message.
	skewStep = 10 * time.Second
)

// Loop tracks the liveness and status of nodes. Report may be called at any time, also on a follower.
type Loop struct {
	o            Options
	reports      chan fleet.Report
	supervisors  chan supervisorReport
	originHealth originHealth

	uninspected uninspected
}

// New returns a Loop.
func New(o Options) *Loop {
	if o.BatchInterval == 0 {
		o.BatchInterval = 50 * time.Millisecond
	}
	if o.ReapAfter == 0 {
		o.ReapAfter = 15 * time.Second
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Notify == nil {
		o.Notify = func(context.Context, fleet.Event) {}
	}
	return &Loop{
		o: o, reports: make(chan fleet.Report, queueSize), supervisors: make(chan supervisorReport, queueSize),
		uninspected: uninspected{hosts: map[hostKey]*hostTotals{}},
	}
}

// Report queues a node's report. It never blocks. Invalid reports are dropped.
func (l *Loop) Report(r fleet.Report) {
	if r.Validate() != nil {
		return
	}
	l.originHealth.observe(r, l.o.Now())
	if len(r.Uninspected) > 0 {
		l.uninspected.record(l.o.State.Read(), r, l.o.Now())
	}
	// Drop the fields that Run does not need. On a follower, queued reports stay in memory.
	r.Counters, r.EjectedOrigins, r.Uninspected = nil, nil, nil
	select {
	case l.reports <- r:
	default:
	}
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	l.drain()
	started := l.o.Now()
	lastSeen := map[fleet.NodeID]time.Time{}
	latest := map[fleet.NodeID]fleet.Report{}
	supervisors := map[fleet.NodeID]fleet.SupervisorReport{}
	detector, cloned := cloneDetector{}, []fleet.NodeID(nil)
	rechecker := &dnsRechecker{recheck: l.o.Recheck, seen: map[fleet.HostName]time.Time{}}
	tick, lastScan := time.NewTicker(l.o.BatchInterval), started
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case r := <-l.reports:
			lastSeen[r.Node] = l.o.Now()
			before := latest[r.Node]
			latest[r.Node] = r.MergeKnown(before.Boot, before.Manifests)
			if len(r.MissingCertificates) > 0 {
				rechecker.observe(l.o.State.Read(), r, l.o.Now())
			}
			if detector.observe(r, l.o.Now()) {
				delete(detector, r.Node) // restart detection regardless of the outcome
				cloned = append(cloned, r.Node)
			}
		case h := <-l.supervisors:
			supervisors[h.node] = h.SupervisorReport
		case <-tick.C:
			cmd := l.changedReports(latest)
			if now := l.o.Now(); now.Sub(lastScan) >= reapInterval+time.Duration(len(lastSeen))*reapIntervalPerNode {
				lastScan = now
				cmd.Reports = append(cmd.Reports, l.timedOut(started, lastSeen)...)
				for _, notice := range l.uninspected.takeNotices(l.o.State.Read(), now) {
					l.o.Notify(ctx, notice)
				}
			}
			v := l.o.State.Read()
			cmd = omitKnownManifests(v, mergeSupervisorReports(v, cmd, supervisors))
			clear(latest)
			clear(supervisors)
			if err := l.lockCloned(ctx, cloned); err != nil {
				return err
			}
			cloned = nil
			for part := range slices.Chunk(cmd.Reports, reportsPerCommand) {
				if _, err := l.o.Proposer.Propose(ctx, leader.Header("nodes", l.o.Now()),
					command.NodesReport{Reports: part}); err != nil {
					return fmt.Errorf("commit node reports: %w", err)
				}
			}
		}
	}
}

// drain discards the reports that were queued before this member became leader, because they may be stale.
func (l *Loop) drain() {
	for {
		select {
		case <-l.reports:
		case <-l.supervisors:
		default:
			return
		}
	}
}

// changedReports returns a command with the reports that differ from the state. It is empty if nothing changed.
func (l *Loop) changedReports(latest map[fleet.NodeID]fleet.Report) command.NodesReport {
	v, now := l.o.State.Read(), l.o.Now()
	var cmd command.NodesReport
	for _, id := range slices.Sorted(maps.Keys(latest)) {
		n, ok := v.Node(id)
		if !ok || !n.Identity.RevokedAt.IsZero() {
			continue
		}
		r := latest[id].MergeKnown(n.Observed.Boot, n.Observed.Manifests)
		if next := observe(n.Observed, r, now); observedChanged(n.Observed, next) {
			cmd.Reports = append(cmd.Reports, command.NodeReport{ID: id, Observed: next})
		}
	}
	return cmd
}

// omitKnownManifests removes the manifest reports that are already in the state from cmd.
func omitKnownManifests(v *state.View, cmd command.NodesReport) command.NodesReport {
	for i := range cmd.Reports {
		r := &cmd.Reports[i]
		n, _ := v.Node(r.ID)
		if slices.EqualFunc(n.Observed.Manifests, r.Observed.Manifests,
			func(a, b fleet.ManifestReport) bool { return a.Kind == b.Kind }) {
			r.PartialManifests = true
			r.Observed.Manifests = slices.DeleteFunc(slices.Clone(r.Observed.Manifests), func(h fleet.ManifestReport) bool {
				known, _ := n.Observed.Manifest(h.Kind)
				return sameManifest(known, h)
			})
		}
	}
	return cmd
}

// timedOut returns reports that mark as down the nodes without a heartbeat for ReapAfter.
func (l *Loop) timedOut(started time.Time, lastSeen map[fleet.NodeID]time.Time) (down []command.NodeReport) {
	v, now := l.o.State.Read(), l.o.Now()
	for n := range v.EachNode() {
		last, reported := lastSeen[n.ID]
		if !reported {
			last = started
		}
		if n.Observed.State != fleet.NodeUp || now.Sub(last) < l.o.ReapAfter || !n.Identity.RevokedAt.IsZero() {
			continue
		}
		next := n.Observed
		next.State, next.Since = fleet.NodeDown, now
		down = append(down, command.NodeReport{ID: n.ID, Observed: next})
	}
	return down
}

// observe returns the observed state of a node after a report.
func observe(before fleet.NodeObserved, r fleet.Report, now time.Time) fleet.NodeObserved {
	next := fleet.NodeObserved{
		State: fleet.NodeUp, Since: before.Since, Boot: r.Boot, Software: r.Software, Format: r.Format,
		Serving: r.Serving, Supervisor: before.Supervisor,
	}
	for _, b := range r.Rejected {
		if b.RequiredFormat > 0 {
			b.Reason += fmt.Sprintf(": upgrade the node to release %s or later", buildinfo.Version)
		}
		next.Rejected = append(next.Rejected, b)
	}
	if r.Supervisor != nil {
		next.Supervisor = truncateReport(*r.Supervisor)
	}
	for _, h := range r.Manifests {
		if h.Root.Validate() != nil {
			h.Root = "" // a rejected manifest may have an arbitrary root
		}
		h.Reason = leader.Truncate(h.Reason, maxReason)
		next.Manifests = append(next.Manifests, h)
	}
	if skew := now.Sub(r.Sent); skew.Abs() > fleet.MaxClockSkew {
		next.ClockSkew = skew.Round(time.Second).String()
		if known, err := time.ParseDuration(before.ClockSkew); err == nil && (known-skew).Abs() < skewStep {
			next.ClockSkew = before.ClockSkew
		}
	}
	if before.State != fleet.NodeUp {
		next.Since = now
	}
	return next
}

func observedChanged(a, b fleet.NodeObserved) bool {
	return a.State != b.State || a.Boot != b.Boot || a.Software != b.Software || a.Format != b.Format ||
		a.Serving != b.Serving || a.ClockSkew != b.ClockSkew || !slices.Equal(a.Rejected, b.Rejected) ||
		!sameSupervisor(a.Supervisor, b.Supervisor) ||
		!slices.EqualFunc(a.Manifests, b.Manifests, sameManifest)
}

func sameManifest(a, b fleet.ManifestReport) bool {
	return a.Kind == b.Kind && a.Version == b.Version && a.Root == b.Root && a.Reason == b.Reason
}
