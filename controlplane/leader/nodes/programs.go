package nodes

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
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
func mergeSupervisorReports(v *state.View, cmd command.NodesReport, reports map[fleet.NodeID]fleet.SupervisorReport) command.NodesReport {
	if format, _ := command.Common(v.Members()); format < command.FormatRefused {
		return cmd
	}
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
	h.Reason = strings.ToValidUTF8(h.Reason[:min(len(h.Reason), maxReason)], "")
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
