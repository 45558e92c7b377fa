package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// minCount is the least number of requests with a fault that says something.
const minCount = 5

// minFindings is the least number of attacks that must be expected before it says something that fewer were found.
const minFindings = 20

// maxBurn is the share of the last minutes' requests that the edge may fail: more spends a month's budget of 0.1 % in two days.
const maxBurn = 0.0144

// burns is why the group has no errors to spare for a release, whether that is their cause or not; empty if it has. Those of origins
// do not count, and a release for an emergency may be what ends the errors.
func (a *advance) burns() string {
	var all fleet.HealthMetrics
	for id, n := range a.nodes {
		if n.Observed.State == fleet.NodeUp {
			all = all.Add(a.Seen[id].Recent)
		}
	}
	share := float64(all.Faults) / float64(max(all.Requests, 1))
	if least := a.next.Policy.MinRequests; a.next.Emergency || least == 0 || all.Requests < least || all.Faults < minCount || share <= maxBurn {
		return ""
	}
	return fmt.Sprintf("the edge itself failed %.2g %% of the group's last requests, and %.2g %% may fail", 100*share, 100*maxBurn)
}

// judge compares the nodes of the wave that took the release with those that did not, in the same regions; where there are
// none, with what the same nodes did before. The nodes of the waves before are looked at too, for a leak takes its time: they can fail the
// gate while there are others to compare them with, and not pass it.
func (a *advance) judge() fleet.Verdict {
	v := a.compare(a.next.Wave, a.next.Wave)
	if v.Result == fleet.Fail || a.next.Wave == 0 {
		return v
	}
	if earlier := a.compare(0, a.next.Wave-1); earlier.Result == fleet.Fail && !earlier.OwnHistory {
		earlier.Reason = "in the waves before, " + earlier.Reason
		return earlier
	}
	return v
}

// compare is the verdict on the nodes of the waves from first to last.
func (a *advance) compare(first, last int) fleet.Verdict {
	v := fleet.Verdict{At: a.now, Wave: a.next.Wave, Result: fleet.Pass}
	least := a.next.Policy.MinRequests
	if least == 0 {
		return v
	}
	cohort, control, before := a.cohorts(first, last)
	if control.Requests < least && before.Requests >= least {
		control, v.OwnHistory = before, true
	}
	v.Requests, v.Control = cohort.Requests, control.Requests
	if v.Requests < least || v.Control < least {
		v.Result = fleet.Inconclusive
		v.Reason = fmt.Sprintf("%d requests on the nodes that took the release and %d to compare with; each needs %d", v.Requests, v.Control, least)
		return v
	}
	thresholds := a.next.Policy.Thresholds
	if len(thresholds) == 0 {
		thresholds = fleet.DefaultThresholds
	}
	for _, t := range thresholds {
		c := check(t, cohort, control)
		if a.switches() && v.OwnHistory && c.Baseline > 0 {
			continue // an incident that had begun is worse now than in the last minutes, with the switch or without
		}
		if v.Checks = append(v.Checks, c); c.Result == fleet.Fail && v.Result == fleet.Pass {
			v.Result = fleet.Fail
			v.Reason = fmt.Sprintf("%s is %.4g on the nodes that took the release, and %.4g on the others", c.Metric, c.Observed, c.Baseline)
		}
	}
	return v
}

// workers is the sum of what so many workers did.
type workers struct {
	fleet.HealthMetrics
	count int
}

func (w *workers) add(v fleet.HealthMetrics) { w.HealthMetrics, w.count = w.Add(v), w.count+1 }

// cohorts are the waves' workers that have the release, those of the same regions that do not, and those that were there before it.
func (a *advance) cohorts(first, last int) (cohort, control, before workers) {
	before.HealthMetrics = a.next.Baseline
	regions, took := map[fleet.RegionName]bool{}, map[fleet.NodeID]bool{}
	for _, t := range a.next.Updates {
		if t.LeaseCount > 0 {
			before.count++
		}
		if took[t.Node] = t.MayRunRelease(); t.Wave >= first && t.Wave <= last && !a.gone(t) && !t.RollingBack && (t.State == fleet.NodeUpdateProbation || t.State == fleet.NodeUpdateCommitted) {
			seen := a.Seen[t.Node]
			if t.Wave < a.next.Wave {
				seen.Vitals = seen.Lately // of the same time as the control's
			}
			cohort.add(seen.Vitals)
			regions[a.nodes[t.Node].Spec.Region] = true
		}
	}
	for id, n := range a.nodes {
		has := took[id] || !a.rules() && n.Observed.Supervisor != nil && n.Observed.Supervisor.Release == a.next.To.Version
		if regions[n.Spec.Region] && !has && n.Observed.State == fleet.NodeUp {
			control.add(a.Seen[id].Lately)
		}
	}
	return cohort, control, before
}

// threshold is the policy's for a metric, else the usual one.
func threshold(p fleet.RolloutPolicy, m fleet.Metric) fleet.Threshold {
	all := slices.Concat(p.Thresholds, fleet.DefaultThresholds)
	return all[slices.IndexFunc(all, func(t fleet.Threshold) bool { return t.Metric == m })]
}

// check compares one metric.
func check(t fleet.Threshold, cohort, control workers) fleet.GateCheck {
	observed, count := measure(t.Metric, cohort)
	usual, _ := measure(t.Metric, control)
	c := fleet.GateCheck{Metric: t.Metric, Observed: observed, Baseline: usual, Max: usual*t.Factor + t.Margin, Result: fleet.Pass}
	if t.DropFactor > 0 && usual*float64(cohort.Requests) >= minFindings {
		c.Min = usual / t.DropFactor
	}
	if observed < c.Min || observed > c.Max && count >= minCount {
		c.Result = fleet.Fail
	}
	return c
}

// measure is a metric, and on how many requests it rests.
func measure(m fleet.Metric, v workers) (value float64, count uint64) {
	share := func(n uint64) (float64, uint64) { return float64(n) / float64(max(v.Requests, 1)), n }
	switch m {
	case fleet.MetricErrors:
		return share(v.Errors)
	case fleet.MetricEdgeErrors:
		return share(v.EdgeErrors)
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

// quantile is the upper bound of the bucket that holds the share q of the requests.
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
