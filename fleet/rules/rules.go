// Package rules compiles a tenant's rules, evaluates them on a parsed request, and decides whether to block it.
//
// The control plane validates and explains rules with the same code that nodes run, so an accepted rule always loads.
// Running the managed rules and masking are left to the caller, so a [Match] contains unmasked client data. The package
// is pure: it has no state between requests, does no I/O, and takes the current time as an argument. A rule that panics
// is recorded in [Result] and does not affect the other rules.
//
// # Precedence
//
// A rule applies to the requests that match all of its conditions. Additive rules (regex, vpatch, disable_attack_type,
// disable_rule and sensitive_data) all apply together. Exclusive rules (mode, block_page, set_response_header per
// header name, and rate_limit per point) compete, and the most specific applicable rule wins. Specificity is compared
// in this order:
//
//  1. more conditions;
//  2. more exact conditions (equal and iequal without *, and absent);
//  3. more URI patterns (equal and iequal with *), which rank above regular expressions;
//  4. greater total length of the condition values;
//  5. lower rule ID.
package rules

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Set holds the compiled rules of one tenant. It is immutable and safe for concurrent use. A nil Set has no rules.
type Set struct {
	// Additive rules, in bundle order.
	detectors, patches, disables []*rule
	// Exclusive rules, most specific first.
	modes, pages, headers, limits []*rule
	masks                         []fleet.BundleRule
	mask                          *mask.Set
	// masking holds the mask rules for explanations.
	masking []*rule
	// killed reports that kill switches are applied, and base is the set without them. kill is the strictest mode that
	// they allow. engineOff and listsOff report that they disabled the managed rules or the IP lists.
	killed, engineOff, listsOff bool
	kill                        fleet.Mode
	base                        *Set
}

type rule struct {
	id         fleet.RuleID
	spec       fleet.RuleSpec
	message    string
	conditions []condition
	rank       rank
	cost       budget
	point      fleet.Point
	// find returns the position of the pattern in a value. It is nil if the rule has no pattern.
	find func(string) []int
	// needles are the lower-case literals that prefilter the pattern. If there are none, every value is a candidate.
	needles [][]byte
}

// expired reports whether the rule has expired at now.
func (r *rule) expired(now time.Time) bool { return r.spec.Expired(now) }

// Validate checks a new rule. It compiles spec as a node does. It also rejects a URI condition that can never match,
// because such a patch or mask would protect nothing. Nodes skip that check, so rules accepted earlier still load. The
// error names the field.
func Validate(spec fleet.RuleSpec) error {
	if _, err := compile(fleet.BundleRule{ID: "rule", Spec: spec}); err != nil {
		return err
	}
	for _, c := range spec.Conditions {
		if c.Point == "uri" && (c.Type == fleet.MatchEqual || c.Type == fleet.MatchIEqual) &&
			!strings.HasPrefix(c.Value, "/") {
			return fleet.Invalid("conditions", "%q can never match because paths start with a slash: use %q",
				c.Value, "/"+c.Value)
		}
	}
	return nil
}

// Compile compiles the rules of a tenant's bundle, all or nothing. The error names the rule.
func Compile(bundle []fleet.BundleRule) (*Set, error) { return compileWithin(bundle, nodeBudget, nil) }

// Recompile is like Compile but reuses the unchanged rules of s, which may be nil.
func (s *Set) Recompile(bundle []fleet.BundleRule) (*Set, error) {
	known := map[fleet.RuleID]*rule{}
	if s != nil {
		for _, r := range slices.Concat(s.detectors, s.patches, s.disables, s.modes, s.pages, s.headers, s.limits) {
			known[r.id] = r
		}
	}
	return compileWithin(bundle, nodeBudget, known)
}

// Admit is like Compile but enforces the tenant's budget. It is called before a rule is accepted. Nodes allow twice
// that budget, so that rules accepted concurrently never prevent a bundle from loading.
func Admit(bundle []fleet.BundleRule) (*Set, error) { return compileWithin(bundle, tenantBudget, nil) }

func compileWithin(bundle []fleet.BundleRule, limit budget, known map[fleet.RuleID]*rule) (*Set, error) {
	if len(bundle) > fleet.MaxRulesPerTenant {
		return nil, fleet.NewError(fleet.ErrTooLarge, "rules", "%d rules; the limit for one tenant is %d", len(bundle),
			fleet.MaxRulesPerTenant)
	}
	s := &Set{}
	seen := make(map[fleet.RuleID]bool, len(bundle))
	var used budget
	for _, b := range bundle {
		if seen[b.ID] {
			return nil, fleet.Invalid("rules", "rule %q occurs twice in the bundle", b.ID)
		}
		seen[b.ID] = true
		var err error
		r := known[b.ID]
		if r == nil || !reflect.DeepEqual(&r.spec, &b.Spec) {
			r, err = compile(b)
		}
		if err == nil {
			used = used.plus(r.cost)
			err = used.check(limit)
		}
		if err != nil {
			return nil, fmt.Errorf("rule %q: %w", b.ID, err)
		}
		s.add(r)
	}
	for _, list := range [][]*rule{s.modes, s.pages, s.headers, s.limits} {
		slices.SortFunc(list, compareSpecificity)
	}
	var err error
	if s.mask, err = mask.Compile(s.masks, compileMaskConditions); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *Set) add(r *rule) {
	switch r.spec.Kind {
	case fleet.RuleRegex:
		s.detectors = append(s.detectors, r)
	case fleet.RuleVPatch:
		s.patches = append(s.patches, r)
	case fleet.RuleDisableAttackType, fleet.RuleDisableRule:
		s.disables = append(s.disables, r)
	case fleet.RuleMode:
		s.modes = append(s.modes, r)
	case fleet.RuleResponseHeader:
		s.headers = append(s.headers, r)
	case fleet.RuleBlockPage:
		s.pages = append(s.pages, r)
	case fleet.RuleRateLimit:
		s.limits = append(s.limits, r)
	case fleet.RuleSensitiveData:
		s.masking = append(s.masking, r)
		s.masks = append(s.masks, fleet.BundleRule{ID: r.id, Spec: r.spec})
	}
}

// Masks returns the rules of kind sensitive_data.
func (s *Set) Masks() []fleet.BundleRule {
	if s == nil {
		return nil
	}
	return s.masks
}

func compile(b fleet.BundleRule) (*rule, error) {
	var cost budget
	// Bundle rules do not carry their tenant, so validation uses a placeholder.
	if err := (fleet.Rule{ID: b.ID, Tenant: "bundle", Spec: b.Spec}).Validate(); err != nil {
		return nil, err
	}
	r := &rule{
		id: b.ID, spec: b.Spec, message: b.Spec.Comment, point: request.Canonical(b.Spec.Point),
		rank: rankOf(b.Spec.Conditions),
	}
	if r.message == "" {
		r.message = "rule " + string(b.ID)
	}
	if len(b.Spec.Point) > 0 {
		if err := request.ValidatePoint(b.Spec.Point); err != nil {
			return nil, err
		}
	}
	if b.Spec.Kind == fleet.RuleSensitiveData {
		if err := mask.Validate(b.Spec); err != nil {
			return nil, err
		}
	}
	if b.Spec.Pattern != "" {
		if err := r.compilePattern(&cost); err != nil {
			return nil, err
		}
	}
	if b.Spec.Page != nil {
		if err := checkPage(*b.Spec.Page); err != nil {
			return nil, err
		}
		cost.pages++
	}
	for i, c := range b.Spec.Conditions {
		compiled, err := compileCondition(c, &cost)
		if err != nil {
			return nil, fmt.Errorf("condition %d: %w", i+1, err)
		}
		r.conditions = append(r.conditions, compiled)
	}
	r.cost = cost
	return r, nil
}

func (r *rule) compilePattern(cost *budget) error {
	parsed, err := parseRegexp("pattern", r.spec.Pattern, cost)
	if err != nil {
		return err
	}
	re, err := regexp.Compile(r.spec.Pattern)
	if err != nil {
		return fleet.Invalid("pattern", "the pattern %q is not an RE2 regular expression: %v", r.spec.Pattern, err)
	}
	r.find, r.needles = newFinder(re, parsed), needles(parsed)
	return nil
}

// maxProgram is the maximum number of instructions per regular expression. Search time is at most proportional to the
// text length times the program size.
const maxProgram = 4_000

// budget is the cost of a set of rules, or a limit on that cost.
type budget struct {
	// expressions counts regular expressions, program their instructions.
	expressions, program, conditions, pages int
}

// tenantBudget applies when a rule is created, and nodeBudget when a node loads a bundle. Rules that are added
// concurrently can together exceed tenantBudget.
var (
	tenantBudget = budget{expressions: 4_000, program: 250_000, conditions: 10_000, pages: 8}
	nodeBudget   = budget{expressions: 8_000, program: 500_000, conditions: 20_000, pages: 16}
)

func (b budget) plus(o budget) budget {
	return budget{b.expressions + o.expressions, b.program + o.program, b.conditions + o.conditions, b.pages + o.pages}
}

func (b budget) check(limit budget) error {
	for _, l := range []struct {
		field, name string
		used, limit int
	}{
		{"pattern", "regular expressions", b.expressions, limit.expressions},
		{"pattern", "regular expression instructions", b.program, limit.program},
		{"conditions", "conditions", b.conditions, limit.conditions},
		{"page", "block pages", b.pages, limit.pages},
	} {
		if l.used > l.limit {
			return fleet.NewError(fleet.ErrTooLarge, l.field,
				"with this rule the tenant has %d %s; the limit is %d: delete rules or shorten their expressions",
				l.used, l.name, l.limit)
		}
	}
	return nil
}

// parseRegexp parses pattern and adds its cost to cost.
func parseRegexp(field, pattern string, cost *budget) (*syntax.Regexp, error) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		hint := ""
		if bad := (*syntax.Error)(nil); errors.As(err, &bad) && (bad.Code == syntax.ErrInvalidPerlOp ||
			bad.Code == syntax.ErrInvalidEscape) {
			hint = "; RE2 does not support lookahead, lookbehind or backreferences"
		}
		return nil, fleet.Invalid(field, "%q is not an RE2 regular expression: %v%s", pattern, err, hint)
	}
	n := programSize(re)
	if n > maxProgram {
		return nil, fleet.NewError(fleet.ErrTooLarge, field,
			"the expression %.80q compiles to about %d instructions; the limit is %d: use smaller repeat counts, "+
				"such as {1,20} instead of {1,1000}", pattern, n, maxProgram)
	}
	cost.expressions++
	cost.program += n
	return re, nil
}

// programSize estimates the number of instructions of re. It saturates well above the limit.
func programSize(re *syntax.Regexp) int {
	const ceiling = 1 << 24
	sum := 0
	for _, sub := range re.Sub {
		sum = min(sum+programSize(sub), ceiling)
	}
	switch re.Op { //nolint:exhaustive // all others are one instruction
	case syntax.OpLiteral:
		return len(re.Rune)
	case syntax.OpCapture, syntax.OpAlternate, syntax.OpConcat:
		return sum + len(re.Sub) + 1
	case syntax.OpStar, syntax.OpPlus, syntax.OpQuest:
		return sum + 1
	case syntax.OpRepeat:
		return min(sum*max(re.Max, re.Min, 1)+max(re.Max-re.Min, 0)+1, ceiling)
	}
	return 1
}

// Mask returns the masks for data that leaves the node: the default pack and the tenant's unexpired rules. A nil Set
// has only the default pack.
func (s *Set) Mask(now time.Time) *mask.Set {
	if s == nil || s.mask == nil {
		return mask.Default()
	}
	return s.mask.At(now)
}

// compileMaskConditions implements mask.Conditions.
func compileMaskConditions(conditions []fleet.RuleCondition) (func(*request.Request) bool, error) {
	compiled := make([]condition, 0, len(conditions))
	for _, c := range conditions {
		cond, err := compileCondition(c, new(budget)) // already charged when the rule was compiled
		if err != nil {
			return nil, err
		}
		compiled = append(compiled, cond)
	}
	return func(r *request.Request) bool {
		for _, c := range compiled {
			if !c.mayMatch(r) {
				return false
			}
		}
		return true
	}, nil
}
