package rules

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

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
