package cli

import (
	"context"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) killSwitchCommand() *cobra.Command {
	return commandGroup("killswitch", "Turn something off at the nodes that does harm", "", a.killSwitchOn(), a.killSwitchOff(), a.killSwitchList())
}

func (a *app) killSwitchOn() *cobra.Command {
	cmd := &cobra.Command{
		Use: "on TYPE [VALUE]", Short: "Turn something off at the nodes, for a time", Args: cobra.RangeArgs(1, 2), ValidArgsFunction: firstArg(completeWords(fleet.KillSwitchTypes...)),
		Long: `Turn something off at the nodes, for a time. It goes by a rollout of its own in each group, which waits for no freeze, window or other rollout:
to one node, a tenth, and all, with a bake of seconds between. What there is:

  rule_kind KIND       all rules of a kind, such as vpatch or rate_limit; masks cannot be turned off
  attack_type TYPE     findings of an attack type, such as sqli
  managed_rule NUMBER  one managed rule, such as 942100
  engine               the managed rules as a whole; tenants' own rules and IP lists go on
  lists                the IP lists: no client is blocked or let past for its address
  mode MODE            modes stricter than this one: off, monitoring or safe_blocking

With --tenant it is about that tenant's requests, else about everybody's. 'fleetctl rule explain' says where one decided.`,
		Example: "  fleetctl killswitch on managed_rule 942100 --for 24h --reason 'blocks the word select'\n  fleetctl killswitch on mode monitoring --tenant acme --reason 'their shop is blocked'",
	}
	life := cmd.Flags().Duration("for", 24*time.Hour, "when it ends by itself")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in := client.KillSwitchCreate{Type: fleet.KillSwitchType(args[0]), Tenant: fleet.TenantID(a.flags.tenant), ExpiresAt: a.Now().Add(*life).UTC()}
		if len(args) > 1 {
			in.Value = args[1]
		}
		if err := (fleet.KillSwitch{Type: in.Type, Value: in.Value, Tenant: in.Tenant}).Validate(); err != nil {
			return err
		}
		if a.flags.reason == "" {
			return fleet.Invalid("reason", "a kill switch needs a --reason: whoever finds it has to know whether it may go")
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("killswitches"), in, func(k fleet.KillSwitch) error {
			return a.say("kill switch %s is on until %s; off with: fleetctl killswitch off %[1]s\nit is on its way to the nodes: see 'fleetctl killswitch list'", k.ID, k.ExpiresAt.Format(time.RFC3339))
		})
	}
	return cmd
}

func (a *app) killSwitchOff() *cobra.Command {
	return &cobra.Command{
		Use: "off ID", Short: "Let it work again", Args: exactArgs("ID"), Example: "  fleetctl killswitch off managed-rule-942100 --reason 'the rule is mended'",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return a.remove(cmd.Context(), s, apiPath("killswitches", args[0]), nil, "kill switch "+args[0]+" is off: one node of each group has it back first")
		},
	}
}

func (a *app) killSwitchList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the kill switches that are on, and the groups that do not have them yet", Args: exactArgs(), Example: "  fleetctl killswitch list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			err = show(cmd.Context(), a, s, listing{path: apiPath("killswitches")}, []string{"ID", "TYPE", "VALUE", "TENANT", "ENDS", "BY", "REASON"}, func(k fleet.KillSwitch) []any {
				return []any{k.ID, k.Type, k.Value, k.Tenant, k.ExpiresAt.Format(time.RFC3339), k.By, k.Reason}
			})
			if err != nil {
				return err
			}
			return a.noteSwitchRollouts(cmd.Context(), s)
		},
	}
}

// noteSwitchRollouts names the groups whose nodes do not all have the last change of kill switches.
func (a *app) noteSwitchRollouts(ctx context.Context, s *session) error {
	all, err := s.rollouts(ctx)
	if err != nil {
		return err
	}
	seen := map[fleet.GroupName]bool{}
	for _, r := range all.Items {
		if r.To.Kind != fleet.ReleaseKillSwitch || seen[r.Group] {
			continue
		}
		if seen[r.Group] = true; r.State != fleet.NodeRolloutSucceeded {
			a.notef("not every node of group %s has the last change (%s): see 'fleetctl rollout status %s'", r.Group, r.Stage(), r.ID)
		}
	}
	return nil
}
