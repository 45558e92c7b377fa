package nodes

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// supervisorReport is a report that a supervisor sends directly, which works even when its worker is down.
type supervisorReport struct {
	node fleet.NodeID
	fleet.SupervisorReport
}

// ReportSupervisor queues a supervisor's report on the node's binaries. It never blocks and does not count as a
// heartbeat.
func (l *Loop) ReportSupervisor(n fleet.NodeID, h fleet.SupervisorReport) {
	if h.Validate() != nil {
		return
	}
	select {
	case l.supervisors <- supervisorReport{n, h}:
	default:
	}
}

// mergeSupervisorReports adds supervisor reports to cmd, keeping at most one report per node.
func mergeSupervisorReports(
	v *state.View, cmd command.NodesReport, reports map[fleet.NodeID]fleet.SupervisorReport,
) command.NodesReport {
	for _, id := range slices.Sorted(maps.Keys(reports)) {
		h := truncateReport(reports[id])
		if i := slices.IndexFunc(cmd.Reports, func(r command.NodeReport) bool { return r.ID == id }); i >= 0 {
			cmd.Reports[i].Observed.Supervisor = h
			continue
		}
		n, ok := v.Node(id)
		if ok && n.Identity.RevokedAt.IsZero() && !sameSupervisor(n.Observed.Supervisor, h) {
			n.Observed.Supervisor = h
			cmd.Reports = append(cmd.Reports, command.NodeReport{ID: id, Observed: n.Observed})
		}
	}
	return cmd
}

// truncateReport returns a copy of h with its reason truncated for storage.
func truncateReport(h fleet.SupervisorReport) *fleet.SupervisorReport {
	h.Reason = leader.Truncate(h.Reason, maxReason)
	return &h
}

func sameSupervisor(a, b *fleet.SupervisorReport) bool {
	if a == nil || b == nil {
		return a == b
	}
	x, y := *a, *b
	x.Since, y.Since = time.Time{}, time.Time{} // changes only with the state
	return reflect.DeepEqual(x, y)
}

// originReport is a node's latest list of unhealthy origins.
type originReport struct {
	at        time.Time
	unhealthy []fleet.EjectedOrigin
}

// originHealth holds the latest origin report of each node in memory. Each report replaces the previous report.
type originHealth struct {
	mu    sync.Mutex
	nodes map[fleet.NodeID]originReport
}

func (o *originHealth) observe(r fleet.Report, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.nodes == nil {
		o.nodes = map[fleet.NodeID]originReport{}
	}
	o.nodes[r.Node] = originReport{now, r.EjectedOrigins}
}

// UnhealthyOrigins returns the unhealthy origins of a host by node, and the nodes that have reported within ReapAfter.
// It works on every member that receives reports.
func (l *Loop) UnhealthyOrigins(h fleet.HostName) (out map[fleet.NodeID][]fleet.EjectedOrigin, reporting []fleet.NodeID) {
	now := l.o.Now()
	l.originHealth.mu.Lock()
	defer l.originHealth.mu.Unlock()
	out = map[fleet.NodeID][]fleet.EjectedOrigin{}
	for id, s := range l.originHealth.nodes {
		if now.Sub(s.at) > l.o.ReapAfter {
			delete(l.originHealth.nodes, id)
			continue
		}
		reporting = append(reporting, id)
		for _, o := range s.unhealthy {
			if o.Host == h {
				out[id] = append(out[id], o)
			}
		}
	}
	slices.SortFunc(reporting, func(a, b fleet.NodeID) int { return cmp.Compare(a, b) })
	return out, reporting
}

const (
	// recheckInterval is the minimum time between two DNS checks of a host that are triggered by client traffic.
	recheckInterval = 30 * time.Second
	// maxRecheckHosts limits the hosts that are tracked for this rate limit.
	maxRecheckHosts = 10_000
)

// dnsRechecker triggers a DNS check when a node gets traffic for a host without a certificate, which suggests that its
// record has just been set. It is not safe for concurrent use.
type dnsRechecker struct {
	recheck func(fleet.HostName)
	seen    map[fleet.HostName]time.Time
}

// observe handles a node's report. It ignores hosts outside the node's group and hosts that have a certificate, and it
// rate-limits the checks per host.
func (f *dnsRechecker) observe(v *state.View, r fleet.Report, now time.Time) {
	n, ok := v.Node(r.Node)
	if f.recheck == nil || !ok || !n.Identity.RevokedAt.IsZero() {
		return
	}
	for _, name := range r.MissingCertificates {
		h, ok := v.Host(name)
		if !ok || h.Deleting() {
			continue
		}
		t, _ := v.Tenant(h.Tenant)
		if _, certified := v.Certificate(name); certified || t.Spec.Group != n.Spec.Group || !f.allow(name, now) {
			continue
		}
		f.recheck(name)
	}
}

func (f *dnsRechecker) allow(h fleet.HostName, now time.Time) bool {
	if last, ok := f.seen[h]; ok && now.Sub(last) < recheckInterval {
		return false
	}
	if len(f.seen) >= maxRecheckHosts {
		for name, last := range f.seen {
			if now.Sub(last) >= recheckInterval {
				delete(f.seen, name)
			}
		}
	}
	if len(f.seen) >= maxRecheckHosts {
		return false
	}
	f.seen[h] = now
	return true
}
