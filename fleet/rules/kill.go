package rules

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Killed is s without what kill switches turn off. A switch of another tenant must not be among them.
func (s *Set) Killed(switches []fleet.BundleSwitch) (*Set, error) {
	if len(switches) == 0 {
		return s, nil
	}
	out := &Set{}
	if s != nil {
		*out = *s
	}
	out.killed, out.base = true, s
	var disables []*rule // they stay when a kind of the tenant's rules is dropped
	for _, k := range switches {
		if err := (fleet.KillSwitch{Type: k.Type, Value: k.Value}).Validate(); err != nil {
			return nil, err
		}
		spec := fleet.RuleSpec{}
		switch k.Type {
		case fleet.KillMode:
			out.kill = milder(out.kill, fleet.Mode(k.Value))
		case fleet.KillEngine:
			out.engineOff = true
		case fleet.KillLists:
			out.listsOff = true
		case fleet.KillRuleKind:
			out.drop(fleet.RuleKind(k.Value))
		case fleet.KillAttackType:
			spec = fleet.RuleSpec{Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackType(k.Value)}}
		case fleet.KillManagedRule:
			spec = fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{k.Value}}
		}
		if spec.Kind == "" {
			continue
		}
		r, err := compile(fleet.BundleRule{ID: fleet.RuleID("killswitch-" + fleet.KillSwitchID(k.Type, k.Value, k.Tenant)), Spec: spec})
		if err != nil {
			return nil, err
		}
		disables = append(disables, r)
	}
	out.disables = slices.Concat(out.disables, disables)
	return out, nil
}

// drop leaves out the rules of one kind.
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
	case fleet.RuleSensitiveData: // no kill switch turns masks off
	}
}

// milder is the milder of two modes, of which a may be empty.
func milder(a, b fleet.Mode) fleet.Mode {
	if a == "" || b != "" && slices.Index(fleet.Modes, b) < slices.Index(fleet.Modes, a) {
		return b
	}
	return a
}

// Base is the set that Killed was called on, or s. It stays the same set while only kill switches change.
func (s *Set) Base() *Set {
	if s != nil && s.killed {
		return s.base
	}
	return s
}

// EngineOff says that a kill switch turned the managed rules off.
func (s *Set) EngineOff() bool { return s != nil && s.engineOff }

// ListsOff says that a kill switch turned the IP lists off.
func (s *Set) ListsOff() bool { return s != nil && s.listsOff }
