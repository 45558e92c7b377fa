// Package waf judges requests with a tenant's own rules and the OWASP core rule set, and describes what it found as
// masked events.
//
// One engine serves all tenants: a release of the managed rules is compiled once for all paranoia levels, and always in
// detection mode, so that the mode, the threshold and experimental rules are decided here. The verdict is local: no I/O, except that Coraza keeps uploaded
// files of a request in memory-backed files while it looks at it. It does not touch the request, answer the client, or
// keep events.
//
// The host's fail policy decides about a request that is not inspected in full: after a panic, without an inspection
// slot (Input.Overload), beyond the body limit, or without the tenant's rules. Such requests are counted by cause and
// outcome. A query or form with more than 1,000 arguments is malicious. JSON with more fields is not, and is over the
// limit if the rules could not see every value that may hold an attack. A tenant's rule that panics is counted by its
// ID and skipped.
package waf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures an Engine; zero fields take the defaults.
type Options struct {
	// ParanoiaLevel of the managed rules, 1 to 4, for hosts that have none of their own; default 1.
	ParanoiaLevel int
	// AnomalyThreshold is the score from which a request is malicious, for hosts that have none of their own; default 5, one
	// critical match.
	AnomalyThreshold int
	// BodyLimit bounds the inspected body in bytes; default 128 KiB. What is beyond it passes.
	BodyLimit int
	// Profile is how the core rule set is used; default ProfileTuned.
	Profile Profile
	// Setup is SecLang that is read before the core rule set: its own settings, such as tx.arg_length; default none.
	Setup string
	// Telemetry receives metrics and the stacks of panics; nil discards them.
	Telemetry *observability.Telemetry
}

func (o *Options) validate() error {
	defaults := []struct {
		field    *int
		name     string
		value    int
		min, max int
	}{
		{&o.ParanoiaLevel, "paranoia_level", 1, 1, 4},
		{&o.AnomalyThreshold, "anomaly_threshold", 5, 1, 10_000},
		{&o.BodyLimit, "body_limit", 128 << 10, 1 << 10, 16 << 20},
	}
	for _, d := range defaults {
		if *d.field == 0 {
			*d.field = d.value
		}
		if *d.field < d.min || *d.field > d.max {
			return fleet.Invalid(d.name, "%s is %d: give %d to %d", d.name, *d.field, d.min, d.max)
		}
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	o.Profile = cmp.Or(o.Profile, ProfileTuned)
	return o.Profile.validate()
}

// Engine judges requests for all tenants. It is safe for concurrent use.
type Engine struct {
	options Options
	// linked are the managed rules that judge where the caller has no release of them.
	linked *Managed

	verdicts, failures, partial, unjudged, rulePanics metric.Int64Counter
	seconds                                           metric.Float64Histogram
}

// NewEngine compiles the core rule set, which takes about a second.
func NewEngine(o Options) (*Engine, error) {
	e, err := newEngine(o)
	if err != nil {
		return nil, err
	}
	content, err := e.options.Profile.content()
	if err != nil {
		return nil, err
	}
	e.linked, err = e.compile(fleet.BuiltIn, content)
	return e, err
}

// newEngine is an engine without managed rules.
func newEngine(o Options) (*Engine, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	return &Engine{
		options:  o,
		verdicts: o.Telemetry.Counter("edgefleet_waf_verdicts_total"),
		failures: o.Telemetry.Counter("edgefleet_waf_errors_total"),
		partial:  o.Telemetry.Counter("edgefleet_waf_partial_total"),
		unjudged: o.Telemetry.Counter("edgefleet_waf_fail_policy_total"), rulePanics: o.Telemetry.Counter("edgefleet_waf_rule_panics_total"),
		seconds: o.Telemetry.Histogram("edgefleet_waf_inspection_seconds"),
	}, nil
}

// managed are the rules that judge a request.
func (e *Engine) managed(in Input) *Managed { return cmp.Or(in.Managed, e.linked) }

// level is the paranoia level at which a request is judged, threshold the score from which it is malicious.
func (e *Engine) level(in Input) int {
	return cmp.Or(in.Sensitivity.ParanoiaLevel, e.options.ParanoiaLevel)
}

func (e *Engine) threshold(in Input) int {
	return cmp.Or(in.Sensitivity.Threshold, e.options.AnomalyThreshold)
}

// ErrPanicked is in the error of a decision for which rules of the tenant, or what applies them, panicked. The core rule
// set is everybody's: no tenant's rules are at fault when that does.
var ErrPanicked = errors.New("rules of the tenant panicked")

// partCRS is the part of judging that runs the core rule set.
const partCRS = "crs"

// fence runs one part of judging. A panic stays within the request and becomes an error without the request's data.
func (e *Engine) fence(ctx context.Context, in Input, part string, f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			kind := "panic"
			if r, ok := p.(runtime.Error); ok {
				kind = r.Error()
			}
			e.options.Telemetry.Logger.ErrorContext(ctx, "rule engine panicked", "tenant", in.Tenant, "host", in.Host, "part", part, "err", kind, "stack", string(debug.Stack()))
			err = fmt.Errorf("judge request: %s panicked: %s", part, kind)
			if part != partCRS {
				err = errors.Join(ErrPanicked, err)
			}
			err = e.failed(ctx, in, "panic_"+part, err)
		}
	}()
	if err := f(); err != nil {
		return e.failed(ctx, in, part, err)
	}
	return nil
}

func (e *Engine) failed(ctx context.Context, in Input, reason string, err error) error {
	e.failures.Add(ctx, 1, metric.WithAttributes(attribute.String("reason", reason), attribute.String("tenant", string(in.Tenant))))
	return err
}

func (e *Engine) count(ctx context.Context, in Input, d Decision) Decision {
	if in.Again || in.Response != nil {
		return d
	}
	verdict := "clean"
	switch {
	case d.Block && d.Reason == rules.BlockedFailure:
		verdict = "unjudged"
	case d.Block:
		verdict = "blocked"
	case d.Malicious:
		verdict = "monitored"
	case d.EngineError != nil:
		verdict = "unjudged"
	case len(d.Events) > 0:
		verdict = "experimental"
	}
	e.verdicts.Add(ctx, 1, metric.WithAttributes(attribute.String("verdict", verdict), attribute.String("tenant", string(in.Tenant))))
	return d
}
