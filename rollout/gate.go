package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// minCount is the minimum number of affected requests for a metric to exceed its threshold.
const minCount = 5

// minFindings is the minimum number of requests that the baseline must predict for a metric before a drop in that
// metric can fail the gate.
const minFindings = 20

// maxBurn is the maximum share of recent requests that the edge may fail. It is a burn rate of 14.4, which spends a
// monthly error budget of 0.1% in two days.
const maxBurn = 0.0144

// checkErrorBudget returns a reason if the group is burning its error budget, whether or not the release is the cause,
// and "" otherwise. Origin errors do not count. Emergency rollouts are exempt because they may be the fix.
func (a *planner) checkErrorBudget() string {
	var all fleet.HealthMetrics
	for id, n := range a.nodes {
		if n.Observed.State == fleet.NodeUp {
			all = all.Add(a.Observations[id].Recent)
		}
	}
	share := float64(all.Faults) / float64(max(all.Requests, 1))
	if minRequests := a.next.Policy.MinRequests; a.next.Emergency || minRequests == 0 || all.Requests < minRequests ||
		all.Faults < minCount || share <= maxBurn {
		return ""
	}
	return fmt.Sprintf("the edge failed %.2g %% of the group's recent requests (maximum %.2g %%)", 100*share, 100*maxBurn)
}

// evaluateGate compares the current wave's updated nodes with a control group: the nodes in the same regions that do
// not run the release. If the control group has too little traffic, the updated nodes are compared with their own
// metrics from before the update.
//
// Earlier waves are evaluated too, because resource leaks appear slowly. They can only fail the gate, and only in a
// comparison with a control group.
func (a *planner) evaluateGate() fleet.Verdict {
	v := a.compareWaves(a.next.Wave, a.next.Wave)
	if v.Result == fleet.Fail || a.next.Wave == 0 {
		return v
	}
	if earlier := a.compareWaves(0, a.next.Wave-1); earlier.Result == fleet.Fail && !earlier.SelfBaseline {
		earlier.Reason = "in earlier waves, " + earlier.Reason
		return earlier
	}
	return v
}

// compareWaves returns the verdict for the nodes in waves first through last.
func (a *planner) compareWaves(first, last int) fleet.Verdict {
	v := fleet.Verdict{At: a.now, Wave: a.next.Wave, Result: fleet.Pass}
	minRequests := a.next.Policy.MinRequests
	if minRequests == 0 {
		return v
	}
	cohort, control, before := a.cohorts(first, last)
	if control.Requests < minRequests && before.Requests >= minRequests {
		control, v.SelfBaseline = before, true
	}
	v.Requests, v.Control = cohort.Requests, control.Requests
	if v.Requests < minRequests || v.Control < minRequests {
		v.Result = fleet.Inconclusive
		v.Reason = fmt.Sprintf("%d requests on updated nodes and %d in the baseline; both need at least %d", v.Requests,
			v.Control, minRequests)
		return v
	}
	thresholds := a.next.Policy.Thresholds
	if len(thresholds) == 0 {
		thresholds = fleet.DefaultThresholds
	}
	for _, t := range thresholds {
		c := checkMetric(t, cohort, control)
		if a.kind.MitigatesIncident && v.SelfBaseline && c.Baseline > 0 {
			continue // an ongoing incident can worsen regardless of its mitigation
		}
		if v.Checks = append(v.Checks, c); c.Result == fleet.Fail && v.Result == fleet.Pass {
			v.Result = fleet.Fail
			v.Reason = fmt.Sprintf("%s is %.4g on updated nodes and %.4g in the baseline", c.Metric, c.Observed, c.Baseline)
		}
	}
	return v
}

// workerMetrics is the sum of the health metrics of count workers.
type workerMetrics struct {
	fleet.HealthMetrics
	count int
}

func (w *workerMetrics) add(v fleet.HealthMetrics) { w.HealthMetrics, w.count = w.Add(v), w.count+1 }

// cohorts returns the metrics that a gate compares. cohort covers the updated workers in waves first through last.
// control covers the workers in the same regions that do not run the release. before covers the updated nodes before
// their update.
func (a *planner) cohorts(first, last int) (cohort, control, before workerMetrics) {
	before.HealthMetrics = a.next.Baseline
	regions, updated := map[fleet.RegionName]bool{}, map[fleet.NodeID]bool{}
	for _, t := range a.next.NodeUpdates {
		if t.LeaseCount > 0 {
			before.count++
		}
		if updated[t.Node] = t.MayRunRelease(); t.Wave >= first && t.Wave <= last && !a.isRemoved(t) && !t.Rollback &&
			(t.State == fleet.NodeUpdateProbation || t.State == fleet.NodeUpdateCommitted) {
			obs := a.Observations[t.Node]
			if t.Wave < a.next.Wave {
				obs.Total = obs.SinceWave // same period as the control group
			}
			cohort.add(obs.Total)
			regions[a.nodes[t.Node].Spec.Region] = true
		}
	}
	for id, n := range a.nodes {
		runsRelease := updated[id] ||
			!a.kind.UsesManifest() && n.Observed.Supervisor != nil && n.Observed.Supervisor.Release == a.next.To.Version
		if regions[n.Spec.Region] && !runsRelease && n.Observed.State == fleet.NodeUp {
			control.add(a.Observations[id].SinceWave)
		}
	}
	return cohort, control, before
}

// threshold returns the policy's threshold for m, or the default.
func threshold(p fleet.RolloutPolicy, m fleet.Metric) fleet.Threshold {
	all := slices.Concat(p.Thresholds, fleet.DefaultThresholds)
	return all[slices.IndexFunc(all, func(t fleet.Threshold) bool { return t.Metric == m })]
}

// checkMetric compares one metric of the cohort with the control group.
func checkMetric(t fleet.Threshold, cohort, control workerMetrics) fleet.GateCheck {
	observed, count := measure(t.Metric, cohort)
	baseline, _ := measure(t.Metric, control)
	c := fleet.GateCheck{
		Metric: t.Metric, Observed: observed, Baseline: baseline, Max: baseline*t.Factor + t.Margin, Result: fleet.Pass,
	}
	if t.MinDivisor > 0 && baseline*float64(cohort.Requests) >= minFindings {
		c.Min = baseline / t.MinDivisor
	}
	if observed < c.Min || observed > c.Max && count >= minCount {
		c.Result = fleet.Fail
	}
	return c
}

// measure returns the value of a metric and the number of requests that it is based on.
func measure(m fleet.Metric, v workerMetrics) (value float64, count uint64) {
	share := func(n uint64) (float64, uint64) { return float64(n) / float64(max(v.Requests, 1)), n }
	switch m {
	case fleet.MetricErrors:
		return share(v.Errors)
	case fleet.MetricInternalErrors:
		return share(v.InternalErrors)
	case fleet.MetricPanics:
		return share(v.Panics)
	case fleet.MetricTLSFailures:
		return share(v.TLSFailures)
	case fleet.MetricBlocked:
		return share(v.Blocked)
	case fleet.MetricDetected:
		return share(v.Detected)
	case fleet.MetricMemory:
		return float64(v.Memory) / float64(max(v.count, 1)), v.Requests
	case fleet.MetricGoroutines:
		return float64(v.Goroutines) / float64(max(v.count, 1)), v.Requests
	case fleet.MetricLatencyP50:
		return quantile(v.Latency, 0.5).Seconds(), v.Requests
	case fleet.MetricLatencyP99:
		return quantile(v.Latency, 0.99).Seconds(), v.Requests
	case fleet.MetricCPU:
		return v.CPU / float64(max(v.Requests, 1)), v.Requests
	}
	return 0, 0
}

// quantile returns the upper bound of the latency bucket that contains quantile q.
func quantile(buckets []uint64, q float64) time.Duration {
	var all, sum uint64
	for _, n := range buckets {
		all += n
	}
	for i, n := range buckets {
		if sum += n; i < len(fleet.LatencyBounds) && float64(sum) >= q*float64(all) {
			return fleet.LatencyBounds[i]
		}
	}
	return 2 * fleet.LatencyBounds[len(fleet.LatencyBounds)-1]
}

// survivedBake reports whether at least half of the wave's updated nodes have reported since the bake ended. Nodes that
// are marked as down are not counted. The check keeps a wave of unresponsive nodes from passing when there is too
// little traffic for a verdict.
func (a *planner) survivedBake() bool {
	updated, reported := 0, 0
	for _, t := range a.next.NodeUpdates {
		if a.isRemoved(t) || t.Wave != a.next.Wave || t.State != fleet.NodeUpdateCommitted {
			continue
		}
		if a.Observations[t.Node].LastReport.After(a.next.BakeUntil) {
			reported++
		} else if a.nodes[t.Node].Observed.State == fleet.NodeDown {
			continue // holdCause limits the number of lost nodes
		}
		updated++
	}
	return 2*reported >= updated
}
