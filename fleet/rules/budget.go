package rules

import (
	"errors"
	"regexp/syntax"

	"github.com/edgefleet/edgefleet/fleet"
)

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
			return fleet.NewError(fleet.ErrTooLarge, l.field, "with this rule the tenant has %d %s; the limit is %d: delete rules or shorten their expressions", l.used, l.name, l.limit)
		}
	}
	return nil
}

// parseRegexp parses pattern and adds its cost to cost.
func parseRegexp(field, pattern string, cost *budget) (*syntax.Regexp, error) {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		hint := ""
		if bad := (*syntax.Error)(nil); errors.As(err, &bad) && (bad.Code == syntax.ErrInvalidPerlOp || bad.Code == syntax.ErrInvalidEscape) {
			hint = "; RE2 does not support lookahead, lookbehind or backreferences"
		}
		return nil, fleet.Invalid(field, "%q is not an RE2 regular expression: %v%s", pattern, err, hint)
	}
	n := programSize(re)
	if n > maxProgram {
		return nil, fleet.NewError(fleet.ErrTooLarge, field, "the expression %.80q compiles to about %d instructions; the limit is %d: use smaller repeat counts, "+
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
