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

// hostReport is what a supervisor says by itself: its worker may be away, or be told nothing.
type hostReport struct {
	node fleet.NodeID
	fleet.SupervisorReport
}

// HostReport takes what a supervisor says of its host's programs. It says nothing of whether the node serves.
func (l *Loop) HostReport(n fleet.NodeID, h fleet.SupervisorReport) {
	if h.Validate() != nil {
		return
	}
	select {
	case l.hosts <- hostReport{n, h}:
	default:
	}
}

// foldHosts adds what supervisors said to cmd, which has at most one report of a node.
func foldHosts(v *state.View, cmd command.NodesReport, hosts map[fleet.NodeID]fleet.SupervisorReport) command.NodesReport {
	if format, _ := command.Common(v.Members()); format < command.FormatRefused {
		return cmd
	}
	for _, id := range slices.Sorted(maps.Keys(hosts)) {
		h := short(hosts[id])
		if i := slices.IndexFunc(cmd.Reports, func(r command.NodeReport) bool { return r.ID == id }); i >= 0 {
			cmd.Reports[i].Observed.Supervisor = h
			continue
		}
		n, ok := v.Node(id)
		if ok && n.Identity.RevokedAt.IsZero() && !sameHost(n.Observed.Supervisor, h) {
			n.Observed.Supervisor = h
			cmd.Reports = append(cmd.Reports, command.NodeReport{ID: id, Observed: n.Observed})
		}
	}
	return cmd
}

// short is what is kept of a host's report.
func short(h fleet.SupervisorReport) *fleet.SupervisorReport {
	h.Reason = strings.ToValidUTF8(h.Reason[:min(len(h.Reason), maxReason)], "")
	return &h
}

func sameHost(a, b *fleet.SupervisorReport) bool {
	if a == nil || b == nil {
		return a == b
	}
	x, y := *a, *b
	x.Since, y.Since = time.Time{}, time.Time{} // follows the state
	return reflect.DeepEqual(x, y)
}
