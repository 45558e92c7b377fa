package rules

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// rank says how distinct a branch is; the package's documentation has the order.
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

// moreDistinct orders rules, the most distinct first.
func moreDistinct(a, b *rule) int {
	return cmp.Or(
		cmp.Compare(b.rank.conditions, a.rank.conditions),
		cmp.Compare(b.rank.exact, a.rank.exact),
		cmp.Compare(b.rank.patterns, a.rank.patterns),
		cmp.Compare(b.rank.length, a.rank.length),
		cmp.Compare(a.id, b.id),
	)
}

// applies reports whether all conditions of r hold.
func (r *rule) applies(req *request.Request) bool {
	return !slices.ContainsFunc(r.conditions, func(c condition) bool { return !r.conditionHolds(c, req) })
}

// mustApply reports whether r applies however the origin treats the dot segments that it receives.
func (r *rule) mustApply(req *request.Request) bool {
	return !slices.ContainsFunc(r.conditions, func(c condition) bool { return !c.mustHold(req) })
}

// conditionHolds evaluates one of r's conditions. Dot segments that reach the origin must neither extend an exemption
// to another resource nor evade a rule that protects.
func (r *rule) conditionHolds(c condition, req *request.Request) bool {
	kind := r.spec.Kind
	if kind == fleet.RuleDisableRule || kind == fleet.RuleDisableAttackType {
		return c.mustHold(req)
	}
	if kind == fleet.RuleResponseHeader || r.spec.Page != nil {
		return c.holds(req)
	}
	return c.mayHold(req)
}

// first is the most distinct of list that applies.
func first(list []*rule, req *request.Request, now time.Time) *rule {
	for _, r := range list {
		if !r.expired(now) && r.applies(req) {
			return r
		}
	}
	return nil
}

// covers says that p is point or a part of what is there: a point without a point is everywhere.
func covers(point, p fleet.Point) bool {
	if len(p) < len(point) {
		return false
	}
	return len(point) == 0 || request.Matches(point, p[:len(point)])
}
