package rules

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// ExplainInput is a request to explain, with the settings of its host.
type ExplainInput struct {
	// Host is the host's mode, and Kill the mode of a kill switch.
	Host, Kill fleet.Mode
	Source     Source
	Policy     fleet.FailPolicy
	// Limited simulates a client that has exhausted the request's rate limits.
	Limited bool
	// RulesMissing simulates a node that has not loaded the tenant's rules.
	RulesMissing bool
	Request      *request.Request
	Now          time.Time
}

// Explanation describes how a tenant's rules evaluate a request. It is produced by the same code that nodes run.
type Explanation struct {
	// Mode is the effective filtering mode and where it was set.
	Mode Setting `json:"mode"`
	// Source is the IP list that the client is on, if any.
	Source Source `json:"source,omitempty" enum:",allow,deny,gray" doc:"IP list that the client is on"`
	// Rules lists the tenant's rules, starting with those that apply to the request.
	Rules []ExplainedRule `json:"rules"`
	// Points lists the values parsed from the request, at most 500.
	Points []ExplainedPoint `json:"points"`
	// Matches lists the rules that matched, including disabled matches and rules that failed.
	Matches []ExplainedMatch `json:"matches"`
	// Problems lists the parts of the request that could not be parsed.
	Problems []ExplainedPoint `json:"problems,omitempty"`
	// Policy is the host's fail policy.
	Policy fleet.FailPolicy `json:"fail_policy"`
	// Failed lists the causes of incomplete inspection.
	Failed []fleet.FailCause `json:"failed,omitempty" doc:"causes of incomplete inspection"`
	// Headers lists the response headers that rules set. It is empty if the request is blocked.
	Headers []ExplainedHeader `json:"response_headers,omitempty"`
	// Limits lists the rate limits that count the request.
	Limits []ExplainedLimit `json:"rate_limits,omitempty" doc:"rate limits that count the request"`
	// Outcome is passed if the request is not inspected, reported if it is forwarded and any findings are reported, and
	// blocked if it is rejected.
	Outcome Outcome `json:"outcome" enum:"passed,reported,blocked"`
	// Reason is the reason for blocking the request.
	Reason Reason `json:"reason,omitempty" doc:"reason for blocking the request"`
	// Cause is the failure that triggered the fail policy.
	Cause fleet.FailCause `json:"cause,omitempty" doc:"failure that triggered the fail policy"`
	// Malicious is true if a rule that is not experimental matched.
	Malicious bool `json:"malicious"`
}

// Outcome is the result of handling a request.
type Outcome string

// Values of Outcome. OutcomeReported means that findings are reported, even if there are none.
const (
	OutcomePassed   Outcome = "passed"
	OutcomeReported Outcome = "reported"
	OutcomeBlocked  Outcome = "blocked"
)

// ExplainedRule is a rule with the results of its conditions.
type ExplainedRule struct {
	// Rule is the ID of the rule.
	Rule fleet.RuleID `json:"rule"`
	// Kind is the kind of the rule.
	Kind fleet.RuleKind `json:"kind"`
	// Applies is true if all conditions match and the rule has not expired.
	Applies bool `json:"applies" doc:"true if all conditions match and the rule has not expired"`
	// Expired is true if the rule's expiry time has passed.
	Expired bool `json:"expired,omitempty"`
	// Conditions lists the result of each condition.
	Conditions []ExplainedCondition `json:"conditions,omitempty"`
}

// ExplainedCondition is a condition with the request values that it was compared with.
type ExplainedCondition struct {
	fleet.RuleCondition
	// Matched is true if the request satisfies the condition.
	Matched bool `json:"matched"`
	// Values lists the compared request values, each truncated to 256 bytes.
	Values []string `json:"values,omitempty"`
}

// ExplainedPoint is a parsed value, or a part of the request that could not be parsed.
type ExplainedPoint struct {
	// Point is the location in the request, such as get.q.
	Point string `json:"point"`
	// Value is the decoded value, truncated to 256 bytes.
	Value string `json:"value,omitempty" doc:"decoded value, truncated to 256 bytes"`
	// Masked is true if the value is masked before it leaves the node.
	Masked bool `json:"masked,omitempty" doc:"true if the value is masked before it leaves the node"`
	// Reason explains why there is no value, such as truncated or unparsable.
	Reason string `json:"reason,omitempty"`
}

// ExplainedMatch is a rule that matched the request.
type ExplainedMatch struct {
	// Rule is the ID of the rule.
	Rule fleet.RuleID `json:"rule"`
	// Type is the attack type that the rule reports.
	Type fleet.AttackType `json:"attack_type"`
	// Point is the location of the match in the request, such as get.q.
	Point string `json:"point"`
	// Payload is the matched text, truncated to 256 bytes.
	Payload string `json:"payload,omitempty"`
	// Experimental is true if the match is reported but never blocks.
	Experimental bool `json:"experimental,omitempty"`
	// Patch is true for a virtual patch, which blocks in every mode except off.
	Patch bool `json:"virtual_patch,omitempty"`
	// DisabledBy is the ID of the rule that suppresses this match.
	DisabledBy fleet.RuleID `json:"disabled_by,omitempty"`
	// Error is set if the rule failed during evaluation.
	Error string `json:"error,omitempty"`
}

// ExplainedHeader is a response header that a rule sets.
type ExplainedHeader struct {
	// Name is the header name.
	Name string `json:"name"`
	// Value is the header value.
	Value string `json:"value"`
}

// ExplainedLimit is a rate limit that counts the request.
type ExplainedLimit struct {
	// Rule is the ID of the rate limit rule.
	Rule fleet.RuleID `json:"rule"`
	// Key identifies the counter. Requests with the same key are counted together.
	Key string `json:"key" doc:"requests with the same key are counted together"`
	fleet.RateLimit
}

const (
	maxExplainedValue  = 256
	maxExplainedPoints = 500
)

// Explain evaluates q with the tenant's rules, as a node would if the managed rules found nothing.
func (s *Set) Explain(q ExplainInput) Explanation {
	e := Explanation{
		Mode: s.Mode(q.Host, q.Kill, q.Request, q.Now), Source: q.Source, Policy: q.Policy,
		Rules: s.explainRules(q), Points: explainPoints(q.Request), Matches: []ExplainedMatch{},
	}
	for _, p := range q.Request.Problems() {
		e.Problems = append(e.Problems, ExplainedPoint{Point: request.PointString(p.Point), Reason: string(p.Reason)})
	}
	facts := Facts{Mode: e.Mode.Mode, Source: q.Source, Policy: q.Policy}
	if Inspects(facts.Mode, q.Source) {
		for _, l := range s.Limits(q.Request, q.Now) {
			e.Limits = append(e.Limits, ExplainedLimit{l.Rule, excerpt(l.Key), l.RateLimit})
		}
		facts.Limited = q.Limited && len(e.Limits) > 0
	}
	if Inspects(facts.Mode, q.Source) && !facts.Limited {
		s.explainFindings(q, &e, &facts)
	}
	v := Decide(facts)
	if !v.Block && RejectsPath(facts.Mode, q.Source, q.Request) {
		v.Block, v.Reason = true, BlockedPath
	}
	e.Malicious, e.Failed, e.Reason, e.Cause = facts.Malicious, facts.Failed, v.Reason, v.Cause
	switch {
	case v.Block:
		e.Outcome = OutcomeBlocked
	case v.Report:
		e.Outcome = OutcomeReported
	default:
		e.Outcome = OutcomePassed
	}
	if !v.Block {
		for _, h := range s.Headers(q.Request, q.Now) {
			e.Headers = append(e.Headers, ExplainedHeader{h[0], h[1]})
		}
	}
	return e
}

func (s *Set) explainFindings(q ExplainInput, e *Explanation, facts *Facts) {
	f := s.Evaluate(q.Request, q.Now)
	for _, m := range f.Matches {
		e.Matches = append(e.Matches, explainMatch(m))
		facts.Malicious = facts.Malicious || !m.Experimental
		facts.Patched = facts.Patched || m.Patch
		if id, _, ok := f.Patched(m.Type, []fleet.Point{m.Point}); ok && !m.Experimental {
			facts.Patched = true
			e.Matches = append(e.Matches, ExplainedMatch{
				Rule: id, Type: fleet.AttackVPatch, Point: request.PointString(m.Point), Patch: true,
			})
		}
	}
	for _, d := range f.disabled {
		m := explainMatch(d.Match)
		m.DisabledBy = d.by
		e.Matches = append(e.Matches, m)
	}
	for _, failure := range f.Failures {
		e.Matches = append(e.Matches, ExplainedMatch{Rule: failure.Rule, Error: failure.Err.Error()})
	}
	if len(f.Failures) > 0 {
		facts.Failed = append(facts.Failed, fleet.FailEngineError)
	}
	if q.RulesMissing {
		facts.Failed = append(facts.Failed, fleet.FailConfigNotLoaded)
	}
	facts.Failed = append(facts.Failed, FailCauses(q.Request)...)
}

func explainMatch(m Match) ExplainedMatch {
	return ExplainedMatch{
		Rule: m.Rule, Type: m.Type, Point: request.PointString(m.Point), Payload: excerpt(m.Payload),
		Experimental: m.Experimental, Patch: m.Patch,
	}
}

func explainPoints(r *request.Request) []ExplainedPoint {
	out := []ExplainedPoint{}
	for _, v := range r.All() {
		if len(out) == maxExplainedPoints {
			return append(out, ExplainedPoint{Reason: "additional points omitted"})
		}
		out = append(out, ExplainedPoint{Point: request.PointString(v.Point), Value: excerpt(v.Value)})
	}
	return out
}

func (s *Set) explainRules(q ExplainInput) []ExplainedRule {
	out := []ExplainedRule{}
	if s == nil {
		return out
	}
	for _, r := range slices.Concat(s.modes, s.detectors, s.patches, s.disables, s.headers, s.pages, s.limits, s.masking) {
		x := ExplainedRule{Rule: r.id, Kind: r.spec.Kind, Expired: r.expired(q.Now)}
		x.Applies = !x.Expired
		for i, c := range r.conditions {
			values, _ := q.Request.Attributes(c.point) // validated at compile time
			for j := range values {
				values[j] = excerpt(values[j])
			}
			matched := r.conditionMatches(c, q.Request)
			x.Applies = x.Applies && matched
			x.Conditions = append(x.Conditions,
				ExplainedCondition{RuleCondition: r.spec.Conditions[i], Matched: matched, Values: values})
		}
		out = append(out, x)
	}
	slices.SortStableFunc(out, func(a, b ExplainedRule) int {
		switch {
		case a.Applies == b.Applies:
			return 0
		case a.Applies:
			return -1
		}
		return 1
	})
	return out
}

func excerpt(s string) string { return s[:min(len(s), maxExplainedValue)] }

// Suppresses returns a predicate that reports whether the exclusion spec would have suppressed a finding of an event.
// Events contain no headers, query or instance, so conditions on those are assumed to match. The predicate can
// therefore overestimate what is suppressed.
func Suppresses(spec fleet.RuleSpec) (func(fleet.Event) bool, error) {
	r, err := compile(fleet.BundleRule{ID: "rule", Spec: spec})
	if err != nil {
		return nil, err
	}
	if spec.Kind != fleet.RuleDisableAttackType && spec.Kind != fleet.RuleDisableRule {
		return nil, fleet.Invalid("kind",
			"a rule of kind %s suppresses no findings: use disable_attack_type or disable_rule", spec.Kind)
	}
	var known []condition
	for _, c := range r.conditions {
		if !slices.Contains([]byte("qghi"), c.point[0]) || c.point == "host" { // query, get, header, instance
			known = append(known, c)
		}
	}
	r.conditions = known
	return func(e fleet.Event) bool {
		named := slices.Contains(spec.AttackTypes, e.Type) ||
			slices.ContainsFunc(e.Rules, func(m fleet.MatchedRule) bool { return slices.Contains(spec.Rules, m.ID) })
		if !named || len(r.point) > 0 && !pointCovers(r.point, e.Point) {
			return false
		}
		return r.applies(request.Parse(request.Input{
			Method: e.Method, Scheme: "https", Proto: e.Protocol, Host: string(e.Host), URI: e.Path, Header: http.Header{},
		}, request.Limits{}))
	}, nil
}

// pointCovers reports whether point covers text, a point in the dotted form of events. An _all element matches any
// name, including names with dots.
func pointCovers(point fleet.Point, text string) bool {
	prefix := ""
	for _, e := range point {
		name := e[0]
		if rest, ok := cutWildcard(name); ok {
			return text != "" && strings.HasPrefix(text, prefix+rest)
		}
		prefix += request.PointString(fleet.Point{e}) + "."
	}
	return strings.HasPrefix(text+".", prefix)
}

func cutWildcard(name string) (string, bool) {
	for _, w := range []string{"_all", "_name"} {
		if rest, ok := strings.CutSuffix(name, w); ok {
			return rest, true
		}
	}
	return name, false
}
