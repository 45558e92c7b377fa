package dns

import (
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Withdrawn contains the regions that are withdrawn from DNS.
type Withdrawn = map[fleet.RegionName]*fleet.RegionWithdrawal

// Advance returns the next state of a record set and the time at which to evaluate it again. That time is zero if no
// node is baking. nodes are the nodes of the set's group and regions, known is false for a new set, and now is the
// leader's time.
//
// A new node joins as soon as it is healthy. A removed node must stay healthy for the bake time before it returns,
// unless the set would be empty. If more than half of the eligible nodes are unhealthy (the panic threshold), the set
// is frozen and no node is removed for its health. So many failures suggest a partition from the control plane, which
// does not stop nodes from serving.
func Advance(
	set fleet.DNSSet, known bool, nodes []fleet.Node, withdrawn Withdrawn, bake time.Duration, now time.Time,
) (fleet.DNSSet, time.Time) {
	p := newPlan(set, nodes, withdrawn)
	next := fleet.DNSSet{Key: set.Key, Group: set.Group, Regions: set.Regions, Meta: set.Meta}
	if 2*p.healthy < p.expected {
		next.Frozen = &fleet.DNSFreeze{Since: now, Healthy: p.healthy, Expected: p.expected}
		if set.Frozen != nil {
			next.Frozen.Since = set.Frozen.Since
		}
	}
	if !known && next.Frozen != nil {
		// Without a last known good set, use all eligible nodes.
		for _, n := range p.eligible {
			next.Nodes = append(next.Nodes, n.ID)
		}
		slices.Sort(next.Nodes)
		return next, time.Time{}
	}
	var wake time.Time
	for _, n := range p.eligible {
		out, wasRemoved := p.out[n.ID]
		switch {
		case n.Healthy() && !wasRemoved, p.in[n.ID] && next.Frozen != nil:
			next.Nodes = append(next.Nodes, n.ID)
		case p.in[n.ID]:
			next.Removed = append(next.Removed, fleet.DNSRemoval{Node: n.ID, At: now, Reason: unhealthyReason(n)})
		case wasRemoved && n.Healthy() && !out.ReturnsAt.IsZero() && !now.Before(out.ReturnsAt):
			next.Nodes = append(next.Nodes, n.ID)
		case wasRemoved:
			if !n.Healthy() {
				out.ReturnsAt, out.Reason = time.Time{}, unhealthyReason(n)
			} else if out.ReturnsAt.IsZero() {
				out.ReturnsAt = now.Add(bake)
			}
			next.Removed = append(next.Removed, out)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(p.excluded)) {
		if out, wasRemoved := p.out[id]; wasRemoved || p.in[id] {
			if !wasRemoved {
				out = fleet.DNSRemoval{Node: id, At: now}
			}
			out.Reason, out.ReturnsAt = p.excluded[id], time.Time{}
			next.Removed = append(next.Removed, out)
		}
	}
	if len(next.Nodes) == 0 { // prefer baking nodes to an empty set
		for i, o := range next.Removed {
			if !o.ReturnsAt.IsZero() {
				next.Nodes, next.Removed[i].Node = append(next.Nodes, o.Node), ""
			}
		}
		if next.Removed = slices.DeleteFunc(next.Removed,
			func(o fleet.DNSRemoval) bool { return o.Node == "" }); len(next.Removed) == 0 {
			next.Removed = nil
		}
	}
	slices.Sort(next.Nodes)
	slices.SortFunc(next.Removed, func(a, b fleet.DNSRemoval) int { return compare(a.Node, b.Node) })
	for _, o := range next.Removed {
		if !o.ReturnsAt.IsZero() && (wake.IsZero() || o.ReturnsAt.Before(wake)) {
			wake = o.ReturnsAt
		}
	}
	return next, wake
}

func compare(a, b fleet.NodeID) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

func unhealthyReason(n fleet.Node) string {
	if n.Observed.State != fleet.NodeUp {
		return fleet.DNSRemovedDown
	}
	return fleet.DNSRemovedNotServing
}

// plan classifies the nodes of a record set.
type plan struct {
	// eligible are the nodes that should be in DNS. expected is their number, and healthy is how many of them are
	// healthy.
	eligible          []fleet.Node
	expected, healthy int
	// excluded maps the nodes that must not be in DNS to the reason.
	excluded map[fleet.NodeID]string
	in       map[fleet.NodeID]bool
	out      map[fleet.NodeID]fleet.DNSRemoval
}

func newPlan(set fleet.DNSSet, nodes []fleet.Node, withdrawn Withdrawn) plan {
	p := plan{excluded: map[fleet.NodeID]string{}, in: map[fleet.NodeID]bool{}, out: map[fleet.NodeID]fleet.DNSRemoval{}}
	for _, id := range set.Nodes {
		p.in[id] = true
	}
	for _, o := range set.Removed {
		p.out[o.Node] = o
	}
	for _, n := range nodes {
		reason, known := n.DNSExclusionReason(withdrawn)
		switch {
		case !known:
		case reason != "":
			p.excluded[n.ID] = reason
		default:
			p.eligible = append(p.eligible, n)
			p.expected++
			if n.Healthy() {
				p.healthy++
			}
		}
	}
	return p
}

// Without removes the nodes in late, which do not serve a pending ACME challenge yet, from serving. If that would
// remove more than half, it returns serving unchanged, because the fault is then more likely in the control plane.
func Without(serving []fleet.Node, late []fleet.NodeID) []fleet.Node {
	remaining := slices.DeleteFunc(slices.Clone(serving), func(n fleet.Node) bool { return slices.Contains(late, n.ID) })
	if len(remaining) == 0 || 2*len(remaining) < len(serving) {
		return serving
	}
	return remaining
}

// Serving returns the nodes to answer with: the eligible, healthy nodes of the last good set. Cordons, locks and region
// withdrawals apply immediately, before the leader advances the set. Unhealthy nodes remain while the set is frozen or
// more than half are unhealthy.
//
// If no node is eligible, cordons, locks and unforced region withdrawals are ignored so that the name still resolves.
func Serving(set fleet.DNSSet, known bool, nodes []fleet.Node, withdrawn Withdrawn) []fleet.Node {
	var in, up, rest, excluded, excludedUp []fleet.Node
	for _, n := range nodes {
		reason, exists := n.DNSExclusionReason(withdrawn)
		w := withdrawn[n.Spec.Region]
		switch {
		case !exists:
		case reason != "":
			if w == nil || !w.Forced {
				excluded = append(excluded, n)
				if n.Healthy() {
					excludedUp = append(excludedUp, n)
				}
			}
		case known && !slices.Contains(set.Nodes, n.ID):
			rest = append(rest, n)
		default:
			in = append(in, n)
			if n.Healthy() {
				up = append(up, n)
			}
		}
	}
	switch {
	case len(in) > 0 && (set.Frozen != nil || 2*len(up) < len(in)):
		return in
	case len(in) > 0:
		return up
	}
	if healthy := slices.DeleteFunc(slices.Clone(rest), func(n fleet.Node) bool { return !n.Healthy() }); len(healthy) > 0 {
		return healthy // baking, or joined since the leader last advanced the set
	}
	switch {
	case len(excludedUp) > 0:
		return excludedUp
	case len(rest) > 0:
		return rest
	}
	return excluded
}
