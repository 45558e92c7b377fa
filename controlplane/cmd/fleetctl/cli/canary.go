package cli

import (
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// groupCanary returns the command that shows or sets a group's canary policy for tenant changes.
func (a *app) groupCanary() *cobra.Command {
	cmd := &cobra.Command{
		Use: "canary GROUP", Short: "Show or set the canary bake time for tenant changes", Args: exactArgs("GROUP"), ValidArgsFunction: firstArg(a.completeGroups),
		Long: "A tenant's rule or host change is deployed to one node of the group first, the canary. It is promoted\n" +
			"to the other nodes after a bake with no rejection, crash, panic or increase in errors. Certificates and\n" +
			"hosts without traffic skip the canary. In a single-node group, that node is the canary.\n\n" +
			"Kill switch waves use the same bake time, and always start with a canary even if it is 0.",
		Example: "  fleetctl group canary default\n  fleetctl group canary default --bake 10s\n  fleetctl group canary default --bake 0   # to all nodes at once",
	}
	bake := cmd.Flags().Duration("bake", fleet.DefaultBake, "canary bake time; 0 deploys changes to all nodes at once")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		path := apiPath("groups", args[0], "canary")
		showPolicy := func(p fleet.CanaryPolicy) error {
			if p.BakeSeconds == 0 {
				return a.printLine("group %s has no canary: changes go to all nodes at once", p.Group)
			}
			return a.printLine("group %s: tenant changes bake on a canary for %s before promotion", p.Group, p.Bake())
		}
		if !cmd.Flags().Changed("bake") {
			return get(cmd.Context(), a, s, path, showPolicy)
		}
		if *bake != bake.Truncate(time.Second) {
			return fleet.Invalid("bake", "%s is not a whole number of seconds", *bake)
		}
		return call(cmd.Context(), a, s, http.MethodPost, path, client.CanarySet{BakeSeconds: int(bake.Seconds())}, showPolicy)
	}
	return cmd
}

func (a *app) tenantChanges() *cobra.Command {
	return &cobra.Command{
		Use: "changes", Short: "List tenants with changes that are not fully deployed", Args: exactArgs(), Example: "  fleetctl tenant changes",
		Long: "List tenants whose changes are queued for the canary, baking on it, stopped by it, or quarantined.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("changes")}, []string{"TENANT", "STATE", "NODE", "SINCE", "REASON"}, func(c fleet.ChangeStatus) []any {
				if c.Quarantine != nil {
					return []any{c.Tenant, "quarantined", "", a.age(c.Quarantine.At), c.Quarantine.Reason}
				}
				return []any{c.Tenant, c.State, c.Node, a.age(c.Since), c.Reason}
			})
		},
	}
}

func (a *app) tenantQuarantine() *cobra.Command {
	return &cobra.Command{
		Use: "quarantine ID", Short: "Freeze a tenant's deployed configuration", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeTenants),
		Long: "Keep the nodes on the tenant's currently deployed rules and hosts. Later changes are stored but not\n" +
			"deployed, and a change on the canary is rolled back. Certificates are still renewed, new hosts are\n" +
			"still served, and other tenants are unaffected. --reason is required and is shown to the tenant.",
		Example: "  fleetctl tenant quarantine acme --reason 'its rules are written by a broken script'\n  fleetctl tenant unquarantine acme",
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.flags.reason == "" {
				return fleet.Invalid("reason", "--reason is required for a quarantine and is shown to the tenant")
			}
			return a.changeTenant(cmd, args[0], "quarantine", "tenant %s is quarantined; to lift the quarantine, run: fleetctl tenant unquarantine %[1]s")
		},
	}
}

func (a *app) tenantUnquarantine() *cobra.Command {
	return &cobra.Command{
		Use: "unquarantine ID", Short: "Lift a tenant's quarantine", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeTenants),
		Example: "  fleetctl tenant unquarantine acme --reason 'the script is fixed'",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeTenant(cmd, args[0], "unquarantine", "quarantine of tenant %s lifted; pending changes go to the canary now")
		},
	}
}

func (a *app) changeTenant(cmd *cobra.Command, id, verb, done string) error {
	s, err := a.session()
	if err != nil {
		return err
	}
	return call(cmd.Context(), a, s, http.MethodPost, apiPath("tenants", id, verb), nil, func(c fleet.ChangeStatus) error { return a.printLine(done, c.Tenant) })
}
