// Package waf inspects requests with a tenant's rules and the OWASP core rule set (CRS), and reports the findings as
// masked events.
//
// One [Engine] serves all tenants. A managed rules release is compiled once for all paranoia levels and always runs in
// detection mode, so this package applies the mode, the threshold and experimental flags. Inspection does not modify
// the request. It does no I/O, except that Coraza buffers uploaded files in a memory file system.
//
// The host's fail policy applies to a request that is not inspected in full: after a panic, without an inspection slot
// (Input.Overload), beyond the body limit, or without the tenant's rules. Such requests are counted by cause and
// outcome. A tenant's rule that panics is counted by its ID and skipped.
//
// A query or form with more than 1,000 arguments is malicious. A JSON body may have more fields. It counts as over the
// limit only if the rules could not see every value that may hold an attack.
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

// Options configures an Engine. Zero fields take their defaults.
type Options struct {
	// ParanoiaLevel is the level of the managed rules, 1 to 4, for hosts that set none; default 1.
	ParanoiaLevel int
	// AnomalyThreshold is the score at which a request is malicious, for hosts that set none; default 5 (one critical
	// match).
	AnomalyThreshold int
	// BodyLimit is the length of the inspected body prefix in bytes; default 128 KiB.
	BodyLimit int
	// Profile selects the configuration of the core rule set; default ProfileTuned.
	Profile Profile
	// Setup is optional SecLang that is loaded before the core rule set, for settings such as tx.arg_length.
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
			return fleet.Invalid(d.name, "%s is %d: use a value from %d to %d", d.name, *d.field, d.min, d.max)
		}
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	o.Profile = cmp.Or(o.Profile, ProfileTuned)
	return o.Profile.validate()
}

// Engine inspects requests for all tenants. It is safe for concurrent use.
type Engine struct {
	options Options
	// builtIn holds the managed rules that are used when Input.Managed is nil.
	builtIn *Managed

	verdicts, failures, partial, failPolicy, rulePanics metric.Int64Counter
	seconds                                             metric.Float64Histogram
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
	e.builtIn, err = e.compile(fleet.BuiltIn, content)
	return e, err
}

// newEngine returns an engine without managed rules.
func newEngine(o Options) (*Engine, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	return &Engine{
		options:    o,
		verdicts:   o.Telemetry.Counter("edgefleet_waf_verdicts_total"),
		failures:   o.Telemetry.Counter("edgefleet_waf_errors_total"),
		partial:    o.Telemetry.Counter("edgefleet_waf_partial_total"),
		failPolicy: o.Telemetry.Counter("edgefleet_waf_fail_policy_total"),
		rulePanics: o.Telemetry.Counter("edgefleet_waf_rule_panics_total"),
		seconds:    o.Telemetry.Histogram("edgefleet_waf_inspection_seconds"),
	}, nil
}

// managed returns the managed rules for a request.
func (e *Engine) managed(in Input) *Managed { return cmp.Or(in.Managed, e.builtIn) }

// level returns the paranoia level for a request.
func (e *Engine) level(in Input) int {
	return cmp.Or(in.Sensitivity.ParanoiaLevel, e.options.ParanoiaLevel)
}

func (e *Engine) threshold(in Input) int {
	return cmp.Or(in.Sensitivity.Threshold, e.options.AnomalyThreshold)
}

// ErrPanicked is wrapped by Decision.EngineError if evaluating the tenant's rules panicked. A panic in the core rule
// set is not attributed to a tenant.
var ErrPanicked = errors.New("tenant rules panicked")

// stageCRS is the inspection stage that runs the core rule set.
const stageCRS = "crs"

// runStage runs one stage of an inspection. It converts a panic to an error that contains no request data.
func (e *Engine) runStage(ctx context.Context, in Input, stage string, f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			kind := "panic"
			if r, ok := p.(runtime.Error); ok {
				kind = r.Error()
			}
			e.options.Telemetry.Logger.ErrorContext(ctx, "rule engine panicked", "tenant", in.Tenant, "host", in.Host,
				"part", stage, "err", kind, "stack", string(debug.Stack()))
			err = fmt.Errorf("inspect request: %s panicked: %s", stage, kind)
			if stage != stageCRS {
				err = errors.Join(ErrPanicked, err)
			}
			err = e.countError(ctx, in, "panic_"+stage, err)
		}
	}()
	if err := f(); err != nil {
		return e.countError(ctx, in, stage, err)
	}
	return nil
}

func (e *Engine) countError(ctx context.Context, in Input, reason string, err error) error {
	e.failures.Add(ctx, 1,
		metric.WithAttributes(attribute.String("reason", reason), attribute.String("tenant", string(in.Tenant))))
	return err
}

func (e *Engine) countVerdict(ctx context.Context, in Input, d Decision) Decision {
	if in.Uncounted || in.Response != nil {
		return d
	}
	verdict := "clean"
	switch {
	case d.Block && d.Reason == rules.BlockedFailure:
		verdict = "uninspected"
	case d.Block:
		verdict = "blocked"
	case d.Malicious:
		verdict = "monitored"
	case d.EngineError != nil:
		verdict = "uninspected"
	case len(d.Events) > 0:
		verdict = "experimental"
	}
	e.verdicts.Add(ctx, 1,
		metric.WithAttributes(attribute.String("verdict", verdict), attribute.String("tenant", string(in.Tenant))))
	return d
}
