package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// ruleText summarizes a rule's definition.
func ruleText(s fleet.RuleSpec) string {
	types := make([]string, len(s.AttackTypes))
	for i, t := range s.AttackTypes {
		types[i] = string(t)
	}
	switch s.Kind {
	case fleet.RuleRegex:
		text := string(s.AttackType) + " " + s.Pattern
		if s.Experimental {
			text = "experimental " + text
		}
		return text
	case fleet.RuleVPatch:
		if len(types) > 0 {
			return "blocks " + joinComma(types)
		}
		return strings.TrimSpace("blocks all " + s.Pattern)
	case fleet.RuleDisableAttackType:
		return joinComma(types)
	case fleet.RuleDisableRule:
		return joinComma(s.Rules)
	case fleet.RuleMode:
		return string(s.Mode)
	case fleet.RuleResponseHeader:
		return s.Header + ": " + s.Value
	case fleet.RuleBlockPage:
		if s.Page != nil {
			return fmt.Sprintf("%s of %d bytes", s.Page.ContentType, len(s.Page.Body))
		}
	case fleet.RuleRateLimit:
		if s.RateLimit != nil {
			return limitText(*s.RateLimit)
		}
	case fleet.RuleSensitiveData:
		return cmp.Or(s.Pattern, "the whole value")
	}
	return s.Pattern
}

// ruleExpiryText formats a rule's expiry time, or returns "" if it has none.
func ruleExpiryText(r client.RuleView) string {
	switch {
	case r.Expired:
		return "expired " + r.Spec.ExpiresAt.UTC().Format(time.RFC3339)
	case r.Spec.ExpiresAt.IsZero():
		return ""
	}
	return r.Spec.ExpiresAt.UTC().Format(time.RFC3339)
}

// parseExpiry parses an RFC 3339 time or a duration from now, such as "12h" or "30d".
func (a *app) parseExpiry(cmd *cobra.Command, text string) (time.Time, error) {
	if t, err := time.Parse(time.RFC3339, text); err == nil {
		return t.UTC(), nil
	}
	ago, err := a.parseTime(cmd, text)
	now := a.Now()
	if err != nil || !ago.Before(now) {
		return time.Time{}, usagef(cmd, "invalid --expires %q: use a duration such as 12h or 30d, or a timestamp such as 2026-12-24T00:00:00Z", text)
	}
	return now.Add(now.Sub(ago)).UTC().Truncate(time.Second), nil
}

func isFalsePositiveFix(s fleet.RuleSpec) bool {
	return s.Kind == fleet.RuleDisableAttackType || s.Kind == fleet.RuleDisableRule
}

// showImpact prints the hits that a false-positive fix would have suppressed. It does nothing for other rules.
func (a *app) showImpact(ctx context.Context, s *session, spec fleet.RuleSpec) error {
	if !isFalsePositiveFix(spec) || a.isJSON() {
		return nil
	}
	return call(ctx, a, s, http.MethodPost, s.path("rules", "impact"), client.RuleImpact{Spec: spec}, a.showRuleImpact)
}

func (a *app) showRuleImpact(t client.RuleImpactResult) error {
	share := fmt.Sprintf("%d of %d", t.MatchedHits, t.Events)
	if t.Partial {
		share += " (the newest)"
	}
	if err := a.printLine("suppresses findings in %s hits of the last %d days: %.1f %%", share, t.Days, 100*t.Share); err != nil {
		return err
	}
	for _, id := range t.Examples {
		if err := a.printLine("  %s", id); err != nil {
			return err
		}
	}
	return nil
}

// failFlag registers --fail and returns its parser. The parser returns a function that updates a policy, or nil if the
// flag is not set.
func failFlag(cmd *cobra.Command) func(*cobra.Command) (func(fleet.FailPolicy) (fleet.FailPolicy, error), error) {
	given := cmd.Flags().StringToString("fail", nil, "forward (CAUSE=open) or reject (CAUSE=close) requests that cannot be inspected; causes are timeout (default close), engine_error, over_limit and config_not_loaded (default open)")
	return func(cmd *cobra.Command) (func(fleet.FailPolicy) (fleet.FailPolicy, error), error) {
		change := func(p fleet.FailPolicy) (fleet.FailPolicy, error) {
			for _, cause := range fleet.FailCauses {
				a, ok := (*given)[string(cause)]
				if !ok {
					continue
				}
				var err error
				if p, err = p.With(cause, fleet.FailAction(a)); err != nil {
					return p, err
				}
			}
			return p, nil
		}
		for cause, action := range *given {
			if _, err := (fleet.FailPolicy{}).With(fleet.FailCause(cause), fleet.FailAction(action)); err != nil || action == "" {
				return nil, usagef(cmd, "invalid --fail %s=%s: use engine_error, over_limit, timeout or config_not_loaded with =open or =close", cause, action)
			}
		}
		if len(*given) == 0 {
			return nil, nil
		}
		return change, nil
	}
}

// failText describes a fail policy. It returns "" for one that behaves like the default.
func failText(p fleet.FailPolicy) string {
	var changed []string
	for _, cause := range fleet.FailCauses {
		if action := p.ActionFor(cause); action != (fleet.FailPolicy{}).ActionFor(cause) {
			changed = append(changed, string(cause)+"="+string(action))
		}
	}
	return strings.Join(changed, ", ")
}
