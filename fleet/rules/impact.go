package rules

import (
	"net/http"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Suppresses returns a predicate that reports whether the disable rule spec would have suppressed a finding of an
// event. Events contain no headers or query, so conditions on them are assumed to match and the result is an upper
// bound.
func Suppresses(spec fleet.RuleSpec) (func(fleet.Event) bool, error) {
	r, err := compile(fleet.BundleRule{ID: "rule", Spec: spec})
	if err != nil {
		return nil, err
	}
	if spec.Kind != fleet.RuleDisableAttackType && spec.Kind != fleet.RuleDisableRule {
		return nil, fleet.Invalid("kind", "a rule of kind %s suppresses no findings: use disable_attack_type or disable_rule", spec.Kind)
	}
	var known []condition
	for _, c := range r.conditions {
		if !slices.Contains([]byte("qghi"), c.point[0]) || c.point == "host" { // query, get, header, instance
			known = append(known, c)
		}
	}
	r.conditions = known
	return func(e fleet.Event) bool {
		named := slices.Contains(spec.AttackTypes, e.Type) || slices.ContainsFunc(e.Rules, func(m fleet.MatchedRule) bool { return slices.Contains(spec.Rules, m.ID) })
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
