package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) incidentCommand() *cobra.Command {
	return commandGroup("incident", "Manage incidents", "", a.incidentOpen(), a.incidentList(), a.incidentShow(),
		a.incidentAdvance("ack", fleet.IncidentAcknowledged, "Acknowledge or reopen an incident", ""),
		a.incidentAdvance("mitigate", fleet.IncidentMitigated, "Mark an incident as mitigated",
			" --reason 'traffic rerouted to the us region'"),
		a.incidentAdvance("resolve", fleet.IncidentResolved, "Resolve an incident",
			" --reason 'disk was full; volume resized'"))
}

func (a *app) incidentOpen() *cobra.Command {
	var in fleet.IncidentSpec
	cmd := &cobra.Command{
		Use: "open TITLE", Short: "Open an incident", Args: exactArgs("TITLE"), ValidArgsFunction: cobra.NoFileCompletions,
		Long: "Open an incident. Failed rollouts open one automatically.\n\n" +
			"Tenants listed in --affects see the title and all reasons, but not other tenants, operators or nodes.\n" +
			"--hold-rollouts blocks rollouts until the incident is resolved, except those started with --emergency.",
		Example: "  fleetctl incident open 'the shop is slow' --severity high --affects shop --reason 'ticket 9'\n  " +
			"fleetctl incident open 'no route to eu' --severity critical --group eu --hold-rollouts",
	}
	f := cmd.Flags()
	f.StringVar((*string)(&in.Severity), "severity", "", "severity: critical, high, medium or low")
	f.StringVar((*string)(&in.Group), "group", "", "affected node group (default: all)")
	f.StringVar((*string)(&in.Rollout), "rollout", "", "rollout that caused the incident")
	nodes := f.StringSlice("node", nil, "affected nodes")
	affects := f.StringSlice("affects", nil, "affected tenants, who can see the incident")
	f.BoolVar(&in.HoldsRollouts, "hold-rollouts", false, "block rollouts in the group, or in all groups, until resolved")
	completeFlag(cmd, "severity", completeWords(fleet.FindingSeverities...))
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
		i, err := s.OpenIncident(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		return s.report("incident %s opened; to acknowledge it, run: fleetctl incident ack %[1]s", i.ID)
	}
	return cmd
}

func (a *app) incidentList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List incidents, unresolved first", Example: "  fleetctl incident list", Args: exactArgs(),
		Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListIncidents(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"ID", "SEVERITY", "STATE", "OPENED", "GROUP", "ROLLOUT", "TITLE"},
				func(i fleet.Incident) []any {
					return []any{i.ID, i.Severity, i.State, a.age(i.CreatedAt), i.Group, i.Rollout, i.Title}
				})
		}),
	}
}

func (a *app) incidentShow() *cobra.Command {
	return &cobra.Command{
		Use: "show ID", Short: "Show an incident and its history",
		Example: "  fleetctl incident show in-0123456789abcdef", Args: exactArgs("ID"), Annotations: allowStale(),
		ValidArgsFunction: firstArg(a.completeIncidents),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			res, err := s.GetIncident(cmd.Context(), args[0], s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showIncident)
		}),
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
	t.row("nodes", joinComma(i.Nodes))
	t.row("tenants", joinComma(i.Tenants))
	if i.HoldsRollouts && !i.IsResolved() {
		t.row("rollouts", "on hold until resolved")
	}
	if err := t.flush(); err != nil {
		return err
	}
	t = newTable(a.Out, "TIME", "STATE", "ACTOR", "REASON")
	for _, e := range i.History {
		t.row(e.At.Format(time.RFC3339), e.State, e.Actor, e.Reason)
	}
	return t.flush()
}

func (a *app) incidentAdvance(verb string, to fleet.IncidentState, short, reason string) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " ID", Short: short, Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeIncidents),
		Example: "  fleetctl incident " + verb + " in-0123456789abcdef" + reason,
	}
	affects := cmd.Flags().StringSlice("affects", nil, "additional affected tenants, who can see the incident")
	completeFlag(cmd, "affects", a.completeTenants)
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		in := apiv1.IncidentAdvance{State: to, Tenants: nonEmpty[fleet.TenantID](*affects)}
		i, err := s.AdvanceIncident(cmd.Context(), args[0], in, s.record)
		if err != nil {
			return err
		}
		return s.report("incident %s is %s", i.ID, i.State)
	})
	return cmd
}

func (a *app) completeIncidents(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Incident, error) {
			return s.ListIncidents(ctx, limit)
		}, func(v fleet.Incident) string { return v.ID })
}
