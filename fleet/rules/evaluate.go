package rules

import (
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"net/netip"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// MaxExcerpt is the maximum length of Match.Payload in bytes.
const MaxExcerpt = 1 << 10

// Match is one rule that matched, with the excerpt that it matched. Neither Value nor Payload is masked.
type Match struct {
	Rule         fleet.RuleID
	Type         fleet.AttackType
	Experimental bool
	// Patch reports a virtual patch, which also blocks in monitoring modes.
	Patch bool
	Point fleet.Point
	// Parameter is the name of the parameter or header at Point, if it has one.
	Parameter string
	// Value is the whole value at Point, Payload the part of it that the pattern matched.
	Value, Payload string
	// Message is the rule's comment, or "rule <id>". It contains no request data.
	Message string
}

// Failure is a rule that panicked. Err and Stack contain no request data.
type Failure struct {
	Rule  fleet.RuleID
	Err   error
	Stack []byte
}

// Result is the result of evaluating a tenant's rules on one request.
type Result struct {
	// Matches holds the matches of detectors and standalone virtual patches, excluding disabled matches.
	Matches  []Match
	Failures []Failure

	disabled []disabledMatch

	set *Set
	req *request.Request
	now time.Time
}

// disabledMatch is a match that a rule suppressed.
type disabledMatch struct {
	Match
	by fleet.RuleID
}

// Evaluate evaluates the rules that are unexpired at now on r. Each rule matches at most once, in bundle order.
func (s *Set) Evaluate(r *request.Request, now time.Time) *Result {
	f := &Result{set: s, req: r, now: now}
	if s == nil || len(s.detectors) == 0 && len(s.patches) == 0 {
		return f
	}
	h := newHaystack(r)
	defer h.free()
	for _, d := range s.detectors {
		m, ok := f.evaluateRule(d, func() (Match, bool) { return d.detect(r, now, h) })
		if !ok {
			continue
		}
		if by := f.disabledBy(m.Type, string(m.Rule), []fleet.Point{m.Point}); by != nil {
			f.disabled = append(f.disabled, disabledMatch{m, by.id})
			continue
		}
		f.Matches = append(f.Matches, m)
	}
	for _, p := range s.patches {
		if len(p.spec.AttackTypes) > 0 {
			continue // see Patched
		}
		if m, ok := f.evaluateRule(p, func() (Match, bool) { return p.patch(r, now) }); ok {
			f.Matches = append(f.Matches, m)
		}
	}
	return f
}

// evaluateRule calls evaluate for r. It records a panic as a Failure of that rule.
func (f *Result) evaluateRule(r *rule, evaluate func() (Match, bool)) (m Match, ok bool) {
	defer func() {
		if v := recover(); v != nil {
			f.Failures = append(f.Failures, Failure{
				Rule: r.id, Err: fmt.Errorf("rule %s panicked: %s", r.id, panicKind(v)), Stack: debug.Stack(),
			})
			m, ok = Match{}, false
		}
	}()
	return evaluate()
}

// panicKind describes a panic without its value, which may contain request data.
func panicKind(v any) string {
	if r, ok := v.(runtime.Error); ok {
		return r.Error()
	}
	return "panic"
}

func (r *rule) detect(req *request.Request, now time.Time, h *haystack) (Match, bool) {
	if r.expired(now) {
		return Match{}, false
	}
	if len(r.point) == 0 {
		if !h.has(r.needles) || !r.applies(req) {
			return Match{}, false
		}
		for i, v := range h.values {
			if !h.valueHas(i, r.needles) {
				continue
			}
			if at := r.find(v.Value); at != nil {
				return r.match(v, at), true
			}
		}
		return Match{}, false
	}
	if !r.applies(req) {
		return Match{}, false
	}
	for _, v := range req.At(r.point) {
		if at := r.find(v.Value); at != nil {
			return r.match(v, at), true
		}
	}
	return Match{}, false
}

// patch matches a standalone virtual patch, which does not depend on other findings.
func (r *rule) patch(req *request.Request, now time.Time) (Match, bool) {
	if r.expired(now) || !r.applies(req) {
		return Match{}, false
	}
	if r.find == nil && len(r.point) == 0 {
		for _, v := range req.At(fleet.Point{{"path"}}) {
			return r.match(v, []int{0, len(v.Value)}), true
		}
		return Match{}, false
	}
	values := req.All()
	if len(r.point) > 0 {
		values = req.At(r.point)
	}
	for _, v := range values {
		if len(r.point) == 0 && !isInspectedByDefault(v.Point) {
			continue
		}
		at := []int{0, len(v.Value)}
		if r.find != nil {
			at = r.find(v.Value)
		}
		if at != nil {
			return r.match(v, at), true
		}
	}
	return Match{}, false
}

func (r *rule) match(v request.Value, at []int) Match {
	kind := r.spec.AttackType
	if r.spec.Kind == fleet.RuleVPatch {
		kind = fleet.AttackVPatch
	}
	return Match{
		Rule: r.id, Type: kind, Experimental: r.spec.Experimental, Patch: r.spec.Kind == fleet.RuleVPatch, Message: r.message,
		Point: v.Point, Parameter: v.Name, Value: v.Value, Payload: v.Value[at[0]:min(at[1], at[0]+MaxExcerpt)],
	}
}

// isInspectedByDefault reports whether a rule without a point inspects p. That covers the whole path, all arguments and
// all header values.
func isInspectedByDefault(p fleet.Point) bool {
	switch p[0][0] {
	case "path":
		return len(p[0]) == 1
	case "get", "header":
		return true
	case "post":
		return len(p) > 1
	}
	return false
}

// Disabled reports whether an exclusion suppresses a finding of attack type t by the managed rule or detector id. The
// exclusion must cover all of points. A finding without known points is suppressed only by exclusions without a point.
func (f *Result) Disabled(t fleet.AttackType, id string, points []fleet.Point) bool {
	return f.disabledBy(t, id, points) != nil
}

func (f *Result) disabledBy(t fleet.AttackType, id string, points []fleet.Point) *rule {
	if f.set == nil {
		return nil
	}
	for _, r := range f.set.disables {
		named := slices.Contains(r.spec.AttackTypes, t) || slices.Contains(r.spec.Rules, id)
		if !named || r.expired(f.now) || len(r.point) > 0 && len(points) == 0 {
			continue
		}
		if !slices.ContainsFunc(points, func(p fleet.Point) bool { return !covers(r.point, p) }) && r.applies(f.req) {
			return r
		}
	}
	return nil
}

// Patched returns the virtual patch that blocks attacks of type t at one of points. ok is false if there is none.
func (f *Result) Patched(t fleet.AttackType, points []fleet.Point) (id fleet.RuleID, message string, ok bool) {
	if f.set == nil {
		return "", "", false
	}
	for _, r := range f.set.patches {
		if r.expired(f.now) || !slices.Contains(r.spec.AttackTypes, t) {
			continue
		}
		covered := len(r.point) == 0 || slices.ContainsFunc(points, func(p fleet.Point) bool { return covers(r.point, p) })
		if covered && r.applies(f.req) {
			return r.id, r.message, true
		}
	}
	return "", "", false
}

// Headers returns the response headers that rules set for the request, as name and value. For each name, the most
// specific rule wins.
func (s *Set) Headers(req *request.Request, now time.Time) [][2]string {
	if s == nil {
		return nil
	}
	var out [][2]string
	for _, r := range s.headers {
		name := canonicalHeader(r.spec.Header)
		if r.expired(now) || slices.ContainsFunc(out, func(h [2]string) bool { return h[0] == name }) || !r.applies(req) {
			continue
		}
		out = append(out, [2]string{name, r.spec.Value})
	}
	return out
}

// Page returns the tenant's block page for the request, or nil.
func (s *Set) Page(req *request.Request, now time.Time) *fleet.BlockPage {
	if s == nil || len(s.pages) == 0 {
		return nil
	}
	if r := firstApplicable(s.pages, req, now); r != nil {
		return r.spec.Page
	}
	return nil
}

// PageValues holds the values of the variables in a block page.
type PageValues struct{ RequestID, Host, ClientAddress string }

// RenderPage returns the body of p for one request. Values are escaped for the page's content type.
func RenderPage(p fleet.BlockPage, v PageValues) string {
	escape := html.EscapeString
	if p.ContentType == "application/json" {
		escape = escapeJSON
	}
	return strings.NewReplacer(
		"{{request_id}}", escape(v.RequestID), "{{host}}", escape(v.Host), "{{client_address}}", escape(v.ClientAddress),
	).Replace(p.Body)
}

func escapeJSON(s string) string {
	b, err := json.Marshal(s)
	if err != nil {
		return "" // unreachable: a string always encodes
	}
	return string(b[1 : len(b)-1])
}

// checkPage verifies that a JSON page renders to valid JSON.
func checkPage(p fleet.BlockPage) error {
	if p.ContentType != "application/json" {
		return nil
	}
	if body := RenderPage(p, PageValues{"0", "0", "0"}); !json.Valid([]byte(body)) {
		return fleet.Invalid("page.body", "the page is not valid JSON: put variables such as {{request_id}} inside strings")
	}
	return nil
}

func canonicalHeader(name string) string { return http.CanonicalHeaderKey(name) }

// maxLimitKeys limits the distinct keys per rule and request.
const maxLimitKeys = 4

// Limit is a rate limit counter that applies to a request.
type Limit struct {
	Rule fleet.RuleID
	// Key identifies the counter. It is the value at the rule's point, or the client's network.
	Key string
	fleet.RateLimit
}

// Limits returns the rate limit counters for the request. Among rules with the same point, the most specific rule wins.
// A repeated parameter is counted under each of its values. Key is not masked.
func (s *Set) Limits(req *request.Request, now time.Time) []Limit {
	if s == nil || len(s.limits) == 0 {
		return nil
	}
	var out []Limit
	var decided []fleet.Point
	for _, r := range s.limits {
		if slices.ContainsFunc(decided, func(p fleet.Point) bool { return samePoint(p, r.point) }) || r.expired(now) ||
			!r.applies(req) {
			continue
		}
		if r.mustApply(req) { // otherwise a generous limit could shadow the limit of the resource that the origin selects
			decided = append(decided, r.point)
		}
		var keys []string
		if len(r.point) == 0 {
			keys = []string{"a client without an address"}
			if n := ClientNetwork(req.Input().ClientIP); n.IsValid() {
				keys[0] = n.String()
			}
		} else {
			for _, v := range req.At(r.point) {
				if len(keys) <= maxLimitKeys && !slices.Contains(keys, v.Value) {
					keys = append(keys, v.Value)
				}
			}
		}
		if len(keys) > maxLimitKeys {
			// otherwise decoy values could hide the value that the origin uses
			keys[maxLimitKeys] = "a request with more values"
		}
		for _, key := range keys {
			out = append(out, Limit{Rule: r.id, Key: key, RateLimit: *r.spec.RateLimit})
		}
	}
	return out
}

func samePoint(a, b fleet.Point) bool { return slices.EqualFunc(a, b, slices.Equal[[]string]) }

// ClientNetwork returns the network that identifies a client: its IPv4 address, or the /64 of its IPv6 address, because
// a client controls the whole /64. It returns the zero Prefix for an invalid address.
func ClientNetwork(a netip.Addr) netip.Prefix {
	bits := 32
	if a = a.Unmap(); a.Is6() {
		bits = 64
	}
	p, err := a.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}
