package rollout

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// switchPatience is how long a node may take to answer a change of kill switches, which is two polls, and how long their rollout holds itself.
	switchPatience = time.Minute
	// switchAgain is after which time a switch that did not end is ended again.
	switchAgain = time.Hour
	// switchRequests is the least number of requests by which kill switches are judged: their bakes are seconds.
	switchRequests = 20
)

// switchMetrics are those by which kill switches are judged. What is blocked, and at which cost, is what they are meant to change.
var switchMetrics = []fleet.Metric{fleet.MetricErrors, fleet.MetricEdgeErrors, fleet.MetricPanics}

// SwitchesDue reports whether a group needs a rollout now to have the kill switches that are wanted; last is its newest, if it had one. One that
// goes on is left to end, unless it is held or brings what is not wanted any more. What failed is not tried again by itself, but for the end of a
// switch: no protection stays off because people forgot it.
func SwitchesDue(last fleet.NodeRollout, wanted []fleet.BundleSwitch, now time.Time) bool {
	if last.State == fleet.NodeRolloutHalted || last.State == fleet.NodeRolloutRollingBack {
		return false
	}
	if slices.Equal(last.Switches.To, wanted) {
		return now.Sub(last.Since) >= switchAgain && last.State != fleet.NodeRolloutActive &&
			slices.ContainsFunc(last.SwitchBundle().On, func(k fleet.BundleSwitch) bool { return !slices.Contains(wanted, k) })
	}
	still := fleet.SwitchChange{From: last.Switches.From, To: wanted}.Steps()
	return last.State != fleet.NodeRolloutActive || slices.ContainsFunc(last.Switches.Steps(), func(s string) bool { return !slices.Contains(still, s) })
}

// PlanSwitches is the rollout that follows last, and brings a group the kill switches that are wanted: to a canary, a tenth, and all, each after
// the bake of tenants' changes. It has no turns while no node is up.
func PlanSwitches(v State, g fleet.Group, last fleet.NodeRollout) fleet.NodeRollout {
	c := fleet.SwitchChange{Number: last.Switches.Number + 1, From: last.ProvenSwitches(), To: v.Switches(g.Name)}
	id := "ro-" + fleet.DigestOf([]byte(string(g.Name) + "/" + c.Release().String())).Hex()[:16] // of two who plan at one time, one starts
	canary, _ := v.CanaryPolicy(g.Name)
	usual := v.Updates(g.Name).Policy
	policy := fleet.RolloutPolicy{
		Waves:       []fleet.WaveSpec{{Nodes: 1, Bake: canary.BakeSeconds}, {Percent: 10, Bake: canary.BakeSeconds}, {Percent: 100}},
		HoldTimeout: int(switchPatience.Seconds()), MinRequests: min(usual.MinRequests, switchRequests),
	}
	for _, m := range switchMetrics {
		policy.Thresholds = append(policy.Thresholds, threshold(usual, m))
	}
	nodes := slices.DeleteFunc(v.NodesOf(g.Name), func(n fleet.Node) bool {
		return n.Observed.State != fleet.NodeUp || n.Spec.Cordoned || n.CheckAccess() != nil
	})
	Request{Seed: id}.order(nodes)
	r := fleet.NodeRollout{ID: fleet.RolloutID(id), Group: g.Name, To: c.Release(), Switches: c, Emergency: true, Policy: policy}
	r.Updates, r.Policy.Waves = deal(policy, soundFirst(v, g.Name, nodes), func(fleet.Node) string { return "" })
	return r
}

// soundFirst puts the nodes last that would have a kill switch blamed for their own troubles: those that refuse heads, or try another release.
func soundFirst(v State, g fleet.GroupName, nodes []fleet.Node) []fleet.Node {
	tries := map[fleet.NodeID]bool{}
	for _, r := range v.NodeRollouts() {
		if r.Group != g || r.State.IsTerminal() || r.To.Kind == fleet.ReleaseKillSwitch {
			continue
		}
		for _, t := range r.Updates {
			tries[t.Node] = tries[t.Node] || t.MayRunRelease()
		}
	}
	var sound, others []fleet.Node
	for _, n := range nodes {
		if fit(n) && !tries[n.ID] {
			sound = append(sound, n)
		} else {
			others = append(others, n)
		}
	}
	return append(sound, others...)
}

// spare is how many nodes may fail or be lost after the canary: one of so many. Kill switches come when nodes fail anyway, and go on unless most of
// those do that were told.
func (a *advance) spare(of int) int {
	if !a.switches() {
		return max(1, len(a.next.Updates)/of)
	}
	told := 0
	for _, t := range a.next.Updates {
		told += min(1, t.LeaseCount)
	}
	return max(1, told/2)
}

// switches reports whether the nodes get kill switches. Those end incidents, and so wait for as little as can be.
func (a *advance) switches() bool { return a.next.To.Kind == fleet.ReleaseKillSwitch }

// survived reports whether half of the wave's nodes were heard of after its bake: where traffic is too thin to judge by, silence still does not pass.
func (a *advance) survived() bool {
	took, heard := 0, 0
	for _, t := range a.next.Updates {
		if a.gone(t) || t.Wave != a.next.Wave || t.State != fleet.NodeUpdateCommitted {
			continue
		}
		if a.Seen[t.Node].Heard.After(a.next.BakeUntil) {
			heard++
		} else if a.nodes[t.Node].Observed.State == fleet.NodeDown {
			continue // how many may be is the hold's matter
		}
		took++
	}
	return 2*heard >= took
}
