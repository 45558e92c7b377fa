package waf

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/edgenode/admission"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

// Input is a request to inspect, with the settings of its host.
type Input struct {
	Tenant fleet.TenantID
	Host   fleet.HostName
	// Mode is the host's mode. The tenant's rules may override it for the request.
	Mode  fleet.Mode
	Rules *rules.Set
	// RulesMissing reports that the node has not loaded the tenant's rules.
	RulesMissing bool
	FailPolicy   fleet.FailPolicy
	// Managed is the managed rules release to use. Nil selects the built-in rules.
	Managed *Managed
	// Sensitivity is the host's sensitivity. Zero fields take the engine's defaults.
	Sensitivity fleet.Sensitivity
	// Source is the IP list that the client is on.
	Source     rules.Source
	Request    *request.Request
	ClientAddr netip.AddrPort
	// Response, if set, is inspected instead of the request, which has already passed.
	Response *Response
	// Now is the time against which rules expire. Zero means the current time.
	Now time.Time
	// Uncounted excludes the verdict from metrics. It is set when a request is inspected more than once.
	Uncounted bool
	// Overload is the error from package admission if the request got no slot or memory. If it is set, the request is
	// not inspected and only the fail policy is applied.
	Overload error
}

// Decision is the verdict on a request.
type Decision struct {
	// Mode is the effective mode and the layer that set it.
	Mode rules.Setting
	// Block reports that the request must not reach the origin. Reason explains the block, and Cause is set if the fail
	// policy applied.
	Block  bool
	Reason rules.Reason
	Cause  fleet.FailCause
	// Malicious reports that the request was classified as an attack, regardless of mode.
	Malicious bool
	// Events holds one masked event per attack type. The caller adds the node, sequence number, time and IDs. A request
	// that matches only experimental rules has events but is not malicious.
	Events []fleet.Event
	// Managed is the result of the managed rules.
	Managed sample.ManagedVerdict
	// EngineError is set if an error prevented complete inspection.
	EngineError error
	// Failed lists the causes of incomplete inspection.
	Failed []fleet.FailCause
	// OverQuota reports that the request was not inspected because of other requests of its client.
	OverQuota bool
}

// Inspect inspects one request or its response. Its duration is bounded by the limits on the request's size. The caller
// limits concurrency.
func (e *Engine) Inspect(ctx context.Context, in Input) Decision {
	if in.Now.IsZero() {
		in.Now = time.Now()
	}
	d := Decision{Mode: rules.Setting{Mode: in.Mode, Layer: rules.LayerHost}}
	// If this stage fails, the host's mode applies.
	d.EngineError = e.runStage(ctx, in, "mode", func() error {
		d.Mode = in.Rules.Mode(in.Mode, "", in.Request, in.Now)
		return nil
	})
	in.Mode = d.Mode.Mode
	if !rules.Inspects(in.Mode, in.Source) {
		e.decide(ctx, in, &d, false)
		return d
	}
	if in.Overload != nil {
		return e.countVerdict(ctx, in, e.decideOverloaded(ctx, in, d))
	}
	if in.Response != nil {
		return e.inspectResponse(ctx, in, d)
	}
	start := time.Now()
	d = e.inspectRequest(ctx, in, d)
	e.seconds.Record(ctx, time.Since(start).Seconds())
	return e.countVerdict(ctx, in, d)
}

// decideOverloaded applies the fail policy to a request that got no inspection slot.
func (e *Engine) decideOverloaded(ctx context.Context, in Input, d Decision) Decision {
	reason := "overloaded"
	if d.OverQuota = errors.Is(in.Overload, admission.ErrOverQuota); d.OverQuota {
		// Fail closed, or a client could bypass inspection by overloading a host that fails open.
		reason, in.FailPolicy.Timeout = "over_quota", fleet.FailClose
	}
	d.EngineError = errors.Join(d.EngineError, e.countError(ctx, in, reason, in.Overload))
	d.Failed = []fleet.FailCause{fleet.FailTimeout}
	e.decide(ctx, in, &d, false)
	return d
}

func (e *Engine) inspectRequest(ctx context.Context, in Input, d Decision) Decision {
	f := findings{rules: &rules.Result{}}
	d.EngineError = errors.Join(d.EngineError, e.runStage(ctx, in, "rules", func() error {
		f.rules = in.Rules.Evaluate(in.Request, in.Now)
		d.Failed = rules.FailCauses(in.Request)
		return nil
	}))
	f.tenantMatches = f.rules.Matches
	for _, failure := range f.rules.Failures {
		d.EngineError = errors.Join(d.EngineError, e.reportRulePanic(ctx, in, failure))
	}
	d.EngineError = errors.Join(d.EngineError,
		e.runStage(ctx, in, stageCRS, func() (err error) {
			if !in.Rules.EngineOff() {
				f.crs, err = e.runCRS(ctx, in, nil)
			}
			return err
		}),
		e.runStage(ctx, in, "disable", func() error { return e.applyDisableRules(ctx, in, &f) }),
	)
	if d.EngineError != nil {
		d.Failed = append(d.Failed, fleet.FailEngineError)
	}
	if f.crs.partial && !slices.Contains(d.Failed, fleet.FailOverLimit) {
		d.Failed = append(d.Failed, fleet.FailOverLimit)
	}
	if in.RulesMissing {
		d.Failed = append(d.Failed, fleet.FailConfigNotLoaded)
	}

	d.Managed = sample.ManagedVerdict{
		Release: e.managed(in).Version, Level: e.level(in), Threshold: e.threshold(in), Score: f.crs.score,
	}
	crs := f.crs.score >= d.Managed.Threshold
	if !crs {
		f.crs.matches = nil // matches below the threshold are not findings
	}
	d.EngineError = errors.Join(d.EngineError,
		e.runStage(ctx, in, "patches", func() error { f.matchPatches(in.Request); return nil }))
	d.Malicious = crs || f.hasEnforcedMatch()
	return e.finishDecision(ctx, in, d, f)
}

// finishDecision decides on the findings and builds their events.
func (e *Engine) finishDecision(ctx context.Context, in Input, d Decision, f findings) Decision {
	e.decide(ctx, in, &d, f.isPatched())
	d.EngineError = errors.Join(d.EngineError, e.runStage(ctx, in, "events", func() error {
		d.Events = buildEvents(in, f, d.Block, masksFor(in))
		return nil
	}))
	return d
}

// Explain inspects a request like Inspect, but also returns managed rule matches below the threshold.
func (e *Engine) Explain(ctx context.Context, in Input) sample.Result {
	d := e.Inspect(ctx, in)
	x := sample.Result{
		Outcome: rules.OutcomePassed, Reason: d.Reason, Cause: d.Cause, Mode: d.Mode.Mode, Managed: d.Managed,
		Findings: d.Events,
	}
	switch {
	case d.Block:
		x.Outcome = rules.OutcomeBlocked
	case rules.RejectsPath(d.Mode.Mode, in.Source, in.Request):
		x.Outcome, x.Reason = rules.OutcomeBlocked, rules.BlockedPath
	case d.Malicious:
		x.Outcome = rules.OutcomeReported
	}
	if d.Managed.Score > 0 && d.Managed.Score < d.Managed.Threshold {
		in.Sensitivity.Threshold = 1 // reveals matches below the threshold
		x.Findings = e.Inspect(ctx, in).Events
	}
	return x
}

// masksFor returns the masks for in. Without the tenant's rules it returns nil, so that only metadata leaves the node.
func masksFor(in Input) *mask.Set {
	if in.RulesMissing {
		return nil
	}
	return in.Rules.Mask(in.Now)
}

// decide applies the mode and the fail policy, and counts uses of the fail policy.
func (e *Engine) decide(ctx context.Context, in Input, d *Decision, patched bool) {
	v := rules.Decide(rules.Facts{
		Mode: in.Mode, Source: in.Source, Malicious: d.Malicious, Patched: patched, Failed: d.Failed, Policy: in.FailPolicy,
	})
	d.Block, d.Reason, d.Cause = v.Block, v.Reason, v.Cause
	if len(d.Failed) == 0 || in.Uncounted || v.Block && v.Reason != rules.BlockedFailure {
		return // the fail policy was not needed
	}
	for _, cause := range d.Failed {
		outcome := "passed"
		if v.Block {
			if cause != v.Cause {
				continue
			}
			outcome = "rejected"
		}
		e.failPolicy.Add(ctx, 1, metric.WithAttributes(
			attribute.String("cause", string(cause)), attribute.String("outcome", outcome),
			attribute.String("tenant", string(in.Tenant))))
	}
}

// reportRulePanic counts and logs a rule that panicked.
func (e *Engine) reportRulePanic(ctx context.Context, in Input, f rules.Failure) error {
	e.rulePanics.Add(ctx, 1, metric.WithAttributes(attribute.String("tenant", string(in.Tenant)),
		attribute.String("rule", string(f.Rule))))
	e.options.Telemetry.Logger.ErrorContext(ctx, "rule panicked", "tenant", in.Tenant, "host", in.Host, "rule", f.Rule,
		"err", f.Err, "stack", string(f.Stack))
	return e.countError(ctx, in, "panic_rules", errors.Join(ErrPanicked, f.Err))
}
