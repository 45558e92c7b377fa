package rules

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// WithKillSwitches returns s with the kill switches applied. The caller must filter out the switches of other tenants.
func (s *Set) WithKillSwitches(switches []fleet.BundleSwitch) (*Set, error) {
	if len(switches) == 0 {
		return s, nil
	}
	out := &Set{}
	if s != nil {
		*out = *s
	}
	out.killed, out.base = true, s
	var disables []*rule // separate, so that drop does not remove them
	for _, k := range switches {
		if err := (fleet.KillSwitch{Type: k.Type, Value: k.Value}).Validate(); err != nil {
			return nil, err
		}
		spec := fleet.RuleSpec{}
		switch k.Type {
		case fleet.KillMode:
			out.kill = lessStrict(out.kill, fleet.Mode(k.Value))
		case fleet.KillEngine:
			out.engineOff = true
		case fleet.KillLists:
			out.listsOff = true
		case fleet.KillRuleKind:
			out.drop(fleet.RuleKind(k.Value))
		case fleet.KillAttackType:
			spec = fleet.RuleSpec{
				Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackType(k.Value)},
			}
		case fleet.KillManagedRule:
			spec = fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{k.Value}}
		}
		if spec.Kind == "" {
			continue
		}
		r, err := compile(fleet.BundleRule{
			ID: fleet.RuleID("killswitch-" + fleet.KillSwitchID(k.Type, k.Value, k.Tenant)), Spec: spec,
		})
		if err != nil {
			return nil, err
		}
		disables = append(disables, r)
	}
	out.disables = slices.Concat(out.disables, disables)
	return out, nil
}

// drop removes the rules of one kind.
func (s *Set) drop(k fleet.RuleKind) {
	switch k {
	case fleet.RuleRegex:
		s.detectors = nil
	case fleet.RuleVPatch:
		s.patches = nil
	case fleet.RuleDisableAttackType, fleet.RuleDisableRule:
		s.disables = slices.DeleteFunc(slices.Clone(s.disables), func(r *rule) bool { return r.spec.Kind == k })
	case fleet.RuleMode:
		s.modes = nil
	case fleet.RuleResponseHeader:
		s.headers = nil
	case fleet.RuleBlockPage:
		s.pages = nil
	case fleet.RuleRateLimit:
		s.limits = nil
	case fleet.RuleSensitiveData: // kill switches never disable masking
	}
}

// lessStrict returns the less strict of two modes. An empty mode is ignored.
func lessStrict(a, b fleet.Mode) fleet.Mode {
	if a == "" || b != "" && slices.Index(fleet.Modes, b) < slices.Index(fleet.Modes, a) {
		return b
	}
	return a
}

// Base returns s without kill switches. It returns the same pointer whichever switches are applied, so callers can
// compare results to detect changed rules.
func (s *Set) Base() *Set {
	if s != nil && s.killed {
		return s.base
	}
	return s
}

// EngineOff reports whether a kill switch disabled the managed rules.
func (s *Set) EngineOff() bool { return s != nil && s.engineOff }

// ListsOff reports whether a kill switch disabled the IP lists.
func (s *Set) ListsOff() bool { return s != nil && s.listsOff }
