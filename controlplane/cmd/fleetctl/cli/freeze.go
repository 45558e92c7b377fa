package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) freezeCommand() *cobra.Command {
	return commandGroup("freeze", "Manage rollout freezes", "", a.freezeAdd(), a.freezeList(), a.freezeLift())
}

func (a *app) freezeAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add", Short: "Freeze rollouts or pin a group to a release", Args: exactArgs(),
		Long: "Hold rollouts in one group or all groups until the freeze expires or is lifted. Nodes keep their\n" +
			"current release. --except exempts one release, which pins the group to it.",
		Example: "  fleetctl freeze add --for 72h --reason 'the sale'\n  fleetctl freeze add --group eu --except " +
			"1.4.2 --for 720h --reason 'certified version'",
	}
	ttl := cmd.Flags().Duration("for", 24*time.Hour, "duration of the freeze")
	name := cmd.Flags().String("group", "", "node group (default: all)")
	except := cmd.Flags().String("except", "", "release that is exempt from the freeze")
	completeFlag(cmd, "group", a.completeGroups)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.createFreeze(cmd.Context(),
			apiv1.FreezeCreate{Group: fleet.GroupName(*name), Except: *except, Expires: a.Now().Add(*ttl).UTC()})
	}
	return cmd
}

func (a *app) createFreeze(ctx context.Context, in apiv1.FreezeCreate) error {
	if a.flags.reason == "" {
		return fleet.Invalid("reason", "--reason is required for a freeze")
	}
	s, err := a.session()
	if err != nil {
		return err
	}
	f, err := s.CreateFreeze(ctx, in, s.record)
	if err != nil {
		return err
	}
	return s.report("freeze %s is active until %s; to lift it, run: fleetctl freeze lift %[1]s", f.ID,
		f.Expires.Format(time.RFC3339))
}

func (a *app) freezeList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List freezes", Args: exactArgs(), Example: "  fleetctl freeze list",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListFreezes(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{
				"ID", "GROUP", "EXCEPT", "OWNER", "EXPIRES", "CREATED BY", "REASON", "ONLY",
			}, func(f fleet.Freeze) []any {
				return []any{f.ID, f.Group, f.Except, f.Owner, f.Expires.Format(time.RFC3339), f.CreatedBy, f.Reason, f.Only}
			})
		}),
	}
}

func (a *app) freezeLift() *cobra.Command {
	return &cobra.Command{
		Use: "lift ID", Short: "Lift a freeze", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeFreezes),
		Example: "  fleetctl freeze lift fz-0123456789abcdef",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			if err := s.DeleteFreeze(cmd.Context(), args[0], s.record); err != nil {
				return err
			}
			return s.report("freeze %s lifted", args[0])
		}),
	}
}

func (a *app) completeFreezes(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Freeze, error) {
			return s.ListFreezes(ctx, limit)
		}, func(v fleet.Freeze) string { return v.ID })
}
