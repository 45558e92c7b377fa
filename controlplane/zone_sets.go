package controlplane

import (
	"fmt"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// zoneLoop returns the leader loop that maintains the DNS record sets.
func (m *member) zoneLoop() *nodes.RecordSetLoop {
	return &nodes.RecordSetLoop{State: m.state, Proposer: m.raft, Bake: m.config.DNS.Bake, Logger: m.tel.Logger, Now: utcNow}
}

func (m *member) frozenSets() []observability.Sample {
	frozen := 0
	for _, s := range m.state.Read().DNSSets() {
		if s.Frozen != nil {
			frozen++
		}
	}
	return []observability.Sample{{Value: float64(frozen)}}
}

func (m *member) nodesInDNS() []observability.Sample {
	var out []observability.Sample
	for _, s := range m.state.Read().DNSSets() {
		if len(s.Regions) == 0 {
			out = append(out, observability.Sample{Value: float64(len(s.Nodes)), Attrs: setAttrs(s, "in")}, observability.Sample{Value: float64(len(s.Removed)), Attrs: setAttrs(s, "out")})
		}
	}
	return out
}

func setAttrs(s fleet.DNSSet, where string) []attribute.KeyValue {
	return []attribute.KeyValue{attribute.String("group", string(s.Group)), attribute.String("dns", where)}
}

// checkDNSSets reports the nodes withdrawn from DNS and warns if the panic threshold froze a record set.
func (m *member) checkDNSSets() fleet.Check {
	c := fleet.Check{Name: "nodes in dns", State: fleet.CheckOK}
	var frozen, out []string
	in := 0
	for _, s := range m.state.Read().DNSSets() {
		if s.Frozen != nil {
			frozen = append(frozen, fmt.Sprintf("%s: only %d of %d nodes have been healthy since %s", s.Key, s.Frozen.Healthy, s.Frozen.Expected, s.Frozen.Since.Format(time.RFC3339)))
		}
		if len(s.Regions) > 0 {
			continue
		}
		in += len(s.Nodes)
		for _, o := range s.Removed {
			out = append(out, fmt.Sprintf("%s (%s)", o.Node, o.Reason))
		}
	}
	c.Detail = fmt.Sprintf("%d in DNS", in)
	if len(out) > 0 {
		c.Detail += "; withdrawn: " + strings.Join(out, ", ")
	}
	if len(frozen) > 0 {
		c.State = fleet.CheckWarn
		c.Detail = strings.Join(frozen, "; ") + "; withdrawals are suspended because so many failures suggest a partition between the control plane " +
			"and the edge: see \"DNS withdrawal\" in the runbook; " + c.Detail
	}
	return c
}
