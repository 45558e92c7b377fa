package waf

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/corazawaf/coraza/v3/experimental/plugins/plugintypes"
	"github.com/corazawaf/coraza/v3/types"
	"github.com/corazawaf/coraza/v3/types/variables"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
)

// exclusion is a compiled managed.Exclusion.
type exclusion struct {
	only, except *regexp.Regexp
	inCode       bool
}

// compileExclusions returns the exclusions by rule ID.
func compileExclusions(all []managed.Exclusion) (map[int]exclusion, error) {
	byRule := map[int]exclusion{}
	for _, x := range all {
		e := exclusion{inCode: x.InCode}
		for _, p := range []struct {
			text string
			to   **regexp.Regexp
		}{{x.Only, &e.only}, {x.Except, &e.except}} {
			if p.text == "" {
				continue
			}
			re, err := regexp.Compile("(?i)" + p.text)
			if err != nil {
				return nil, fleet.Invalid("exclusions", "exclusion of rules %v: %v", x.Rules, err)
			}
			*p.to = re
		}
		for _, rule := range x.Rules {
			if _, duplicate := byRule[rule]; duplicate {
				return nil, fleet.Invalid("exclusions", "rule %d has two exclusions", rule)
			}
			if !x.RemovesRules() {
				byRule[rule] = e
			}
		}
	}
	return byRule, nil
}

// excludes reports whether the patterns of x exclude a match in value.
func (x exclusion) excludes(value string) bool {
	return x.only != nil && !x.only.MatchString(value) || x.except != nil && x.except.MatchString(value)
}

// narrowedMatch is a matched rule without its excluded values.
type narrowedMatch struct {
	types.MatchedRule
	values []types.MatchData
}

// MatchedDatas implements types.MatchedRule.
func (m narrowedMatch) MatchedDatas() []types.MatchData { return m.values }

// applyExclusions returns the matches that count, and the score that the excluded ones added to the transaction.
func (s *Managed) applyExclusions(
	state plugintypes.TransactionState, matches []types.MatchedRule, level int,
) (kept []types.MatchedRule, refund int, err error) {
	inCode, err := s.matchesInCode(matches, level)
	if err != nil {
		return nil, 0, err
	}
	for _, m := range matches {
		id, all := m.Rule().ID(), m.MatchedDatas()
		x, found := s.exclusions[id]
		if !found {
			kept = append(kept, m)
			continue
		}
		values := slices.DeleteFunc(slices.Clone(all), func(d types.MatchData) bool {
			return x.excludes(d.Value()) || inCode[ruleValue{id, d.Value()}]
		})
		// A chained rule reports the values of every link, but scores only those of the last.
		lastLink := all[len(all)-1].ChainLevel()
		scored := countAtLink(values, lastLink)
		refund += (countAtLink(all, lastLink) - scored) * severityScore(state, m.Rule())
		if scored > 0 {
			kept = append(kept, narrowedMatch{m, values})
		}
	}
	return kept, refund, nil
}

func countAtLink(values []types.MatchData, link int) (n int) {
	for _, d := range values {
		if d.ChainLevel() == link {
			n++
		}
	}
	return n
}

// severityScore returns the score of one match of r, or 0 if the rule set defines no score for its severity.
func severityScore(state plugintypes.TransactionState, r types.RuleMetadata) int {
	score := state.Variables().TX().Get(r.Severity().String() + "_anomaly_score")
	if len(score) == 0 {
		return 0
	}
	n, _ := strconv.Atoi(score[0]) // the rules count anything else as 0 too
	return n
}

type ruleValue struct {
	rule  int
	value string
}

// matchesInCode finds the matches of rules with Exclusion.InCode that lie in Markdown code. Coraza does not report the
// position of a match, so the text around the code is inspected again, in one transaction for all values.
func (s *Managed) matchesInCode(matches []types.MatchedRule, level int) (inCode map[ruleValue]bool, err error) {
	inCode = map[ruleValue]bool{}
	var values []string
	for _, m := range matches {
		id := m.Rule().ID()
		for _, d := range m.MatchedDatas() {
			if x, v := s.exclusions[id], d.Value(); x.inCode && !x.excludes(v) && withoutCode(v) != v {
				inCode[ruleValue{id, v}] = true
				values = append(values, v)
			}
		}
	}
	if len(values) == 0 {
		return inCode, nil
	}
	slices.Sort(values)
	values = slices.Compact(values)

	tx := s.waf.NewTransaction()
	defer func() { err = errors.Join(err, tx.Close()) }()
	if err := setParanoiaLevel(tx, level); err != nil {
		return nil, err
	}
	args := tx.(plugintypes.TransactionState).Variables().ArgsGet() // unlike AddGetRequestArgument, it has no limit
	for i, v := range values {
		args.Add(strconv.Itoa(i), withoutCode(v))
	}
	tx.ProcessRequestHeaders()
	if _, err := tx.ProcessRequestBody(); err != nil {
		return nil, fmt.Errorf("inspect text outside code: %w", err)
	}
	for _, m := range tx.MatchedRules() {
		id := m.Rule().ID()
		for _, d := range m.MatchedDatas() {
			if i, err := strconv.Atoi(d.Key()); err == nil && d.Variable() == variables.Args &&
				!s.exclusions[id].excludes(d.Value()) {
				delete(inCode, ruleValue{id, values[i]})
			}
		}
	}
	return inCode, nil
}

var (
	codeBlock = regexp.MustCompile("(?is)(?:^|\\n)```[a-z]*\\s.*?\\n```")
	codeSpan  = regexp.MustCompile("`+[^`]+`+")
	sentence  = regexp.MustCompile(`(?i)(?:[a-z]{2,}[ ,.:\n]+){3}`)
)

// withoutCode removes closed Markdown code blocks from value. Backticks also mean command substitution, so inline code
// spans are removed only from prose. Text is prose if it has three words in a row and no character that separates
// commands.
func withoutCode(value string) string {
	value = codeBlock.ReplaceAllLiteralString(value, "")
	prose := codeSpan.ReplaceAllLiteralString(value, "")
	if strings.HasPrefix(value, "`") || strings.ContainsAny(prose, "`|$;&") || !sentence.MatchString(prose) {
		return value
	}
	return prose
}
