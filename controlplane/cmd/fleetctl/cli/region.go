package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) regionCommand() *cobra.Command {
	return commandGroup("region", "Manage regions", "", a.regionList(), a.regionShow(), a.regionWithdraw(), a.regionRestore())
}

func (a *app) regionList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List regions", Example: "  fleetctl region list", Args: exactArgs(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListRegions(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"REGION", "NODES", "HEALTHY", "IN DNS", "STATE", "SINCE", "REASON"},
				func(r apiv1.RegionStatus) []any {
					if r.Withdrawn == nil {
						return []any{r.Name, r.Nodes, r.Healthy, r.InDNS, "in dns", "", ""}
					}
					return []any{
						r.Name, r.Nodes, r.Healthy, r.InDNS, regionState(r.Region), a.age(r.Withdrawn.At), r.Withdrawn.Reason,
					}
				})
		}),
	}
}

func regionState(r fleet.Region) string {
	switch {
	case r.Withdrawn == nil:
		return "in dns"
	case r.Withdrawn.Forced:
		return "withdrawn by force"
	}
	return "withdrawn"
}

func (a *app) regionShow() *cobra.Command {
	return &cobra.Command{
		Use: "show REGION", Short: "Show a region", Example: "  fleetctl region show eu", Args: exactArgs("REGION"),
		ValidArgsFunction: firstArg(a.completeEdgeRegions),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			r, err := s.GetRegion(cmd.Context(), fleet.RegionName(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			t := newTable(a.Out)
			t.row("region", r.Name)
			t.row("state", regionState(r.Region))
			if r.Withdrawn != nil {
				t.row("since", a.age(r.Withdrawn.At))
				t.row("reason", r.Withdrawn.Reason)
			}
			t.row("nodes", r.Nodes)
			t.row("healthy", r.Healthy)
			t.row("in dns", r.InDNS)
			return t.flush()
		}),
	}
}

func (a *app) regionWithdraw() *cobra.Command {
	cmd := &cobra.Command{
		Use: "withdraw REGION", Short: "Withdraw a region's nodes from DNS", Args: exactArgs("REGION"),
		ValidArgsFunction: firstArg(a.completeEdgeRegions),
		Long: "Withdraw a region's nodes from DNS. New clients go to other regions and existing connections finish.\n" +
			"Resolvers cache the old addresses for the zone's TTL of 20s.\n\n" +
			"The command fails if a group or a region-bound host would have no healthy node left. With --force,\n" +
			"those hosts have no address until the region is restored.",
		Example: "  fleetctl region withdraw eu --reason 'data center power outage'\n  fleetctl region withdraw eu " +
			"--force --reason 'seized'",
	}
	force := cmd.Flags().Bool("force", false, "withdraw even if some hosts become unreachable")
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *force {
			if err := a.confirm(cmd, *yes, "making hosts unreachable by withdrawing region", args[0]); err != nil {
				return err
			}
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		r, err := s.WithdrawRegion(cmd.Context(), fleet.RegionName(args[0]), apiv1.RegionWithdraw{Force: *force}, s.record)
		if err != nil {
			return err
		}
		return s.report("region %s withdrawn; resolver caches expire within 20s; to undo, run: fleetctl region restore %[1]s",
			r.Name)
	}
	return cmd
}

func (a *app) regionRestore() *cobra.Command {
	return &cobra.Command{
		Use: "restore REGION", Short: "Restore a region's nodes to DNS", Args: exactArgs("REGION"),
		ValidArgsFunction: firstArg(a.completeEdgeRegions),
		Long:              "Restore a region's nodes to DNS. Each node returns after it has been healthy for dns.bake.",
		Example:           "  fleetctl region restore eu --reason 'power is back'",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			r, err := s.RestoreRegion(cmd.Context(), fleet.RegionName(args[0]), s.record)
			if err != nil {
				return err
			}
			return s.report("region %s restored; its healthy nodes return to DNS after their bake", r.Name)
		}),
	}
}

// completeEdgeRegions completes the regions of nodes. For the regions of members, see completeRegions.
func (a *app) completeEdgeRegions(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.RegionStatus, error) {
			return s.ListRegions(ctx, limit)
		}, func(v apiv1.RegionStatus) string { return string(v.Name) })
}
