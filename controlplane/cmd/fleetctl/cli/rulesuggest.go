package cli

import (
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
)

const ruleSuggestLong = `Propose rules for the tenant's applications, from the events of the last week and from how endpoints are used:

  false_positive  managed rules find something in what people write: do not count it there
  virtual_patch   attacks were not blocked, and the application answered them: stop them there
  rate_limit      passwords could be guessed at a place where people are slower
  mask            a parameter looks like a credential, and nothing hides it

Each proposal says what it is made of, and what else it would touch. Nothing is applied by itself: --accept ID adds the rule.`

func (a *app) ruleSuggest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "suggest", Short: "Propose rules, with their evidence", Long: ruleSuggestLong, Args: exactArgs(),
		Example: "  fleetctl rule suggest\n  fleetctl rule suggest --accept advice-0123456789",
	}
	accept := cmd.Flags().String("accept", "", "add the proposed rule with this id")
	completeFlag(cmd, "accept", func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		s, err := a.tenantSession(cmd)
		return complete(cmd, s, err, func() listing { return listing{path: s.path("rules", "suggestions")} }, "id")
	})
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		if *accept == "" {
			return get(cmd.Context(), a, s, s.path("rules", "suggestions"), a.showSuggestions)
		}
		all, err := client.Get[client.RuleSuggestions](cmd.Context(), s.Client, s.path("rules", "suggestions"), nil)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(all.Items, func(p advice.Suggestion) bool { return string(p.ID) == *accept })
		if i < 0 {
			return fleet.NewError(fleet.ErrNotFound, "accept", "%s is not proposed now: it was accepted already, or what it was made of has changed; see 'fleetctl rule suggest'", *accept)
		}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("rules"), client.RuleCreate{ID: all.Items[i].ID, Spec: all.Items[i].Spec}, func(r fleet.Rule) error {
			return a.printLine("rule %s is added; see it reach the nodes with 'fleetctl ruleset status --wait', take it back with 'fleetctl rule delete %s'", r.ID, r.ID)
		})
	}
	return cmd
}

func (a *app) showSuggestions(all client.RuleSuggestions) error {
	of := ""
	if all.Partial {
		of = " (the newest)"
	}
	if len(all.Items) == 0 {
		return a.printLine("nothing to propose, from %d events%s of the last %d days", all.Events, of, all.Days)
	}
	for _, p := range all.Items {
		if err := a.printLine("%s  %s", p.ID, p.Purpose); err != nil {
			return err
		}
		t := newTable(a.Out)
		t.row("  rule", string(p.Spec.Kind)+" "+ruleText(p.Spec))
		t.row("  at", pointText(p.Spec.Point)+" "+conditionsText(p.Spec.Conditions))
		for _, e := range p.Evidence {
			t.row("  because", e)
		}
		if err := t.flush(); err != nil {
			return err
		}
		if err := a.printLine("  it touches %d of %d events, %d of them attacks, and %d ordinary requests\n", p.BlastRadius.Events, p.BlastRadius.Total, p.BlastRadius.Attacks, p.BlastRadius.Requests); err != nil {
			return err
		}
	}
	return a.printLine("from %d events%s of the last %d days; add one with 'fleetctl rule suggest --accept ID'", all.Events, of, all.Days)
}
