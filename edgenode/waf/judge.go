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

// Input is one request to judge.
type Input struct {
	Tenant fleet.TenantID
	Host   fleet.HostName
	// Mode is what is set for the host; the tenant's rules may set another for the request.
	Mode  fleet.Mode
	Rules *rules.Set
	// RulesMissing: the node does not have the tenant's rules.
	RulesMissing bool
	FailPolicy   fleet.FailPolicy
	// Managed are the managed rules; nil are those that are linked into the program.
	Managed *Managed
	// Sensitivity is the host's; its zero fields are the engine's.
	Sensitivity fleet.Sensitivity
	// Source is the IP list that the client is on.
	Source     rules.Source
	Request    *request.Request
	ClientAddr netip.AddrPort
	// Response, if set, is judged in place of the request, which was let pass before.
	Response *Response
	// Now is the time by which rules expire; zero is the clock's.
	Now time.Time
	// Again: the request was judged already, by other settings. The verdict is not counted.
	Again bool
	// Overload, if set, is the error of package admission for which the request is not inspected. Only the fail policy
	// is applied.
	Overload error
}

// Decision is the verdict on a request.
type Decision struct {
	// Mode is what the request was judged in, and who set it.
	Mode rules.Setting
	// Block says that the request must not reach the origin; Reason why, Cause that of the fail policy.
	Block  bool
	Reason rules.Reason
	Cause  fleet.FailCause
	// Malicious says that it was judged malicious, in any mode.
	Malicious bool
	// Events are masked, one for each attack type; the caller adds node, sequence, time and ids. A request that only
	// experimental rules matched has events and is not malicious.
	Events []fleet.Event
	// Managed says what the managed rules found.
	Managed sample.ManagedVerdict
	// EngineError says that the request was not, or not wholly, judged.
	EngineError error
	// Failed are the causes for which it was not wholly judged.
	Failed []fleet.FailCause
	// OverQuota reports that the request was not inspected because of other requests of its client.
	OverQuota bool
}

// Judge inspects one request or its response. Its duration is bounded by the limits on the request's size. The caller
// limits concurrency.
func (e *Engine) Judge(ctx context.Context, in Input) Decision {
	if in.Now.IsZero() {
		in.Now = time.Now()
	}
	d := Decision{Mode: rules.Setting{Mode: in.Mode, Layer: rules.LayerHost}}
	// When it fails, the host's own mode holds.
	d.EngineError = e.fence(ctx, in, "mode", func() error { d.Mode = in.Rules.Mode(in.Mode, "", in.Request, in.Now); return nil })
	in.Mode = d.Mode.Mode
	if !rules.Analyses(in.Mode, in.Source) {
		e.decide(ctx, in, &d, false)
		return d
	}
	if in.Overload != nil {
		return e.count(ctx, in, e.overloaded(ctx, in, d))
	}
	if in.Response != nil {
		return e.judgeResponse(ctx, in, d)
	}
	start := time.Now()
	d = e.judge(ctx, in, d)
	e.seconds.Record(ctx, time.Since(start).Seconds())
	return e.count(ctx, in, d)
}

// overloaded applies the fail policy to a request that got no inspection slot.
func (e *Engine) overloaded(ctx context.Context, in Input, d Decision) Decision {
	reason := "overloaded"
	if d.OverQuota = errors.Is(in.Overload, admission.ErrOverQuota); d.OverQuota {
		// Otherwise a client could turn off inspection for itself on a host that fails open.
		reason, in.FailPolicy.Timeout = "over_quota", fleet.FailClose
	}
	d.EngineError = errors.Join(d.EngineError, e.failed(ctx, in, reason, in.Overload))
	d.Failed = []fleet.FailCause{fleet.FailTimeout}
	e.decide(ctx, in, &d, false)
	return d
}

func (e *Engine) judge(ctx context.Context, in Input, d Decision) Decision {
	f := findings{rules: &rules.Found{}}
	d.EngineError = errors.Join(d.EngineError, e.fence(ctx, in, "rules", func() error {
		f.rules = in.Rules.Evaluate(in.Request, in.Now)
		d.Failed = rules.Failed(in.Request)
		return nil
	}))
	f.own = f.rules.Matches
	for _, failure := range f.rules.Failures {
		d.EngineError = errors.Join(d.EngineError, e.rulePanicked(ctx, in, failure))
	}
	d.EngineError = errors.Join(d.EngineError,
		e.fence(ctx, in, partCRS, func() (err error) {
			if !in.Rules.EngineOff() {
				f.crs, err = e.inspect(ctx, in, nil)
			}
			return err
		}),
		e.fence(ctx, in, "disable", func() error { return e.disable(ctx, in, &f) }),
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

	d.Managed = sample.ManagedVerdict{Release: e.managed(in).Version, Level: e.level(in), Threshold: e.threshold(in), Score: f.crs.score}
	crs := f.crs.score >= d.Managed.Threshold
	if !crs {
		f.crs.matches = nil // below the threshold they are no findings
	}
	d.EngineError = errors.Join(d.EngineError, e.fence(ctx, in, "patches", func() error { f.patch(in.Request); return nil }))
	d.Malicious = crs || f.decisive()
	return e.verdict(ctx, in, d, f)
}

// verdict decides by what was found, and describes it.
func (e *Engine) verdict(ctx context.Context, in Input, d Decision, f findings) Decision {
	e.decide(ctx, in, &d, f.patched())
	d.EngineError = errors.Join(d.EngineError, e.fence(ctx, in, "events", func() error {
		d.Events = describe(in, f, d.Block, masks(in))
		return nil
	}))
	return d
}

// Explain judges a request, and says what the managed rules found also when they did not reach the threshold.
func (e *Engine) Explain(ctx context.Context, in Input) sample.Judgement {
	d := e.Judge(ctx, in)
	x := sample.Judgement{Outcome: rules.OutcomePassed, Reason: d.Reason, Cause: d.Cause, Mode: d.Mode.Mode, Managed: d.Managed, Findings: d.Events}
	switch {
	case d.Block:
		x.Outcome = rules.OutcomeBlocked
	case rules.RefusesPath(d.Mode.Mode, in.Source, in.Request):
		x.Outcome, x.Reason = rules.OutcomeBlocked, rules.BlockedPath
	case d.Malicious:
		x.Outcome = rules.OutcomeReported
	}
	if d.Managed.Score > 0 && d.Managed.Score < d.Managed.Threshold {
		in.Sensitivity.Threshold = 1 // to see what there is below the threshold
		x.Findings = e.Judge(ctx, in).Events
	}
	return x
}

// masks says what is hidden. Where the tenant's rules are missing, its masks are too, and only metadata leaves.
func masks(in Input) *mask.Set {
	if in.RulesMissing {
		return nil
	}
	return in.Rules.Mask(in.Now)
}

// decide applies the table of modes and the fail policy, and counts the latter.
func (e *Engine) decide(ctx context.Context, in Input, d *Decision, patched bool) {
	v := rules.Decide(rules.Facts{Mode: in.Mode, Source: in.Source, Malicious: d.Malicious, Patched: patched, Failed: d.Failed, Policy: in.FailPolicy})
	d.Block, d.Reason, d.Cause = v.Block, v.Reason, v.Cause
	if len(d.Failed) == 0 || in.Again || v.Block && v.Reason != rules.BlockedFailure {
		return // it needed no policy
	}
	for _, cause := range d.Failed {
		outcome := "passed"
		if v.Block {
			if cause != v.Cause {
				continue
			}
			outcome = "refused"
		}
		e.unjudged.Add(ctx, 1, metric.WithAttributes(
			attribute.String("cause", string(cause)), attribute.String("outcome", outcome), attribute.String("tenant", string(in.Tenant))))
	}
}

// rulePanicked counts and logs a rule that panicked.
func (e *Engine) rulePanicked(ctx context.Context, in Input, f rules.Failure) error {
	e.rulePanics.Add(ctx, 1, metric.WithAttributes(attribute.String("tenant", string(in.Tenant)), attribute.String("rule", string(f.Rule))))
	e.options.Telemetry.Logger.ErrorContext(ctx, "rule panicked", "tenant", in.Tenant, "host", in.Host, "rule", f.Rule, "err", f.Err, "stack", string(f.Stack))
	return e.failed(ctx, in, "panic_rules", errors.Join(ErrPanicked, f.Err))
}
