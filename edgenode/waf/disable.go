package waf

import (
	"context"
	"fmt"
	"regexp"
	"strconv"

	"github.com/corazawaf/coraza/v3/types"
	"github.com/corazawaf/coraza/v3/types/variables"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// target is a variable that a CRS rule must skip. If wholeRule is set, the rule is disabled entirely.
type target struct {
	rule      int
	wholeRule bool
	variable  variables.RuleVariable
	key       string
}

// remover holds the methods of Coraza's transaction that implement the ctl action. They are not in its public
// interface.
type remover interface {
	RemoveRuleByID(id int)
	RemoveRuleTargetByID(id int, variable variables.RuleVariable, key string, keyRx *regexp.Regexp)
}

func removeTargets(tx types.Transaction, targets []target) error {
	if len(targets) == 0 {
		return nil
	}
	r, ok := tx.(remover)
	if !ok {
		return fmt.Errorf("transaction of type %T cannot remove rules", tx)
	}
	for _, t := range targets {
		if t.wholeRule {
			r.RemoveRuleByID(t.rule)
		} else {
			r.RemoveRuleTargetByID(t.rule, t.variable, t.key, nil)
		}
	}
	return nil
}

// applyDisableRules inspects a malicious request again without the targets that the tenant's rules disable, if any of
// them matched. This yields the exact score of the remaining rules.
func (e *Engine) applyDisableRules(ctx context.Context, in Input, f *findings) error {
	if f.crs.score < e.threshold(in) {
		return nil
	}
	targets := f.disabledTargets(in.Request)
	if len(targets) == 0 {
		return nil
	}
	rescored, err := e.runCRS(ctx, in, targets)
	if err == nil {
		f.crs = rescored
	}
	return err
}

// disabledTargets returns the CRS targets that the tenant's rules disable.
func (f *findings) disabledTargets(r *request.Request) []target {
	var out []target
	for _, m := range f.crs.matches {
		id, kind := m.Rule().ID(), attackType(m.Rule())
		text := strconv.Itoa(id)
		if f.rules.Disabled(kind, text, nil) {
			out = append(out, target{rule: id, wholeRule: true})
			continue
		}
		matched := m.MatchedDatas()
		for _, d := range matched[:min(len(matched), maxTargets)] {
			if points := pointsOf(sameNameValues(r, d)); len(points) > 0 && f.rules.Disabled(kind, text, points) {
				for _, v := range collections(d.Variable()) {
					out = append(out, target{rule: id, variable: v, key: d.Key()})
				}
			}
		}
	}
	return out
}

// maxTargets limits the values that are looked up per match.
const maxTargets = 256

// sameNameValues returns all values that are skipped if the matched variable is removed. Coraza removes by name, and
// does not distinguish query arguments from body arguments.
func sameNameValues(r *request.Request, d types.MatchData) []request.Value {
	switch d.Variable() {
	case variables.Args, variables.ArgsGet, variables.ArgsPost, variables.ArgsNames, variables.ArgsGetNames,
		variables.ArgsPostNames:
		return append(arguments(r, "get", d.Key()), arguments(r, "post", d.Key())...)
	case variables.RequestHeaders, variables.RequestHeadersNames:
		return r.At(fleet.Point{{"header", d.Key()}})
	case variables.RequestCookies, variables.RequestCookiesNames:
		return filterByName(r.At(fleet.Point{{"header", "COOKIE"}, {"cookie_all"}}), d.Key())
	}
	return matchedValues(r, d)
}

// collections returns the collections through which a rule may see the values of v. ARGS is the union of ARGS_GET and
// ARGS_POST.
func collections(v variables.RuleVariable) []variables.RuleVariable {
	switch v {
	case variables.Args, variables.ArgsGet, variables.ArgsPost:
		return []variables.RuleVariable{variables.Args, variables.ArgsGet, variables.ArgsPost}
	case variables.ArgsNames, variables.ArgsGetNames, variables.ArgsPostNames:
		return []variables.RuleVariable{variables.ArgsNames, variables.ArgsGetNames, variables.ArgsPostNames}
	}
	return []variables.RuleVariable{v}
}

// matchPatches finds the virtual patches that apply to the findings.
func (f *findings) matchPatches(r *request.Request) {
	seen := map[fleet.RuleID]bool{}
	for _, e := range f.evidence(r) {
		id, message, ok := f.rules.Patched(e.kind, pointsOf(e.match.Values))
		if !ok || seen[id] || e.experimental {
			continue
		}
		seen[id] = true
		f.patches = append(f.patches, evidence{
			kind: fleet.AttackVPatch, rule: fleet.MatchedRule{ID: string(id), Message: message, Severity: "critical"},
			match: e.match,
		})
	}
}

func pointsOf(values []request.Value) []fleet.Point {
	var out []fleet.Point
	for _, v := range values {
		out = append(out, v.Point)
	}
	return out
}
