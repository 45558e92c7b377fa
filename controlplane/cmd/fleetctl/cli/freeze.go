package cli

import (
	"context"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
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
		Example: "  fleetctl freeze add --for 72h --reason 'the sale'\n  fleetctl freeze add --group eu --except 1.4.2 --for 720h --reason 'certified version'",
	}
	ttl := cmd.Flags().Duration("for", 24*time.Hour, "duration of the freeze")
	name := cmd.Flags().String("group", "", "node group (default: all)")
	except := cmd.Flags().String("except", "", "release that is exempt from the freeze")
	completeFlag(cmd, "group", a.completeGroups)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.createFreeze(cmd.Context(), apiv1.FreezeCreate{Group: fleet.GroupName(*name), Except: *except, Expires: a.Now().Add(*ttl).UTC()})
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
	return call(ctx, a, s, http.MethodPost, apiPath("freezes"), in, func(f fleet.Freeze) error {
		return a.printLine("freeze %s is active until %s; to lift it, run: fleetctl freeze lift %[1]s", f.ID, f.Expires.Format(time.RFC3339))
	})
}

func (a *app) freezeList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List freezes", Args: exactArgs(), Example: "  fleetctl freeze list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("freezes")}, []string{"ID", "GROUP", "EXCEPT", "OWNER", "EXPIRES", "BY", "REASON", "ONLY"}, func(f fleet.Freeze) []any {
				return []any{f.ID, f.Group, f.Except, f.Owner, f.Expires.Format(time.RFC3339), f.CreatedBy, f.Reason, f.Only}
			})
		},
	}
}

func (a *app) freezeLift() *cobra.Command {
	return &cobra.Command{
		Use: "lift ID", Short: "Lift a freeze", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeFreezes), Example: "  fleetctl freeze lift fz-0123456789abcdef",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return a.deleteObject(cmd.Context(), s, apiPath("freezes", args[0]), nil, "freeze "+args[0]+" lifted")
		},
	}
}
