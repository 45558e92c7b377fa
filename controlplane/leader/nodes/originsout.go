package nodes

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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
