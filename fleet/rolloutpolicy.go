package fleet

import (
	"fmt"
	"slices"
	"time"
)

// RolloutPolicy is how releases of the edge hosts' programs reach the nodes of a group.
type RolloutPolicy struct {
	// Waves are the parts of the group that follow each other; the first is the canary, the last takes all that are left.
	Waves []WaveSpec `json:"waves"`
	// MaxUnavailable is how many nodes of a region may be out of service at one time; 0 is a tenth. It is never more than a third, and
	// always one.
	MaxUnavailable int `json:"max_unavailable,omitempty"`
	// AllowOutage lets the only node of a region switch.
	AllowOutage bool `json:"allow_outage,omitempty"`
	// Probation is for how many seconds a host judges the release before it keeps it.
	Probation int `json:"probation_seconds"`
	// HoldTimeout is for how many seconds the rollout holds itself, for want of evidence or of nodes, before it goes back.
	HoldTimeout int `json:"hold_timeout_seconds"`
	// MinRequests is the least number that says something of a cohort; 0 has no gate compare traffic.
	MinRequests uint64      `json:"min_requests"`
	Thresholds  []Threshold `json:"thresholds,omitempty"`
	// Windows are when nodes may switch; none is always. Where both vendor and customer have some, one of each is open.
	Windows []Window `json:"windows,omitempty"`
	// Ring is to which a release of the programs must have been promoted before the group takes it, 0 to LastRing.
	Ring int `json:"ring,omitempty"`
}

// GroupUpdates is how releases of the edge hosts' programs reach a node group, and which ones were good there.
type GroupUpdates struct {
	Group  GroupName     `json:"group"`
	Policy RolloutPolicy `json:"policy"`
	// Stable are the releases whose rollouts succeeded, the last one first: MaxStable at most.
	Stable []ListedRelease `json:"stable,omitempty"`
	Meta
}

// MaxStable bounds GroupUpdates.Stable.
const MaxStable = 5

// RollbackTarget is what a rollback of a release goes to: the last stable one that is another, and still listed. Nothing, if there is none.
func (u GroupUpdates) RollbackTarget(from ListedRelease, listed func(version string) Digest) ListedRelease {
	for _, s := range u.Stable {
		if s.Version != from.Version && listed(s.Version) == s.Digest {
			return s
		}
	}
	return ListedRelease{}
}

// RecordResult is u after a rollout of r: r is the stable release if it was good, and none of them if not.
func (u GroupUpdates) RecordResult(r ListedRelease, good bool) GroupUpdates {
	rest := slices.DeleteFunc(slices.Clone(u.Stable), func(s ListedRelease) bool { return s.Version == r.Version })
	if good {
		rest = append([]ListedRelease{r}, rest...)
	}
	u.Stable = rest[:min(len(rest), MaxStable)]
	return u
}

// WaveSpec says which nodes are in a wave, and for how long it is watched.
type WaveSpec struct {
	// Nodes, or Percent of the group, have the release after this wave; those of the waves before count.
	Nodes   int `json:"nodes,omitempty"`
	Percent int `json:"percent,omitempty"`
	// Regions, if any, are the only ones that the wave takes nodes from.
	Regions []RegionName `json:"regions,omitempty"`
	// Labels, if any, are all on each node that it takes.
	Labels NodeLabels `json:"labels,omitempty"`
	// Bake is in seconds.
	Bake int `json:"bake_seconds"`
}

// Matches reports whether a node may be in the wave.
func (w WaveSpec) Matches(n NodeSpec) bool {
	return (len(w.Regions) == 0 || slices.Contains(w.Regions, n.Region)) && n.Labels.Has(w.Labels)
}

// Window is a span of the day, in UTC, on some weekdays.
type Window struct {
	// Owner is who set it.
	Owner Party `json:"owner"`
	// Days are 0, Sunday, to 6; none is every day.
	Days []time.Weekday `json:"days,omitempty"`
	// From and To are minutes of the day; To is after From.
	From int `json:"from"`
	To   int `json:"to"`
}

// Contains reports whether t is in w.
func (w Window) Contains(t time.Time) bool {
	t = t.UTC()
	minute := t.Hour()*60 + t.Minute()
	return (len(w.Days) == 0 || slices.Contains(w.Days, t.Weekday())) && minute >= w.From && minute < w.To
}

// Freeze holds the rollouts of a group, or of all groups.
type Freeze struct {
	ID string `json:"id"`
	// Group is empty for all.
	Group GroupName `json:"group,omitempty"`
	// Owner is whose it is: the vendor's and the customer's both count.
	Owner     Party  `json:"owner"`
	Reason    string `json:"reason"`
	CreatedBy string `json:"by,omitempty"`
	// Except is the one release that may go on: the group is pinned to it.
	Except string `json:"except,omitempty"`
	// Only is the one release of the programs that it holds; empty is everything.
	Only string `json:"only,omitempty"`
	// AllowEmergency: rollouts for emergencies go on all the same.
	AllowEmergency bool `json:"emergency,omitempty"`
	// Expires is when it ends.
	Expires time.Time `json:"expires"`
	Meta
}

// MaxFreezes bounds those that are kept, MaxFreeze is the longest.
const (
	MaxFreezes = 100
	MaxFreeze  = 366 * 24 * time.Hour
)

// Blocks reports whether f holds a rollout of a release to a group. A pin is to a release of the programs, and lets patches and managed rules pass.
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
		return Invalid("only", "a hold of %.40q: give a version such as 1.4.2, and no exception", f.Only)
	}
	if f.Reason == "" || len(f.Reason) > MaxCommentLength {
		return Invalid("reason", "a freeze has a reason, of %d bytes at most", MaxCommentLength)
	}
	if f.Owner != Vendor && f.Owner != Client {
		return Invalid("owner", "%q is not an owner: use %s or %s", string(f.Owner), Vendor, Client)
	}
	return ValidateID("freeze", f.ID)
}

// Metric is what a gate compares between the nodes that took a release and those that did not.
type Metric string

// The metrics. Shares are of requests, times in seconds; memory, in bytes, and goroutines are the mean of the workers.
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
var Metrics = []Metric{MetricErrors, MetricInternalErrors, MetricPanics, MetricTLSFailures, MetricBlocked, MetricDetected, MetricLatencyP50, MetricLatencyP99, MetricCPU, MetricMemory, MetricGoroutines}

// Threshold says which value of a metric is too far from that of the other nodes.
type Threshold struct {
	Metric Metric `json:"metric"`
	// Factor and Margin: more than Factor times the usual, and Margin, fails.
	Factor float64 `json:"factor"`
	Margin float64 `json:"margin"`
	// MinDivisor: less than the usual divided by it fails; 0 is never too little.
	MinDivisor float64 `json:"min_divisor,omitempty"`
}

// DefaultThresholds are those of a policy that names none.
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

// DefaultRolloutPolicy is that of a group without another.
func DefaultRolloutPolicy() RolloutPolicy {
	return RolloutPolicy{
		Waves:     []WaveSpec{{Nodes: 1, Bake: 600}, {Percent: 10, Bake: 600}, {Percent: 50, Bake: 300}, {Percent: 100, Bake: 300}},
		Probation: 30, HoldTimeout: 1800, MinRequests: 1000,
	}
}

// ForEmergency is p for a hole that must be closed now: a canary for a minute at least, a tenth, and all.
func (p RolloutPolicy) ForEmergency() RolloutPolicy {
	p.Waves = []WaveSpec{{Nodes: 1, Bake: 60}, {Percent: 10, Bake: 60}, {Percent: 100, Bake: 60}}
	p.Windows = slices.DeleteFunc(slices.Clone(p.Windows), func(w Window) bool { return w.Owner == Client })
	return p
}

// IsFasterThanEmergency reports whether p takes a release to a group of so many nodes faster than the lane for emergencies: without a gate, or to more than a
// tenth of them before it was watched for two minutes.
func (p RolloutPolicy) IsFasterThanEmergency(nodes int) bool {
	bakeSeconds := 0
	for i, w := range p.Waves {
		// A later wave that chooses its nodes may find none, and is left out with its bake.
		if guaranteed := i == 0 || len(w.Regions)+len(w.Labels) == 0; guaranteed && w.Percent <= 10 && w.Nodes <= max(1, nodes/10) {
			bakeSeconds += w.Bake
		}
	}
	return p.MinRequests == 0 || bakeSeconds < 120
}

// ForNamedNodes is p for nodes that their owner names, all of them at once but for the first.
func (p RolloutPolicy) ForNamedNodes(allowOutage bool) RolloutPolicy {
	p.Waves = []WaveSpec{{Nodes: 1, Bake: 60}, {Percent: 100, Bake: 60}}
	p.AllowOutage = p.AllowOutage || allowOutage
	return p
}

// MaxWaves bounds RolloutPolicy.Waves, MaxWindows its windows, MaxWaveSeconds each of its times.
const (
	MaxWaves       = 20
	MaxWindows     = 50
	MaxWaveSeconds = 7 * 24 * 3600
)

// Validate checks the invariants of p.
func (p RolloutPolicy) Validate() error {
	if len(p.Waves) == 0 || len(p.Waves) > MaxWaves || len(p.Windows) > MaxWindows || len(p.Thresholds) > len(Metrics) {
		return Invalid("waves", "%d waves, %d windows and %d thresholds; give 1 to %d, and %d and %d at most", len(p.Waves), len(p.Windows), len(p.Thresholds), MaxWaves, MaxWindows, len(Metrics))
	}
	for i, w := range p.Waves {
		if w.Nodes < 0 || w.Percent < 0 || w.Percent > 100 || (w.Nodes == 0) == (w.Percent == 0) || w.Bake < 0 || w.Bake > MaxWaveSeconds {
			return Invalid("waves", "wave %d has %d nodes, %d %% and a bake of %d s: give either nodes or 1 to 100 %%, and 0 to %d s", i, w.Nodes, w.Percent, w.Bake, MaxWaveSeconds)
		}
		if err := w.Labels.Validate(); err != nil {
			return err
		}
	}
	if last := p.Waves[len(p.Waves)-1]; last.Percent != 100 || len(last.Regions)+len(last.Labels) > 0 {
		return Invalid("waves", "the last wave has to take all nodes that are left: give it 100 %% and neither regions nor labels")
	}
	if p.Probation < 0 || p.Probation > MaxProbation || p.HoldTimeout <= 0 || p.HoldTimeout > MaxWaveSeconds || p.MaxUnavailable < 0 {
		return Invalid("policy", "a probation of %d s, a patience of %d s and %d unavailable nodes: give 0 to %d s, 1 to %d s, and no fewer than 0", p.Probation, p.HoldTimeout, p.MaxUnavailable, MaxProbation, MaxWaveSeconds)
	}
	for _, t := range p.Thresholds {
		if !slices.Contains(Metrics, t.Metric) || t.Factor < 1 || t.Margin < 0 || t.MinDivisor != 0 && t.MinDivisor < 1 {
			return Invalid("thresholds", "a threshold for %q of factor %g, margin %g and less %g: use one of %v, factors from 1, and no negative margin", string(t.Metric), t.Factor, t.Margin, t.MinDivisor, Metrics)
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
		return Invalid("windows", "a window of %q from minute %d to %d: it is the %s's or the %s's, and within a day", string(w.Owner), w.From, w.To, Vendor, Client)
	}
	if len(w.Days) > 7 || slices.ContainsFunc(w.Days, func(d time.Weekday) bool { return d < time.Sunday || d > time.Saturday }) {
		return Invalid("windows", "the days of a window are 0, Sunday, to 6, each once")
	}
	return nil
}

// Result is what a gate says.
type Result string

// The results. What is missing never passes.
const (
	Pass         Result = "pass"
	Fail         Result = "fail"
	Inconclusive Result = "inconclusive"
)

// Verdict is what a wave's gate said, with the evidence.
type Verdict struct {
	At     time.Time `json:"at"`
	Wave   int       `json:"wave"`
	Result Result    `json:"result"`
	// Reason says why it does not pass.
	Reason string `json:"reason,omitempty"`
	// Requests are those of the nodes that took the release, Control those that they are compared with.
	Requests uint64 `json:"requests"`
	Control  uint64 `json:"control"`
	// SelfBaseline: there were no other nodes to compare with, only what the same ones did before.
	SelfBaseline bool        `json:"self_baseline,omitempty"`
	Checks       []GateCheck `json:"checks,omitempty"`
}

// GateCheck is one metric of a verdict.
type GateCheck struct {
	Metric   Metric  `json:"metric"`
	Observed float64 `json:"observed"`
	Baseline float64 `json:"baseline"`
	// Min and Most are between which Observed passes; a Least of 0 is none.
	Min    float64 `json:"min,omitempty"`
	Max    float64 `json:"max"`
	Result Result  `json:"result"`
}

// Stage is where the rollout stands, for people: the state, and of an active one the wave, or that it is watched.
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
