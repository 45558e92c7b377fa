package cli

import (
	"net/http"
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
)

const ruleSuggestLong = "Suggest rules based on last week's events and endpoint usage:\n\n" +
	"  false_positive   ignore a managed rule that matches legitimate input\n" +
	"  virtual_patch    block attacks that reached the application\n" +
	"  rate_limit       limit password guessing on a login endpoint\n" +
	"  mask             mask a parameter that looks like a credential\n\n" +
	"Each suggestion includes its evidence and impact. Nothing is applied until you use --accept ID."

func (a *app) ruleSuggest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "suggest", Short: "Suggest rules based on observed traffic", Long: ruleSuggestLong, Args: exactArgs(),
		Example: "  fleetctl rule suggest\n  fleetctl rule suggest --accept advice-0123456789",
	}
	accept := cmd.Flags().String("accept", "", "add the suggested rule with this ID")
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
			return fleet.NewError(fleet.ErrNotFound, "accept", "%s is no longer suggested: it was already accepted or its evidence changed; see 'fleetctl rule suggest'", *accept)
		}
		return call(cmd.Context(), a, s, http.MethodPost, s.path("rules"), client.RuleCreate{ID: all.Items[i].ID, Spec: all.Items[i].Spec}, func(r fleet.Rule) error {
			return a.printLine("rule %s added; follow the deployment with 'fleetctl ruleset status --wait', or undo with 'fleetctl rule delete %s'", r.ID, r.ID)
		})
	}
	return cmd
}

func (a *app) showSuggestions(all client.RuleSuggestions) error {
	qualifier := ""
	if all.Partial {
		qualifier = " (the newest)"
	}
	if len(all.Items) == 0 {
		return a.printLine("no suggestions from %d events%s of the last %d days", all.Events, qualifier, all.Days)
	}
	for _, p := range all.Items {
		if err := a.printLine("%s  %s", p.ID, p.Purpose); err != nil {
			return err
		}
		t := newTable(a.Out)
		t.row("  rule", string(p.Spec.Kind)+" "+ruleText(p.Spec))
		t.row("  at", pointText(p.Spec.Point)+" "+conditionsText(p.Spec.Conditions))
		for _, e := range p.Evidence {
			t.row("  evidence", e)
		}
		if err := t.flush(); err != nil {
			return err
		}
		if err := a.printLine("  affects %d of %d events, %d of them attacks, and %d benign requests\n", p.BlastRadius.Events, p.BlastRadius.Total, p.BlastRadius.Attacks, p.BlastRadius.Requests); err != nil {
			return err
		}
	}
	return a.printLine("based on %d events%s of the last %d days; add a rule with 'fleetctl rule suggest --accept ID'", all.Events, qualifier, all.Days)
}
