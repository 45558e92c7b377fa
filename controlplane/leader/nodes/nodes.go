// Package nodes is the leader's loop that knows which nodes are alive: it folds their reports into the state in
// batches, marks nodes down that have not been heard of, and locks those that two machines claim to be.
//
// Heartbeats themselves stay in memory and never reach the log: only what changed is committed. A new leader gives
// every node a full reaping age before it calls one down, so that an election never withdraws nodes.
package nodes

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configure the loop.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	// Fold is how long reports are gathered into one command; default 50 ms.
	Fold time.Duration
	// ReapAfter is the heartbeat age at which a node is down; default 15 s.
	ReapAfter time.Duration
	// Recheck has a host's DNS looked at: clients came for it, and it has no certificate. Nil: nobody looks.
	Recheck func(fleet.HostName)
	// Notify sends a notice to a tenant's integrations. It must not block. If nil, notices are discarded.
	Notify func(context.Context, fleet.Event)
	// Logger says which nodes are locked; none by default.
	Logger *slog.Logger
	Now    func() time.Time
}

const (
	// queue bounds the reports that wait for the next fold; more are dropped, the next heartbeat tells the same.
	queue = 16384
	// batch bounds the reports of one command, so that it stays below command.MaxBytes whatever nodes report.
	batch = 200
	// maxReason bounds what is kept of the reason of a refused head, in bytes.
	maxReason = 512
	// silentPause is between two looks at which nodes are silent, at least: they go through all nodes, and each adds perNode.
	silentPause = 250 * time.Millisecond
	perNode     = 200 * time.Microsecond
	// skewStep is the least change of a node's clock skew that is recorded: it varies with every message.
	skewStep = 10 * time.Second
)

// Loop is the loop. Report may be called at any time, also when this member does not lead.
type Loop struct {
	o       Options
	reports chan fleet.Report
	hosts   chan hostReport
	outs    originsOut

	uninspected uninspected
}

// New makes the loop.
func New(o Options) *Loop {
	if o.Fold == 0 {
		o.Fold = 50 * time.Millisecond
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
		o: o, reports: make(chan fleet.Report, queue), hosts: make(chan hostReport, queue),
		uninspected: uninspected{hosts: map[hostKey]*hostTotals{}},
	}
}

// Report takes a node's report; it never blocks. A report over the limits is dropped.
func (l *Loop) Report(r fleet.Report) {
	if r.Validate() != nil {
		return
	}
	l.outs.see(r, l.o.Now())
	if len(r.Uninspected) > 0 {
		l.uninspected.record(l.o.State.Read(), r, l.o.Now())
	}
	r.Counters, r.EjectedOrigins, r.Uninspected = nil, nil, nil // of no use here, and a follower keeps its queue
	select {
	case l.reports <- r:
	default:
	}
}

// Run blocks until ctx ends or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	l.drain()
	started := l.o.Now()
	seen := map[fleet.NodeID]time.Time{}
	latest := map[fleet.NodeID]fleet.Report{}
	hosts := map[fleet.NodeID]fleet.SupervisorReport{}
	watched, doubled := twins{}, []fleet.NodeID(nil)
	first := &firstHits{recheck: l.o.Recheck, seen: map[fleet.HostName]time.Time{}}
	tick, looked := time.NewTicker(l.o.Fold), started
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case r := <-l.reports:
			seen[r.Node] = l.o.Now()
			before := latest[r.Node]
			latest[r.Node] = r.MergeKnown(before.Boot, before.Manifests)
			if len(r.MissingCertificates) > 0 {
				first.came(l.o.State.Read(), r, l.o.Now())
			}
			if watched.see(r, l.o.Now()) {
				delete(watched, r.Node) // whatever comes of it, it is watched anew
				doubled = append(doubled, r.Node)
			}
		case h := <-l.hosts:
			hosts[h.node] = h.SupervisorReport
		case <-tick.C:
			cmd := l.fold(latest)
			if now := l.o.Now(); now.Sub(looked) >= silentPause+time.Duration(len(seen))*perNode {
				looked = now
				cmd.Reports = append(cmd.Reports, l.silent(started, seen)...)
				for _, notice := range l.uninspected.takeNotices(l.o.State.Read(), now) {
					l.o.Notify(ctx, notice)
				}
			}
			v := l.o.State.Read()
			cmd = brief(v, foldHosts(v, cmd, hosts))
			clear(latest)
			clear(hosts)
			if err := l.lock(ctx, doubled); err != nil {
				return err
			}
			doubled = nil
			for part := range slices.Chunk(cmd.Reports, batch) {
				if _, err := l.o.Proposer.Propose(ctx, leader.Header("nodes", l.o.Now()), command.NodesReport{Reports: part}); err != nil {
					return fmt.Errorf("fold reports: %w", err)
				}
			}
		}
	}
}

// drain drops what was queued while another member led: it may be old.
func (l *Loop) drain() {
	for {
		select {
		case <-l.reports:
		case <-l.hosts:
		default:
			return
		}
	}
}

// fold is the command that brings the state up to what was heard: nil reports when nothing changed.
func (l *Loop) fold(latest map[fleet.NodeID]fleet.Report) command.NodesReport {
	v, now := l.o.State.Read(), l.o.Now()
	var cmd command.NodesReport
	format, _ := command.Common(v.Members())
	for _, id := range slices.Sorted(maps.Keys(latest)) {
		n, ok := v.Node(id)
		if !ok || !n.Identity.RevokedAt.IsZero() {
			continue
		}
		r := latest[id].MergeKnown(n.Observed.Boot, n.Observed.Manifests)
		if format < command.FormatRefused {
			r.Rejected, r.Supervisor, r.Format = nil, nil, 0 // come when all members are upgraded
		}
		if next := observe(n.Observed, r, now); changed(n.Observed, next) {
			cmd.Reports = append(cmd.Reports, command.NodeReport{ID: id, Observed: next})
		}
	}
	return cmd
}

// brief leaves the heads out of cmd that the state has already.
func brief(v *state.View, cmd command.NodesReport) command.NodesReport {
	if format, _ := command.Common(v.Members()); format < command.FormatRefused {
		return cmd
	}
	for i := range cmd.Reports {
		r := &cmd.Reports[i]
		n, _ := v.Node(r.ID)
		if slices.EqualFunc(n.Observed.Manifests, r.Observed.Manifests, func(a, b fleet.ManifestReport) bool { return a.Kind == b.Kind }) {
			r.PartialManifests = true
			r.Observed.Manifests = slices.DeleteFunc(slices.Clone(r.Observed.Manifests), func(h fleet.ManifestReport) bool {
				known, _ := n.Observed.Manifest(h.Kind)
				return sameHead(known, h)
			})
		}
	}
	return cmd
}

// silent are the nodes that are down: nothing was heard of them for the reaping age.
func (l *Loop) silent(started time.Time, seen map[fleet.NodeID]time.Time) (down []command.NodeReport) {
	v, now := l.o.State.Read(), l.o.Now()
	format, _ := command.Common(v.Members())
	for n := range v.EachNode() {
		last, heard := seen[n.ID]
		if !heard {
			last = started
		}
		if n.Observed.State != fleet.NodeUp || now.Sub(last) < l.o.ReapAfter || !n.Identity.RevokedAt.IsZero() {
			continue
		}
		next := n.Observed
		next.State, next.Since = fleet.NodeDown, now
		if format < command.FormatRefused {
			next.Rejected, next.Supervisor, next.Format = nil, nil, 0
		}
		down = append(down, command.NodeReport{ID: n.ID, Observed: next})
	}
	return down
}

// observe is what the state should say after a report.
func observe(before fleet.NodeObserved, r fleet.Report, now time.Time) fleet.NodeObserved {
	next := fleet.NodeObserved{State: fleet.NodeUp, Since: before.Since, Boot: r.Boot, Software: r.Software, Format: r.Format, Serving: r.Serving, Supervisor: before.Supervisor}
	for _, b := range r.Rejected {
		if b.RequiredFormat > 0 {
			b.Reason += fmt.Sprintf(": upgrade it to release %s or a newer one", observability.Version)
		}
		next.Rejected = append(next.Rejected, b)
	}
	if r.Supervisor != nil {
		next.Supervisor = short(*r.Supervisor)
	}
	for _, h := range r.Manifests {
		if h.Root.Validate() != nil {
			h.Root = "" // of a head that was refused, and may be anything
		}
		h.Reason = strings.ToValidUTF8(h.Reason[:min(len(h.Reason), maxReason)], "")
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

func changed(a, b fleet.NodeObserved) bool {
	return a.State != b.State || a.Boot != b.Boot || a.Software != b.Software || a.Format != b.Format || a.Serving != b.Serving || a.ClockSkew != b.ClockSkew || !slices.Equal(a.Rejected, b.Rejected) || !sameHost(a.Supervisor, b.Supervisor) ||
		!slices.EqualFunc(a.Manifests, b.Manifests, sameHead)
}

func sameHead(a, b fleet.ManifestReport) bool {
	return a.Kind == b.Kind && a.Version == b.Version && a.Root == b.Root && a.Reason == b.Reason
}
