package cli

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) regionCommand() *cobra.Command {
	return commandGroup("region", "Manage regions", "", a.regionList(), a.regionShow(), a.regionWithdraw(), a.regionRestore())
}

func (a *app) regionList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List regions", Example: "  fleetctl region list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("regions")}, []string{"REGION", "NODES", "HEALTHY", "IN DNS", "STATE", "SINCE", "REASON"}, func(r apiv1.RegionStatus) []any {
				if r.Withdrawn == nil {
					return []any{r.Name, r.Nodes, r.Healthy, r.InDNS, "in dns", "", ""}
				}
				return []any{r.Name, r.Nodes, r.Healthy, r.InDNS, regionState(r.Region), a.age(r.Withdrawn.At), r.Withdrawn.Reason}
			})
		},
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
		Use: "show REGION", Short: "Show a region", Example: "  fleetctl region show eu", Args: exactArgs("REGION"), ValidArgsFunction: firstArg(a.completeEdgeRegions),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("regions", args[0]), func(r apiv1.RegionStatus) error {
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
			})
		},
	}
}

func (a *app) regionWithdraw() *cobra.Command {
	cmd := &cobra.Command{
		Use: "withdraw REGION", Short: "Withdraw a region's nodes from DNS", Args: exactArgs("REGION"), ValidArgsFunction: firstArg(a.completeEdgeRegions),
		Long: "Withdraw a region's nodes from DNS. New clients go to other regions and existing connections finish.\n" +
			"Resolvers cache the old addresses for the zone's TTL of 20s.\n\n" +
			"The command fails if a group or a region-bound host would have no healthy node left. With --force,\n" +
			"those hosts have no address until the region is restored.",
		Example: "  fleetctl region withdraw eu --reason 'data center power outage'\n  fleetctl region withdraw eu --force --reason 'seized'",
	}
	force := cmd.Flags().Bool("force", false, "withdraw even if some hosts become unreachable")
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *force {
			if err := a.confirm(cmd, *yes, "making hosts unreachable by withdrawing region", args[0]); err != nil {
				return err
			}
		}
		return a.changeRegion(cmd, args[0], "withdraw", apiv1.RegionWithdraw{Force: *force}, "region %s withdrawn; resolver caches expire within 20s; to undo, run: fleetctl region restore %[1]s")
	}
	return cmd
}

func (a *app) regionRestore() *cobra.Command {
	return &cobra.Command{
		Use: "restore REGION", Short: "Restore a region's nodes to DNS", Args: exactArgs("REGION"), ValidArgsFunction: firstArg(a.completeEdgeRegions),
		Long:    "Restore a region's nodes to DNS. Each node returns after it has been healthy for dns.bake.",
		Example: "  fleetctl region restore eu --reason 'power is back'",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeRegion(cmd, args[0], "restore", nil, "region %s restored; its healthy nodes return to DNS after their bake")
		},
	}
}

func (a *app) changeRegion(cmd *cobra.Command, name, verb string, body any, done string) error {
	s, err := a.session()
	if err != nil {
		return err
	}
	raw, err := s.Raw(cmd.Context(), http.MethodPost, apiPath("regions", name, verb), nil, body)
	if err != nil {
		return err
	}
	return printResponse(a, raw, func(r fleet.Region) error { return a.printLine(done, r.Name) })
}
