package rollout

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// switchTimeout is the time a node has to acknowledge a kill switch change (two polls). It is also the hold timeout
	// of kill switch rollouts.
	switchTimeout = time.Minute
	// switchRetryInterval is the delay before a failed removal of a kill switch is retried.
	switchRetryInterval = time.Hour
	// switchMinRequests caps the gate's minimum sample size for kill switches, whose bakes last only seconds.
	switchMinRequests = 20
)

// switchMetrics are the gate metrics for kill switches. Block rate and cost are excluded because a switch is meant to
// change them.
var switchMetrics = []fleet.Metric{fleet.MetricErrors, fleet.MetricInternalErrors, fleet.MetricPanics}

// SwitchesDue reports whether a group needs a new rollout to reach the desired kill switches. last is the group's
// latest kill switch rollout, if any.
//
// An active rollout is allowed to finish unless it applies a change that is no longer desired. A failed rollout is
// retried only if it would remove a switch, so that protection does not stay disabled indefinitely.
func SwitchesDue(last fleet.NodeRollout, desired []fleet.BundleSwitch, now time.Time) bool {
	if last.State == fleet.NodeRolloutHalted || last.State == fleet.NodeRolloutRollingBack {
		return false
	}
	if slices.Equal(last.Switches.To, desired) {
		return now.Sub(last.Since) >= switchRetryInterval && last.State != fleet.NodeRolloutActive &&
			slices.ContainsFunc(last.SwitchBundle().On, func(k fleet.BundleSwitch) bool {
				return !slices.Contains(desired, k)
			})
	}
	remaining := fleet.SwitchChange{From: last.Switches.From, To: desired}.Steps()
	return last.State != fleet.NodeRolloutActive ||
		slices.ContainsFunc(last.Switches.Steps(), func(s string) bool { return !slices.Contains(remaining, s) })
}

// PlanSwitches returns the rollout that follows last and deploys the desired kill switches to g. It goes to a canary,
// 10% and then all nodes, with the bake time of tenant changes. It has no node updates if no node is up.
func PlanSwitches(v State, g fleet.Group, last fleet.NodeRollout) fleet.NodeRollout {
	c := fleet.SwitchChange{Number: last.Switches.Number + 1, From: last.ProvenSwitches(), To: v.Switches(g.Name)}
	// deterministic, so that only one of two concurrent planners succeeds
	id := "ro-" + fleet.DigestOf([]byte(string(g.Name) + "/" + c.Release().String())).Hex()[:16]
	canary, _ := v.CanaryPolicy(g.Name)
	groupPolicy := v.Updates(g.Name).Policy
	policy := fleet.RolloutPolicy{
		Waves: []fleet.WaveSpec{
			{Nodes: 1, Bake: canary.BakeSeconds}, {Percent: 10, Bake: canary.BakeSeconds}, {Percent: 100},
		},
		HoldTimeout: int(switchTimeout.Seconds()), MinRequests: min(groupPolicy.MinRequests, switchMinRequests),
	}
	for _, m := range switchMetrics {
		policy.Thresholds = append(policy.Thresholds, threshold(groupPolicy, m))
	}
	nodes := slices.DeleteFunc(v.NodesOf(g.Name), func(n fleet.Node) bool {
		return n.Observed.State != fleet.NodeUp || n.Spec.Cordoned || n.CheckAccess() != nil
	})
	Request{Seed: id}.sortNodes(nodes)
	r := fleet.NodeRollout{
		ID: fleet.RolloutID(id), Group: g.Name, To: c.Release(), Switches: c, Emergency: true, Policy: policy,
	}
	r.NodeUpdates, r.Policy.Waves = assignWaves(policy, healthyFirst(v, g.Name, nodes), func(fleet.Node) string { return "" })
	return r
}

// healthyFirst moves healthy nodes to the front, so that unrelated problems are not attributed to the kill switch. A
// node is healthy if it is eligible as a canary and no other unfinished rollout has started to update it.
func healthyFirst(v State, g fleet.GroupName, nodes []fleet.Node) []fleet.Node {
	updating := map[fleet.NodeID]bool{}
	for _, r := range v.NodeRollouts() {
		if r.Group != g || r.State.IsTerminal() || r.To.Kind == fleet.ReleaseKillSwitch {
			continue
		}
		for _, t := range r.NodeUpdates {
			updating[t.Node] = updating[t.Node] || t.MayRunRelease()
		}
	}
	var healthy, others []fleet.Node
	for _, n := range nodes {
		if isCanaryEligible(n) && !updating[n.ID] {
			healthy = append(healthy, n)
		} else {
			others = append(others, n)
		}
	}
	return append(healthy, others...)
}
