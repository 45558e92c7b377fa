package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) killSwitchCommand() *cobra.Command {
	return commandGroup("killswitch", "Manage kill switches that disable node features", "", a.killSwitchOn(),
		a.killSwitchOff(), a.killSwitchList())
}

func (a *app) killSwitchOn() *cobra.Command {
	cmd := &cobra.Command{
		Use: "on TYPE [VALUE]", Short: "Temporarily disable a feature on the nodes", Args: cobra.RangeArgs(1, 2),
		ValidArgsFunction: firstArg(completeWords(fleet.KillSwitchTypes...)),
		Long: "Temporarily disable a feature on the nodes. Each group gets a separate rollout that ignores freezes,\n" +
			"windows and other rollouts: one node, then 10%, then all, with a bake of a few seconds between waves.\n\n" +
			"Types:\n" +
			"  rule_kind KIND        all rules of a kind, such as vpatch or rate_limit (masks cannot be disabled)\n" +
			"  attack_type TYPE      detections of an attack type, such as sqli\n" +
			"  managed_rule NUMBER   one managed rule, such as 942100\n" +
			"  engine                all managed rules; tenant rules and IP lists still apply\n" +
			"  lists                 all IP lists; no client is blocked or allowed by address\n" +
			"  mode MODE             all modes stricter than MODE: off, monitoring or safe_blocking\n\n" +
			"The switch applies to all tenants unless --tenant is set. 'fleetctl rule explain' shows its effect.",
		Example: "  fleetctl killswitch on managed_rule 942100 --for 24h --reason 'blocks the word select'\n  " +
			"fleetctl killswitch on mode monitoring --tenant acme --reason 'their shop is blocked'",
	}
	ttl := cmd.Flags().Duration("for", 24*time.Hour, "time until the kill switch expires")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := apiv1.KillSwitchCreate{
			Type: fleet.KillSwitchType(args[0]), Tenant: fleet.TenantID(a.flags.tenant), ExpiresAt: a.Now().Add(*ttl).UTC(),
		}
		if len(args) > 1 {
			in.Value = args[1]
		}
		if err := (fleet.KillSwitch{Type: in.Type, Value: in.Value, Tenant: in.Tenant}).Validate(); err != nil {
			return err
		}
		if a.flags.reason == "" {
			return fleet.Invalid("reason", "--reason is required for a kill switch")
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		k, err := s.CreateKillSwitch(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		return s.report("kill switch %s is on until %s; to turn it off, run: fleetctl killswitch off %[1]s\n"+
			"follow the deployment with 'fleetctl killswitch list'", k.ID, k.ExpiresAt.Format(time.RFC3339))
	}
	return cmd
}

func (a *app) killSwitchOff() *cobra.Command {
	return &cobra.Command{
		Use: "off ID", Short: "Turn off a kill switch", Args: exactArgs("ID"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Example:           "  fleetctl killswitch off managed-rule-942100 --reason 'the rule is fixed'",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			if err := s.DeleteKillSwitch(cmd.Context(), args[0], s.record); err != nil {
				return err
			}
			return s.report("kill switch %s is off; the change reaches one canary node per group first", args[0])
		}),
	}
}

func (a *app) killSwitchList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List active kill switches and groups where they are pending", Args: exactArgs(),
		Example: "  fleetctl killswitch list",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			switches, err := s.ListKillSwitches(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			err = printTable(s, switches, []string{"ID", "TYPE", "VALUE", "TENANT", "EXPIRES", "CREATED BY", "REASON"},
				func(k fleet.KillSwitch) []any {
					return []any{k.ID, k.Type, k.Value, k.Tenant, k.ExpiresAt.Format(time.RFC3339), k.CreatedBy, k.Reason}
				})
			if err != nil {
				return err
			}
			return a.noteSwitchRollouts(cmd.Context(), s)
		}),
	}
}

// noteSwitchRollouts warns about groups whose latest kill switch rollout has not succeeded.
func (a *app) noteSwitchRollouts(ctx context.Context, s *session) error {
	all, err := s.ListRollouts(ctx)
	if err != nil {
		return err
	}
	seen := map[fleet.GroupName]bool{}
	for _, r := range all {
		if r.To.Kind != fleet.ReleaseKillSwitch || seen[r.Group] {
			continue
		}
		if seen[r.Group] = true; r.State != fleet.NodeRolloutSucceeded {
			a.notef("the latest change has not reached every node of group %s (%s): see 'fleetctl rollout status %s'",
				r.Group, r.Stage(), r.ID)
		}
	}
	return nil
}
