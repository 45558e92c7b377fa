// Package mask decides which parts of a request may leave a node. It never changes the request itself.
//
// A [Set] holds the default pack and a tenant's rules of kind sensitive_data. [Set.Apply] returns a [Masker] for one
// request. Two independent mechanisms protect the request:
//
//   - Minimization. [Masker.Excerpts] returns a short excerpt of the innermost value that matched a rule. It omits the
//     other fields of the URL, document or body that contains the value, whatever their names.
//   - Masking. A value is sensitive because of its name, its shape, its position in a path, or a tenant's rule. It is
//     replaced by [Hidden] at its own point and wherever else it occurs, in any nesting of percent, HTML, JSON, base64
//     and gzip encoding.
//
// The package fails closed. Content that was not parsed is hidden entirely. A nil Set stands for masks that could not be
// loaded, and hides everything.
//
// A value shorter than four bytes is hidden only where it is a whole value or path segment, because it would match
// everywhere by chance. See docs/masking.md for the rules from a user's point of view.
package mask

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Hidden replaces a masked value or substring.
const Hidden = "*"

// Set is the default pack plus a tenant's rules. It is immutable and safe for concurrent use. A nil Set masks everything.
type Set struct{ rules []rule }

// Default returns a Set with only the default pack.
func Default() *Set { return &Set{} }

// fold lowercases only ASCII letters, which preserves the length of s.
func fold(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return r >= 'A' && r <= 'Z' }) {
		return s
	}
	b := []byte(s)
	for i, c := range b {
		if isUpper(c) {
			b[i] = c + 'a' - 'A'
		}
	}
	return string(b)
}

// Conditions compiles the conditions of a rule into a predicate on requests.
type Conditions func([]fleet.RuleCondition) (func(*request.Request) bool, error)

// rule is a tenant's rule of kind sensitive_data.
type rule struct {
	id fleet.RuleID
	// point selects the values at and below that point. name selects every point that ends in that name. If neither is
	// set, pattern is searched for in every value.
	point fleet.Point
	name  string
	// pattern, if set, hides only its matches instead of whole values.
	pattern *regexp.Regexp
	applies func(*request.Request) bool
	spec    fleet.RuleSpec
}

// Compile returns a Set with the default pack and the rules of kind sensitive_data. Other kinds are ignored. A rule has
// a point, a pattern or both. The point [["any","NAME"]] matches a name at any position, ignoring case. If conditions
// is nil, conditional rules apply to every request, which can only hide more.
func Compile(rules []fleet.BundleRule, conditions Conditions) (*Set, error) {
	s := Default()
	for _, b := range rules {
		if b.Spec.Kind != fleet.RuleSensitiveData {
			continue
		}
		r, err := compile(b, conditions)
		if err != nil {
			return nil, fmt.Errorf("rule %q: %w", b.ID, err)
		}
		s.rules = append(s.rules, r)
	}
	return s, nil
}

// Validate compiles one rule of kind sensitive_data, without its conditions. The error names the field.
func Validate(spec fleet.RuleSpec) error {
	_, err := compile(fleet.BundleRule{Spec: spec}, nil)
	return err
}

// At returns s without the rules that have expired by now.
func (s *Set) At(now time.Time) *Set {
	if s == nil || !slices.ContainsFunc(s.rules, func(r rule) bool { return r.spec.Expired(now) }) {
		return s
	}
	current := *s
	current.rules = slices.DeleteFunc(slices.Clone(s.rules), func(r rule) bool { return r.spec.Expired(now) })
	return &current
}

func compile(b fleet.BundleRule, conditions Conditions) (rule, error) {
	r := rule{id: b.ID, spec: b.Spec, point: request.Canonical(b.Spec.Point)}
	if len(r.point) == 0 && b.Spec.Pattern == "" {
		return rule{}, fleet.Invalid("point", "a mask needs a point, a pattern or both")
	}
	if len(r.point) > 0 {
		if err := request.ValidatePoint(r.point); err != nil {
			return rule{}, err
		}
		if request.IsName(r.point) {
			return rule{}, fleet.Invalid("point", "%q selects names, but a mask hides values: use %q",
				r.point[len(r.point)-1][0], strings.Replace(r.point[len(r.point)-1][0], "_name", "_all", 1))
		}
		if r.point[0][0] == "any" {
			r.name, r.point = fold(r.point[0][1]), nil
		}
	}
	if b.Spec.Pattern != "" {
		re, err := regexp.Compile(b.Spec.Pattern)
		if err != nil {
			return rule{}, fleet.Invalid("pattern", "the pattern %q is not an RE2 regular expression: %v",
				b.Spec.Pattern, err)
		}
		if re.MatchString("") {
			return rule{}, fleet.Invalid("pattern",
				"the pattern %q matches the empty string and therefore every value: require at least one character",
				b.Spec.Pattern)
		}
		r.pattern = re
	}
	if conditions != nil && len(b.Spec.Conditions) > 0 {
		applies, err := conditions(b.Spec.Conditions)
		if err != nil {
			return rule{}, err
		}
		r.applies = applies
	}
	return r, nil
}

// active returns the rules that apply to r.
func (s *Set) active(r *request.Request) []rule {
	var active []rule
	for _, rule := range s.rules {
		if rule.applies == nil || rule.applies(r) {
			active = append(active, rule)
		}
	}
	return active
}

// values returns the values of r that the rule selects.
func (c rule) values(r *request.Request) []request.Value {
	switch {
	case len(c.point) > 0:
		found := r.Under(c.point)
		if parts := partsOf(c.point); parts != nil {
			for _, v := range r.All() {
				if slices.Contains(parts, v.Point[0][0]) {
					found = append(found, v)
				}
			}
		}
		return found
	case c.name == "":
		return r.All()
	}
	var found []request.Value
	for _, v := range r.All() {
		if c.namedPrefix(v.Point) != nil {
			found = append(found, v)
		}
	}
	return found
}

// partsOf returns the base elements whose values are substrings of the value at p.
func partsOf(p fleet.Point) []string {
	switch {
	case len(p) != 1 || len(p[0]) != 1:
		return nil
	case p[0][0] == "uri":
		return []string{"path", "action_name", "action_ext", "get"}
	case p[0][0] == "path":
		return []string{"path", "action_name", "action_ext"}
	}
	return nil
}

// namedPrefix returns the shortest prefix of p that ends in the rule's name, or nil.
func (c rule) namedPrefix(p fleet.Point) fleet.Point {
	for i, e := range p {
		if c.name != "" && isNamed(e) && c.isName(e[1]) {
			return p[:i+1]
		}
	}
	return nil
}

// isName reports whether name, or its last component as in user[name] or user.name, is the rule's name.
func (c rule) isName(name string) bool {
	if len(name) != len(c.name) {
		name = strings.TrimRight(name, "[]")
	}
	start := len(name) - len(c.name)
	return start >= 0 && fold(name[start:]) == c.name && (start == 0 || strings.IndexByte("[.@$", name[start-1]) >= 0)
}

// isNamed reports whether the element e has a client-chosen name.
func isNamed(e []string) bool {
	return len(e) == 2 && e[0] != "array" && e[0] != "path" && e[0] != "jwt"
}
