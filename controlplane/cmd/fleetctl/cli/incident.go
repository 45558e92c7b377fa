package cli

import (
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) incidentCommand() *cobra.Command {
	return group("incident", "What went wrong, and what people do about it", "", a.incidentOpen(), a.incidentList(), a.incidentShow(),
		a.incidentAdvance("ack", fleet.IncidentAcknowledged, "Say that you work on an incident, or that it began again", ""),
		a.incidentAdvance("mitigate", fleet.IncidentMitigated, "Say that nobody suffers from an incident any more", " --reason 'traffic goes by way of us'"),
		a.incidentAdvance("resolve", fleet.IncidentResolved, "End an incident, and say what it was", " --reason 'the disk was full; it is larger now'"))
}

func (a *app) incidentOpen() *cobra.Command {
	var in fleet.IncidentSpec
	cmd := &cobra.Command{
		Use: "open TITLE", Short: "Open an incident", Args: exact("TITLE"),
		Long: `Open an incident. Rollouts that fail open one by themselves. The tenants that --affects names see it, with the title and all reasons, but
neither each other nor your people and nodes. With --hold-rollouts no rollout goes on before it is resolved, but for those with --emergency.`,
		Example: "  fleetctl incident open 'the shop is slow' --severity high --affects shop --reason 'ticket 9'\n  fleetctl incident open 'no route to eu' --severity critical --group eu --hold-rollouts",
	}
	f := cmd.Flags()
	f.StringVar((*string)(&in.Severity), "severity", "", "critical, high, medium or low")
	f.StringVar((*string)(&in.Group), "group", "", "node group where it is; default all")
	f.StringVar((*string)(&in.Rollout), "rollout", "", "rollout that led to it")
	nodes := f.StringSlice("node", nil, "nodes that it is about")
	affects := f.StringSlice("affects", nil, "tenants whom it concerns, and who see it")
	f.BoolVar(&in.HoldsRollouts, "hold-rollouts", false, "hold the rollouts of the group, or all")
	completeFlag(cmd, "severity", words(fleet.FindingSeverities...))
	completeFlag(cmd, "group", a.completeGroups)
	completeFlag(cmd, "rollout", a.completeRollouts)
	completeFlag(cmd, "node", a.completeNodes)
	completeFlag(cmd, "affects", a.completeTenants)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in.Title, in.Nodes, in.Tenants = args[0], nonEmpty[fleet.NodeID](*nodes), nonEmpty[fleet.TenantID](*affects)
		if err := in.Validate(); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("incidents"), in, func(i fleet.Incident) error {
			return a.say("incident %s is open; say that you work on it with: fleetctl incident ack %[1]s", i.ID)
		})
	}
	return cmd
}

func (a *app) incidentList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the incidents, those that are not resolved first", Example: "  fleetctl incident list", Args: exact(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return show(cmd.Context(), a, s, listing{path: apiPath("incidents")}, []string{"ID", "SEVERITY", "STATE", "OPENED", "GROUP", "ROLLOUT", "TITLE"}, func(i fleet.Incident) []any {
				return []any{i.ID, i.Severity, i.State, a.age(i.CreatedAt), i.Group, i.Rollout, i.Title}
			})
		},
	}
}

func (a *app) incidentShow() *cobra.Command {
	return &cobra.Command{
		Use: "show ID", Short: "Show an incident, and who did what about it", Example: "  fleetctl incident show in-0123456789abcdef", Args: exact("ID"), ValidArgsFunction: first(a.completeIncidents),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("incidents", args[0]), a.showIncident)
		},
	}
}

func (a *app) showIncident(i fleet.Incident) error {
	t := newTable(a.Out)
	t.row("incident", i.ID)
	t.row("title", i.Title)
	t.row("severity", i.Severity)
	t.row("state", i.State)
	t.row("group", i.Group)
	t.row("rollout", i.Rollout)
	t.row("nodes", list(i.Nodes))
	t.row("tenants", list(i.Tenants))
	if i.HoldsRollouts && !i.IsResolved() {
		t.row("holds", "rollouts, until it is resolved")
	}
	if err := t.flush(); err != nil {
		return err
	}
	t = newTable(a.Out, "TIME", "STATE", "BY", "REASON")
	for _, e := range i.History {
		t.row(e.At.Format(time.RFC3339), e.State, e.By, e.Reason)
	}
	return t.flush()
}

func (a *app) incidentAdvance(verb string, to fleet.IncidentState, short, reason string) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " ID", Short: short, Args: exact("ID"), ValidArgsFunction: first(a.completeIncidents),
		Example: "  fleetctl incident " + verb + " in-0123456789abcdef" + reason,
	}
	affects := cmd.Flags().StringSlice("affects", nil, "more tenants whom it concerns, and who see it from now on")
	completeFlag(cmd, "affects", a.completeTenants)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		in := client.IncidentAdvance{State: to, Tenants: nonEmpty[fleet.TenantID](*affects)}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("incidents", args[0], "state"), in, func(i fleet.Incident) error {
			return a.say("incident %s is %s", i.ID, i.State)
		})
	}
	return cmd
}
