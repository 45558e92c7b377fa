package rules

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// condition is a compiled fleet.RuleCondition.
type condition struct {
	point  string
	absent bool
	// onPath reports that the point depends on the path.
	onPath bool
	match  func(string) bool
}

func compileCondition(c fleet.RuleCondition, cost *budget) (condition, error) {
	cost.conditions++
	if err := request.ValidateAttribute(c.Point); err != nil {
		return condition{}, err
	}
	if len(c.Value) > fleet.MaxPatternLength {
		return condition{}, fleet.NewError(fleet.ErrTooLarge, "conditions", "the value has %d bytes; the limit is %d",
			len(c.Value), fleet.MaxPatternLength)
	}
	compiled := condition{point: c.Point, onPath: request.IsPathAttribute(c.Point)}
	// Hostnames are case-insensitive (RFC 4343).
	fold := c.Type == fleet.MatchIEqual || c.Point == "host"
	switch c.Type {
	case fleet.MatchAbsent:
		if c.Value != "" {
			return condition{}, fleet.Invalid("conditions", "a condition of type absent takes no value: remove %q", c.Value)
		}
		compiled.absent = true
	case fleet.MatchEqual, fleet.MatchIEqual:
		switch {
		case c.Point == "uri" && strings.Contains(c.Value, "*"):
			cost.expressions++
			re, err := regexp.Compile(uriPattern(c.Value, fold))
			if err != nil {
				return condition{}, fleet.Invalid("conditions", "the URI pattern %q cannot be compiled: %v", c.Value, err)
			}
			compiled.match = re.MatchString
		case fold:
			compiled.match = func(v string) bool { return strings.EqualFold(v, c.Value) }
		default:
			compiled.match = func(v string) bool { return v == c.Value }
		}
	case fleet.MatchRegex:
		pattern := c.Value
		if fold {
			pattern = "(?i)" + pattern
		}
		if _, err := parseRegexp("conditions", pattern, cost); err != nil {
			return condition{}, err
		}
		re, err := regexp.Compile(pattern)
		if err != nil {
			return condition{}, fleet.Invalid("conditions", "the value %q is not an RE2 regular expression: %v", c.Value, err)
		}
		compiled.match = re.MatchString
	default:
		return condition{}, fleet.Invalid("conditions", "unknown condition type %q: use equal, iequal, regex or absent",
			string(c.Type))
	}
	return compiled, nil
}

// matches compares every value of the attribute, so that a duplicate parameter cannot hide a value.
func (c condition) matches(r *request.Request) bool {
	values, err := r.Attributes(c.point)
	if err != nil {
		return false // unreachable: the point was validated at compile time
	}
	if c.absent {
		return len(values) == 0
	}
	return slices.ContainsFunc(values, c.match)
}

// mayMatch reports whether c matches at least one resource that the origin might select.
func (c condition) mayMatch(r *request.Request) bool {
	return c.matches(r) || c.onPath && (r.Location().Unresolved || r.Literal() != nil && c.matches(r.Literal()))
}

// mustMatch reports whether c matches however the origin treats the dot segments that it receives.
func (c condition) mustMatch(r *request.Request) bool {
	return c.matches(r) && (!c.onPath || !r.Location().Unresolved && (r.Literal() == nil || c.matches(r.Literal())))
}

// uriPattern converts a URI glob to a regular expression. * matches all or part of one path segment, and ** any number
// of segments.
func uriPattern(pattern string, fold bool) string {
	var b strings.Builder
	b.WriteString(`(?s`)
	if fold {
		b.WriteString(`i`)
	}
	b.WriteString(`)^`)
	for i, component := range strings.Split(pattern, "/") {
		slash := ""
		if i > 0 {
			slash = "/"
		}
		switch component {
		case "**":
			b.WriteString(`(?:` + slash + `[^/]*)*`)
		case "*":
			b.WriteString(slash + `[^/]+`)
		default:
			parts := strings.Split(component, "*")
			for j := range parts {
				parts[j] = regexp.QuoteMeta(parts[j])
			}
			b.WriteString(slash + strings.Join(parts, `[^/]*`))
		}
	}
	b.WriteString(`$`)
	return b.String()
}

// rank measures the specificity of a rule's conditions. The package documentation defines the order.
type rank struct{ conditions, exact, patterns, length int }

func rankOf(conditions []fleet.RuleCondition) rank {
	r := rank{conditions: len(conditions)}
	for _, c := range conditions {
		switch {
		case c.Type == fleet.MatchRegex:
		case c.Point == "uri" && strings.Contains(c.Value, "*"):
			r.patterns++
		default:
			r.exact++
		}
		r.length += len(c.Value)
	}
	return r
}

// compareSpecificity sorts the most specific rule first.
func compareSpecificity(a, b *rule) int {
	return cmp.Or(
		cmp.Compare(b.rank.conditions, a.rank.conditions),
		cmp.Compare(b.rank.exact, a.rank.exact),
		cmp.Compare(b.rank.patterns, a.rank.patterns),
		cmp.Compare(b.rank.length, a.rank.length),
		cmp.Compare(a.id, b.id),
	)
}

// applies reports whether all conditions of r match.
func (r *rule) applies(req *request.Request) bool {
	return !slices.ContainsFunc(r.conditions, func(c condition) bool { return !r.conditionMatches(c, req) })
}

// mustApply reports whether r applies however the origin treats the dot segments that it receives.
func (r *rule) mustApply(req *request.Request) bool {
	return !slices.ContainsFunc(r.conditions, func(c condition) bool { return !c.mustMatch(req) })
}

// conditionMatches evaluates one of r's conditions. If dot segments reach the origin, the resource that it selects is
// uncertain. An exclusion must then match every possible resource, so that it cannot be extended to another resource. A
// protective rule needs to match only one, so that it cannot be evaded.
func (r *rule) conditionMatches(c condition, req *request.Request) bool {
	kind := r.spec.Kind
	if kind == fleet.RuleDisableRule || kind == fleet.RuleDisableAttackType {
		return c.mustMatch(req)
	}
	if kind == fleet.RuleResponseHeader || r.spec.Page != nil {
		return c.matches(req)
	}
	return c.mayMatch(req)
}

// firstApplicable returns the first unexpired rule in list that applies, or nil.
func firstApplicable(list []*rule, req *request.Request, now time.Time) *rule {
	for _, r := range list {
		if !r.expired(now) && r.applies(req) {
			return r
		}
	}
	return nil
}

// covers reports whether p is at or below point. An empty point covers everything.
func covers(point, p fleet.Point) bool {
	if len(p) < len(point) {
		return false
	}
	return len(point) == 0 || request.Matches(point, p[:len(point)])
}
