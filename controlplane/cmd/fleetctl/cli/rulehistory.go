package cli

import (
	"context"
	"fmt"
	"net/http"
	"reflect"
	"strconv"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) rulesetHistory() *cobra.Command {
	return &cobra.Command{
		Use: "history", Short: "List versions of the tenant's rules, newest first", Args: exactArgs(), Example: "  fleetctl ruleset history",
		Long: "List changes to the tenant's rules, newest first. A version identifies the rules after that change and\n" +
			"is accepted by 'ruleset diff', 'snapshot' and 'restore'.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			header := []string{"VERSION", "AGE", "BY", "ADDED", "CHANGED", "DELETED", "REASON"}
			return printList(cmd.Context(), a, s, listing{path: s.path("ruleset", "versions"), cursor: "cursor"}, header, func(v client.RulesetVersion) []any {
				return []any{v.Version, a.age(v.Time), v.Actor, summarizeRuleIDs(v.Added), summarizeRuleIDs(v.Changed), summarizeRuleIDs(v.Deleted), v.Reason}
			})
		},
	}
}

// summarizeRuleIDs lists up to two rule IDs and otherwise returns their count.
func summarizeRuleIDs(ids []fleet.RuleID) string {
	if len(ids) > 2 {
		return fmt.Sprintf("%d rules", len(ids))
	}
	var names []string
	for _, id := range ids {
		names = append(names, string(id))
	}
	return strings.Join(names, ", ")
}

// rulesAt returns the tenant's rules at a version.
func (s *session) rulesAt(ctx context.Context, version string) (raw []byte, snap client.RulesetSnapshot, err error) {
	if _, err := strconv.ParseUint(version, 10, 64); err != nil {
		return nil, snap, fleet.Invalid("version", "invalid version %q: see 'fleetctl ruleset history'", version)
	}
	err = s.read(ctx, s.path("ruleset", "versions", version), nil, &raw, &snap)
	return raw, snap, err
}

func (a *app) rulesetSnapshot() *cobra.Command {
	return &cobra.Command{
		Use: "snapshot VERSION", Short: "Print the tenant's rules at a version", Args: exactArgs("VERSION"), Example: "  fleetctl ruleset snapshot 1042 > rules.yaml",
		Long: "Print the tenant's rules at a version as YAML for 'fleetctl rule import'. Use 'fleetctl rule export'\nfor the current rules.",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			raw, snap, err := s.rulesAt(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			if a.isJSON() {
				return a.printJSON(raw)
			}
			return a.writeRules(rulesFile{Rules: snap.Rules})
		},
	}
}

func (a *app) rulesetDiff() *cobra.Command {
	return &cobra.Command{
		Use: "diff VERSION VERSION", Short: "Show which rules differ between two versions", Args: exactArgs("VERSION", "VERSION"), Example: "  fleetctl ruleset diff 1042 1077",
		Long: "Show the rules that differ between two versions. Lines from the first start with - and lines from the\nsecond with +.",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			_, before, err := s.rulesAt(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			_, after, err := s.rulesAt(cmd.Context(), args[1])
			if err != nil {
				return err
			}
			removed, added := subtractRules(before.Rules, after.Rules), subtractRules(after.Rules, before.Rules)
			if a.isJSON() {
				return a.printValue(map[string][]client.RuleEntry{"before": removed, "after": added})
			}
			if len(removed)+len(added) == 0 {
				return a.printLine("no differences")
			}
			if err := a.printRuleDiff("-", removed); err != nil {
				return err
			}
			return a.printRuleDiff("+", added)
		},
	}
}

// subtractRules returns the rules that have no identical entry in others.
func subtractRules(rules, others []client.RuleEntry) []client.RuleEntry {
	known := map[fleet.RuleID]client.RuleEntry{}
	for _, r := range others {
		known[r.ID] = r
	}
	out := []client.RuleEntry{}
	for _, r := range rules {
		if o, ok := known[r.ID]; !ok || !reflect.DeepEqual(o, r) {
			out = append(out, r)
		}
	}
	return out
}

func (a *app) printRuleDiff(sign string, rules []client.RuleEntry) error {
	for _, r := range rules {
		b, err := yaml.Marshal(r)
		if err != nil {
			return fmt.Errorf("write rule %s as YAML: %w", r.ID, err)
		}
		for line := range strings.Lines(string(b)) {
			if err := a.printLine("%s %s", sign, sanitize(strings.TrimRight(line, "\n"))); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *app) rulesetRestore() *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore VERSION", Short: "Restore the tenant's rules to a version", Args: exactArgs("VERSION"),
		Long: "Restore the tenant's rules to a version, deleting rules that were added since. The restore creates a\n" +
			"new version and is deployed through the canary like any other change.",
		Example: "  fleetctl ruleset restore 1042 --dry-run\n  fleetctl ruleset restore 1042 --yes --reason 'rule r7 blocks the shop'",
	}
	dry := cmd.Flags().Bool("dry-run", false, "show the changes without applying them")
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		_, snap, err := s.rulesAt(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		if !*dry {
			if err := a.confirmRules(cmd, *yes, s.tenant); err != nil {
				return err
			}
		}
		in := client.RuleImport{Rules: snap.Rules, Prune: true, DryRun: *dry}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("rules", "import"), in, a.showImported)
	}
	return cmd
}
