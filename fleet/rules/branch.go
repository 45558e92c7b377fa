package rules

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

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

// conditionMatches evaluates one of r's conditions. Dot segments that reach the origin must neither extend an exemption
// to another resource nor evade a protective rule.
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
