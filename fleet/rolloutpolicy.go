package fleet

import (
	"fmt"
	"slices"
	"time"
)

// RolloutPolicy controls how releases are deployed to the nodes of a group.
type RolloutPolicy struct {
	// Waves is the ordered list of waves. The first is the canary, and the last must include all remaining nodes.
	Waves []WaveSpec `json:"waves"`
	// MaxUnavailable is the maximum number of nodes per region that may be out of service at once. The default is 10%.
	// The effective value is at most a third of the region and at least 1.
	MaxUnavailable int `json:"max_unavailable,omitempty"`
	// AllowOutage reports whether the only node of a region may be updated.
	AllowOutage bool `json:"allow_outage,omitempty"`
	// Probation is the time in seconds for which a node evaluates a release before committing it.
	Probation int `json:"probation_seconds"`
	// HoldTimeout is the time in seconds that a rollout stays frozen for lack of data or nodes before it rolls back.
	HoldTimeout int `json:"hold_timeout_seconds"`
	// MinRequests is the minimum number of requests that the updated nodes and the baseline each need for a conclusive
	// verdict. 0 disables traffic comparison.
	MinRequests uint64 `json:"min_requests"`
	// Thresholds is the list of gate thresholds. Empty selects the defaults.
	Thresholds []Threshold `json:"thresholds,omitempty"`
	// Windows is the list of maintenance windows in which nodes may switch. Empty means any time. If both the vendor
	// and the client have windows, a window of each party must be open.
	Windows []Window `json:"windows,omitempty"`
	// Ring is the ring, from 0 to 3, to which a binary release must be promoted before the group accepts it.
	Ring int `json:"ring,omitempty"`
}

// GroupUpdates is the rollout policy and release history of a node group.
type GroupUpdates struct {
	// Group is the node group.
	Group GroupName `json:"group"`
	// Policy is the group's rollout policy.
	Policy RolloutPolicy `json:"policy"`
	// Stable is the list of the last 5 (MaxStable) successfully deployed releases, newest first.
	Stable []ListedRelease `json:"stable,omitempty"`
	Meta
}

// MaxStable is the maximum length of GroupUpdates.Stable.
const MaxStable = 5

// RollbackTarget returns the most recent stable release other than from that is still published, or the zero value if
// there is none.
func (u GroupUpdates) RollbackTarget(from ListedRelease, listed func(version string) Digest) ListedRelease {
	for _, s := range u.Stable {
		if s.Version != from.Version && listed(s.Version) == s.Digest {
			return s
		}
	}
	return ListedRelease{}
}

// RecordResult returns u updated for a finished rollout of r. If good is set, r becomes the newest stable release.
// Otherwise, r is removed from the stable releases.
func (u GroupUpdates) RecordResult(r ListedRelease, good bool) GroupUpdates {
	rest := slices.DeleteFunc(slices.Clone(u.Stable), func(s ListedRelease) bool { return s.Version == r.Version })
	if good {
		rest = append([]ListedRelease{r}, rest...)
	}
	u.Stable = rest[:min(len(rest), MaxStable)]
	return u
}

// WaveSpec defines the nodes and bake time of a wave. Exactly one of Nodes and Percent must be set.
type WaveSpec struct {
	// Nodes is the cumulative number of nodes that have the release after this wave.
	Nodes int `json:"nodes,omitempty"`
	// Percent is the cumulative percentage of the group that has the release after this wave.
	Percent int `json:"percent,omitempty"`
	// Regions is the list of regions that the wave selects nodes from. Empty means all regions.
	Regions []RegionName `json:"regions,omitempty"`
	// Labels is the set of labels that a node must have to be selected.
	Labels NodeLabels `json:"labels,omitempty"`
	// Bake is the time in seconds for which the wave is observed before the rollout continues.
	Bake int `json:"bake_seconds"`
}

// Matches reports whether a node is eligible for the wave.
func (w WaveSpec) Matches(n NodeSpec) bool {
	return (len(w.Regions) == 0 || slices.Contains(w.Regions, n.Region)) && n.Labels.Has(w.Labels)
}

// Window is a recurring maintenance window in UTC.
type Window struct {
	// Owner is the party that set the window: vendor or client.
	Owner Party `json:"owner"`
	// Days is the list of weekdays, from 0 (Sunday) to 6. Empty means every day.
	Days []time.Weekday `json:"days,omitempty"`
	// From is the inclusive start in minutes after midnight.
	From int `json:"from"`
	// To is the exclusive end in minutes after midnight. It must be after the start.
	To int `json:"to"`
}

// Contains reports whether t is within w.
func (w Window) Contains(t time.Time) bool {
	t = t.UTC()
	minute := t.Hour()*60 + t.Minute()
	return (len(w.Days) == 0 || slices.Contains(w.Days, t.Weekday())) && minute >= w.From && minute < w.To
}

// Freeze holds rollouts in one group or all groups until it expires.
type Freeze struct {
	// ID is the identifier of the freeze.
	ID string `json:"id"`
	// Group is the affected node group. Empty means all groups.
	Group GroupName `json:"group,omitempty"`
	// Owner is the party that set the freeze: vendor or client. Freezes of both parties apply.
	Owner Party `json:"owner"`
	// Reason is the justification for the freeze.
	Reason string `json:"reason"`
	// CreatedBy is the actor that created the freeze.
	CreatedBy string `json:"created_by,omitempty"`
	// Except is a binary release version that may still be deployed, which pins the group to that version.
	Except string `json:"except,omitempty"`
	// Only is the single binary release version to hold. Empty holds all rollouts.
	Only string `json:"only,omitempty"`
	// AllowEmergency reports whether emergency rollouts may proceed.
	AllowEmergency bool `json:"allow_emergency,omitempty"`
	// Expires is when the freeze ends.
	Expires time.Time `json:"expires"`
	Meta
}

// Maximum number of stored freezes and maximum duration of a freeze.
const (
	MaxFreezes = 100
	MaxFreeze  = 366 * 24 * time.Hour
)

// Blocks reports whether f holds a rollout of r to group g at now. A freeze with Except or Only set holds only binary
// releases, so patch plans and managed rules proceed.
func (f Freeze) Blocks(g GroupName, r ListedRelease, now time.Time) bool {
	excepted := f.Except != "" && (f.Except == r.Version || r.Kind != "")
	targeted := f.Only == "" || f.Only == r.Version && r.Kind == ""
	return now.Before(f.Expires) && (f.Group == "" || f.Group == g) && targeted && !excepted
}

// Validate checks the invariants of f.
func (f Freeze) Validate() error {
	if f.Group != "" {
		if err := ValidateID("group", f.Group); err != nil {
			return err
		}
	}
	if f.Except != "" && !validVersion(f.Except) {
		return Invalid("except", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", f.Except)
	}
	if f.Only != "" && (!validVersion(f.Only) || f.Except != "") {
		return Invalid("only", "invalid hold on %.40q: specify a version such as 1.4.2 and no exception", f.Only)
	}
	if f.Reason == "" || len(f.Reason) > MaxCommentLength {
		return Invalid("reason", "a freeze needs a reason of at most %d bytes", MaxCommentLength)
	}
	if f.Owner != Vendor && f.Owner != Client {
		return Invalid("owner", "%q is not an owner: use %s or %s", string(f.Owner), Vendor, Client)
	}
	return ValidateID("freeze", f.ID)
}

// Metric is a measurement that a gate compares between updated nodes and control nodes.
type Metric string

// Gate metrics. Rates are fractions of requests and times are in seconds. Memory (bytes) and goroutines are means
// across workers.
const (
	MetricErrors         Metric = "errors"
	MetricInternalErrors Metric = "internal_errors"
	MetricPanics         Metric = "panics"
	MetricTLSFailures    Metric = "tls_failures"
	MetricBlocked        Metric = "blocked"
	MetricDetected       Metric = "detected"
	MetricLatencyP50     Metric = "latency_p50"
	MetricLatencyP99     Metric = "latency_p99"
	MetricCPU            Metric = "cpu_per_request"
	MetricMemory         Metric = "memory"
	MetricGoroutines     Metric = "goroutines"
)

// Metrics lists the metrics.
var Metrics = []Metric{
	MetricErrors, MetricInternalErrors, MetricPanics, MetricTLSFailures, MetricBlocked, MetricDetected,
	MetricLatencyP50, MetricLatencyP99, MetricCPU, MetricMemory, MetricGoroutines,
}

// Threshold defines how far a metric may deviate from its baseline before the gate fails.
type Threshold struct {
	// Metric is the metric to compare, such as errors or latency_p99.
	Metric Metric `json:"metric"`
	// Factor is the allowed multiple of the baseline, at least 1. The gate fails above factor × baseline + margin.
	Factor float64 `json:"factor"`
	// Margin is the allowed absolute excess, in the unit of the metric.
	Margin float64 `json:"margin"`
	// MinDivisor is the divisor for the lower limit. The gate fails below baseline ÷ divisor. 0 disables the lower
	// limit.
	MinDivisor float64 `json:"min_divisor,omitempty"`
}

// DefaultThresholds applies to a policy that specifies no thresholds.
var DefaultThresholds = []Threshold{
	{Metric: MetricErrors, Factor: 2, Margin: 0.01},
	{Metric: MetricInternalErrors, Factor: 2, Margin: 0.003},
	{Metric: MetricPanics, Factor: 2, Margin: 0.003},
	{Metric: MetricTLSFailures, Factor: 2, Margin: 0.02},
	{Metric: MetricBlocked, Factor: 2, Margin: 0.05, MinDivisor: 4},
	{Metric: MetricDetected, Factor: 2, Margin: 0.05, MinDivisor: 4},
	{Metric: MetricLatencyP50, Factor: 3, Margin: 0.005},
	{Metric: MetricLatencyP99, Factor: 4, Margin: 0.05},
	{Metric: MetricCPU, Factor: 2, Margin: 0.0005},
	{Metric: MetricMemory, Factor: 2, Margin: 512 << 20},
	{Metric: MetricGoroutines, Factor: 4, Margin: 10_000},
}

// DefaultRolloutPolicy returns the policy for a group that has not set one.
func DefaultRolloutPolicy() RolloutPolicy {
	return RolloutPolicy{
		Waves: []WaveSpec{
			{Nodes: 1, Bake: 600}, {Percent: 10, Bake: 600}, {Percent: 50, Bake: 300}, {Percent: 100, Bake: 300},
		},
		Probation: 30, HoldTimeout: 1800, MinRequests: 1000,
	}
}

// ForEmergency returns p adjusted for an emergency rollout: one canary, 10% and 100% with one-minute bakes, and no
// client windows.
func (p RolloutPolicy) ForEmergency() RolloutPolicy {
	p.Waves = []WaveSpec{{Nodes: 1, Bake: 60}, {Percent: 10, Bake: 60}, {Percent: 100, Bake: 60}}
	p.Windows = slices.DeleteFunc(slices.Clone(p.Windows), func(w Window) bool { return w.Owner == Client })
	return p
}

// IsFasterThanEmergency reports whether p is less cautious than the emergency policy for a group with the given number
// of nodes. That is the case if p disables traffic comparison, or if it updates more than 10% of the nodes before two
// minutes of bake time have passed.
func (p RolloutPolicy) IsFasterThanEmergency(nodes int) bool {
	bakeSeconds := 0
	for i, w := range p.Waves {
		// A later wave with a selector may match no nodes, in which case its bake is skipped.
		if guaranteed := i == 0 || len(w.Regions)+len(w.Labels) == 0; guaranteed && w.Percent <= 10 &&
			w.Nodes <= max(1, nodes/10) {
			bakeSeconds += w.Bake
		}
	}
	return p.MinRequests == 0 || bakeSeconds < 120
}

// ForNamedNodes returns p adjusted for an explicit list of nodes: one canary, then all others.
func (p RolloutPolicy) ForNamedNodes(allowOutage bool) RolloutPolicy {
	p.Waves = []WaveSpec{{Nodes: 1, Bake: 60}, {Percent: 100, Bake: 60}}
	p.AllowOutage = p.AllowOutage || allowOutage
	return p
}

// Limits on the number of waves and windows, and on the bake time and hold timeout in seconds.
const (
	MaxWaves       = 20
	MaxWindows     = 50
	MaxWaveSeconds = 7 * 24 * 3600
)

// Validate checks the invariants of p.
func (p RolloutPolicy) Validate() error {
	if len(p.Waves) == 0 || len(p.Waves) > MaxWaves || len(p.Windows) > MaxWindows || len(p.Thresholds) > len(Metrics) {
		return Invalid("waves",
			"%d waves, %d windows and %d thresholds: use 1 to %d waves, and at most %d windows and %d thresholds",
			len(p.Waves), len(p.Windows), len(p.Thresholds), MaxWaves, MaxWindows, len(Metrics))
	}
	for i, w := range p.Waves {
		if w.Nodes < 0 || w.Percent < 0 || w.Percent > 100 || (w.Nodes == 0) == (w.Percent == 0) || w.Bake < 0 ||
			w.Bake > MaxWaveSeconds {
			return Invalid("waves",
				"wave %d has %d nodes, %d %% and a bake of %d s: specify either nodes or 1 to 100 %%, and a bake of 0 to %d s",
				i, w.Nodes, w.Percent, w.Bake, MaxWaveSeconds)
		}
		if err := w.Labels.Validate(); err != nil {
			return err
		}
	}
	if last := p.Waves[len(p.Waves)-1]; last.Percent != 100 || len(last.Regions)+len(last.Labels) > 0 {
		return Invalid("waves", "the last wave must include all remaining nodes: use 100 %% without regions or labels")
	}
	if p.Probation < 0 || p.Probation > MaxProbation || p.HoldTimeout <= 0 || p.HoldTimeout > MaxWaveSeconds ||
		p.MaxUnavailable < 0 {
		return Invalid("policy",
			"probation %d s, hold timeout %d s or max unavailable %d is out of range: use 0 to %d s, 1 to %d s, and 0 or more",
			p.Probation, p.HoldTimeout, p.MaxUnavailable, MaxProbation, MaxWaveSeconds)
	}
	for _, t := range p.Thresholds {
		if !slices.Contains(Metrics, t.Metric) || t.Factor < 1 || t.Margin < 0 || t.MinDivisor != 0 && t.MinDivisor < 1 {
			return Invalid("thresholds",
				"invalid threshold for %q (factor %g, margin %g, min divisor %g): use one of %v, factors of at least "+
					"1 and a non-negative margin", string(t.Metric), t.Factor, t.Margin, t.MinDivisor, Metrics)
		}
	}
	for _, w := range p.Windows {
		if err := w.validate(); err != nil {
			return err
		}
	}
	return validateRing(p.Ring)
}

func (w Window) validate() error {
	if w.From < 0 || w.To > 24*60 || w.From >= w.To || w.Owner != Vendor && w.Owner != Client {
		return Invalid("windows",
			"invalid window of %q from minute %d to %d: the owner must be %s or %s, and the range must be within one day",
			string(w.Owner), w.From, w.To, Vendor, Client)
	}
	if len(w.Days) > 7 || slices.ContainsFunc(w.Days, func(d time.Weekday) bool {
		return d < time.Sunday ||
			d > time.Saturday
	}) {
		return Invalid("windows", "a window has at most 7 days, each from 0 (Sunday) to 6")
	}
	return nil
}

// Result is the outcome of a gate.
type Result string

// Gate results. Missing data never passes.
const (
	Pass         Result = "pass"
	Fail         Result = "fail"
	Inconclusive Result = "inconclusive"
)

// Verdict is the result of a wave's gate with its evidence.
type Verdict struct {
	// At is the time of the evaluation.
	At time.Time `json:"at"`
	// Wave is the index of the evaluated wave.
	Wave int `json:"wave"`
	// Result is pass, fail or inconclusive.
	Result Result `json:"result"`
	// Reason is the explanation if the gate did not pass.
	Reason string `json:"reason,omitempty"`
	// Requests is the number of requests handled by the updated nodes.
	Requests uint64 `json:"requests"`
	// Control is the number of requests in the baseline.
	Control uint64 `json:"control"`
	// SelfBaseline reports whether the baseline is the updated nodes' own earlier traffic, because there were no
	// control nodes.
	SelfBaseline bool `json:"self_baseline,omitempty"`
	// Checks is the list of results by metric.
	Checks []GateCheck `json:"checks,omitempty"`
}

// GateCheck is the result of a gate for one metric.
type GateCheck struct {
	// Metric is the compared metric.
	Metric Metric `json:"metric"`
	// Observed is the value on the updated nodes.
	Observed float64 `json:"observed"`
	// Baseline is the value that it is compared with.
	Baseline float64 `json:"baseline"`
	// Min is the lowest passing value. 0 means no lower limit.
	Min float64 `json:"min,omitempty"`
	// Max is the highest passing value.
	Max float64 `json:"max"`
	// Result is pass, fail or inconclusive.
	Result Result `json:"result"`
}

// Stage returns the rollout's progress for display: "canary", "wave N" or "bake" while it is active, and the state
// otherwise.
func (r NodeRollout) Stage() string {
	switch {
	case r.State != NodeRolloutActive:
		return string(r.State)
	case !r.BakeUntil.IsZero():
		return "bake"
	case r.Wave == 0:
		return "canary"
	}
	return fmt.Sprintf("wave %d", r.Wave)
}

// LastRing is the ring of the groups that receive releases last. A binary release is available to ring 0 when it is
// published and is then promoted one ring at a time.
const LastRing = 3

// Promotion records the rings that a binary release is available to.
type Promotion struct {
	// Ring is the highest ring, from 0 to 3, whose groups may deploy the release.
	Ring int `json:"ring"`
	// IgnoredFindings is the list of critical findings that were open at the last promotion and overridden.
	IgnoredFindings []string `json:"ignored_findings,omitempty"`
}

// UpdatePolicy is a tenant's restrictions on rollouts. It applies while the tenant is alone in its node group. Where it
// differs from the vendor's policy and freezes, the stricter setting wins. Emergency rollouts ignore the ring and
// windows, but not the hold.
type UpdatePolicy struct {
	// Ring is the earliest ring that the group may be in, from 0 to 3.
	Ring int `json:"ring,omitempty"`
	// Windows is the list of maintenance windows in which nodes may switch. Empty means any time.
	Windows []Window `json:"windows,omitempty"`
	// HoldUntil is the time until which rollouts are held.
	HoldUntil time.Time `json:"hold_until,omitzero"`
	// Pin is a binary release version that is exempt from the hold. With a pin, patch plans and managed rules are also
	// exempt.
	Pin string `json:"pin,omitempty"`
}

// Validate checks the invariants of u.
func (u UpdatePolicy) Validate() error {
	if u.Pin != "" && (!validVersion(u.Pin) || u.HoldUntil.IsZero()) {
		return Invalid("pin", "invalid pin %.40q: specify a version such as 1.4.2 and a hold with an end time", u.Pin)
	}
	if len(u.Windows) > MaxWindows {
		return Invalid("windows", "%d windows; the limit is %d", len(u.Windows), MaxWindows)
	}
	for _, w := range u.Windows {
		if w.Owner != Client {
			return Invalid("windows", "invalid window owner %.40q: a tenant's windows must have the owner %s",
				string(w.Owner), Client)
		}
		if err := w.validate(); err != nil {
			return err
		}
	}
	return validateRing(u.Ring)
}

// Freeze returns the hold of u as a Freeze. Without a hold, the result has already expired.
func (u UpdatePolicy) Freeze() Freeze {
	f := Freeze{ID: "hold", Owner: Client, Reason: "see 'fleetctl tenant update-policy'", Except: u.Pin, Expires: u.HoldUntil}
	if u.Pin != "" {
		f.ID = "pin"
	}
	return f
}

func validateRing(ring int) error {
	if ring < 0 || ring > LastRing {
		return Invalid("ring", "invalid ring %d: use 0 (receives releases first) to %d", ring, LastRing)
	}
	return nil
}
