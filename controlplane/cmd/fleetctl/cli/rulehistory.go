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
		Use: "history", Short: "List the changes of the tenant's rules, the newest first", Args: exactArgs(), Example: "  fleetctl ruleset history",
		Long: "List the changes of the tenant's rules, the newest first. The number of a change names the rules as they were after it: see ruleset diff, snapshot and restore.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			header := []string{"VERSION", "AGE", "BY", "ADDED", "CHANGED", "DELETED", "REASON"}
			return printList(cmd.Context(), a, s, listing{path: s.path("ruleset", "versions"), cursor: "cursor"}, header, func(v client.RulesetVersion) []any {
				return []any{v.Version, a.age(v.Time), v.By, some(v.Added), some(v.Changed), some(v.Deleted), v.Reason}
			})
		},
	}
}

// some names rules, or counts them where there are many.
func some(ids []fleet.RuleID) string {
	if len(ids) > 2 {
		return fmt.Sprintf("%d rules", len(ids))
	}
	var names []string
	for _, id := range ids {
		names = append(names, string(id))
	}
	return strings.Join(names, ", ")
}

// rulesAt are the rules of a version.
func (s *session) rulesAt(ctx context.Context, version string) (raw []byte, snap client.RulesetSnapshot, err error) {
	if _, err := strconv.ParseUint(version, 10, 64); err != nil {
		return nil, snap, fleet.Invalid("version", "%q is not a version: 'fleetctl ruleset history' lists them", version)
	}
	err = s.read(ctx, s.path("ruleset", "versions", version), nil, &raw, &snap)
	return raw, snap, err
}

func (a *app) rulesetSnapshot() *cobra.Command {
	return &cobra.Command{
		Use: "snapshot VERSION", Short: "Print the tenant's rules as they were after a change", Args: exactArgs("VERSION"), Example: "  fleetctl ruleset snapshot 1042 > rules.yaml",
		Long: "Print the tenant's rules as they were after a change, as YAML that 'fleetctl rule import' reads. 'fleetctl rule export' prints those of now.",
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
		Long: "Show which rules differ between two versions: lines that begin with - are those of the first, with + those of the second.",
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
			gone, come := without(before.Rules, after.Rules), without(after.Rules, before.Rules)
			if a.isJSON() {
				return a.printValue(map[string][]client.RuleEntry{"before": gone, "after": come})
			}
			if len(gone)+len(come) == 0 {
				return a.printLine("the rules are the same")
			}
			if err := a.sayRules("-", gone); err != nil {
				return err
			}
			return a.sayRules("+", come)
		},
	}
}

// without are the rules that are not, just so, among others.
func without(rules, others []client.RuleEntry) []client.RuleEntry {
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

func (a *app) sayRules(sign string, rules []client.RuleEntry) error {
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
		Use: "restore VERSION", Short: "Go back to the tenant's rules as they were after a change", Args: exactArgs("VERSION"),
		Long: "Go back to the tenant's rules as they were after a change: rules that were added since are deleted, others are as they were. It is a change like any\n" +
			"other, with a version of its own, and reaches the nodes by way of the canary.",
		Example: "  fleetctl ruleset restore 1042 --dry-run\n  fleetctl ruleset restore 1042 --yes --reason 'rule r7 blocks the shop'",
	}
	dry := cmd.Flags().Bool("dry-run", false, "say what would change, and change nothing")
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
