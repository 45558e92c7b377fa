package rules

import (
	"regexp"
	"slices"
	"strings"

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
		return condition{}, fleet.NewError(fleet.ErrTooLarge, "conditions", "the value has %d bytes; the limit is %d", len(c.Value), fleet.MaxPatternLength)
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
		return condition{}, fleet.Invalid("conditions", "unknown condition type %q: use equal, iequal, regex or absent", string(c.Type))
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
