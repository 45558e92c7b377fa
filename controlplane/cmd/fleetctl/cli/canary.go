package cli

import (
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// groupCanary shows, or with --bake sets, how tenants' own changes reach the nodes of a group.
func (a *app) groupCanary() *cobra.Command {
	cmd := &cobra.Command{
		Use: "canary GROUP", Short: "Show or set for how long one node runs a tenant's change before the others get it", Args: exact("GROUP"), ValidArgsFunction: first(a.completeGroups),
		Long: "A tenant's own change of rules or hosts goes to one node of its group first, the canary, and after a clean bake to the others: no refusal,\n" +
			"no crash, no panic, no rise in errors. Certificates and hosts that have no visitors yet do not wait. In a group of one node that is the canary.\n" +
			"The waves of kill switches have the same bake; they have a canary also where it is 0.",
		Example: "  fleetctl group canary default\n  fleetctl group canary default --bake 10s\n  fleetctl group canary default --bake 0   # to all nodes at once",
	}
	bake := cmd.Flags().Duration("bake", fleet.DefaultBake, "for how long the canary runs a change, clean; 0 sends changes to all nodes at once")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		path := apiPath("groups", args[0], "canary")
		tell := func(p fleet.CanaryPolicy) error {
			if p.BakeSeconds == 0 {
				return a.say("group %s has no canary: changes go to all nodes at once", p.Group)
			}
			return a.say("group %s: a canary runs a tenant's change for %s before the others get it", p.Group, p.Bake())
		}
		if !cmd.Flags().Changed("bake") {
			return get(cmd.Context(), a, s, path, tell)
		}
		if *bake != bake.Truncate(time.Second) {
			return fleet.Invalid("bake", "%s is not a whole number of seconds", *bake)
		}
		return call(cmd.Context(), a, s, http.MethodPost, path, client.CanarySet{BakeSeconds: int(bake.Seconds())}, tell)
	}
	return cmd
}

func (a *app) tenantChanges() *cobra.Command {
	return &cobra.Command{
		Use: "changes", Short: "List the tenants whose own changes not every node runs", Args: exact(), Example: "  fleetctl tenant changes",
		Long: "List the tenants whose own changes not every node runs: they wait for the canary, are on it, were stopped by it, or are held by a quarantine.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return show(cmd.Context(), a, s, listing{path: apiPath("changes")}, []string{"TENANT", "STATE", "NODE", "SINCE", "REASON"}, func(c fleet.ChangeStatus) []any {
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
		Use: "quarantine ID", Short: "Keep the nodes at what they run of a tenant, whatever it changes", Args: exact("ID"), ValidArgsFunction: first(a.completeTenants),
		Long: "Keep the nodes at the rules and hosts that they run of a tenant: what it changes from now on is kept and waits. A change that is on the canary\n" +
			"is taken back. Certificates are renewed, new hosts are served, and other tenants notice nothing. Give a --reason: the tenant is shown it.",
		Example: "  fleetctl tenant quarantine acme --reason 'its rules are written by a broken script'\n  fleetctl tenant unquarantine acme",
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.flags.reason == "" {
				return fleet.Invalid("reason", "a quarantine needs a --reason: the tenant is shown it")
			}
			return a.changeTenant(cmd, args[0], "quarantine", "tenant %s is in quarantine: the nodes stay at what they run of it; back with: fleetctl tenant unquarantine %[1]s")
		},
	}
}

func (a *app) tenantRelease() *cobra.Command {
	return &cobra.Command{
		Use: "release ID", Short: "End a tenant's quarantine: its changes go on, by way of the canary", Args: exact("ID"), ValidArgsFunction: first(a.completeTenants),
		Example: "  fleetctl tenant unquarantine acme --reason 'the script is mended'",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.changeTenant(cmd, args[0], "release", "tenant %s is out of quarantine: what it changed meanwhile goes to the canary now")
		},
	}
}

func (a *app) changeTenant(cmd *cobra.Command, id, verb, done string) error {
	s, err := a.session()
	if err != nil {
		return err
	}
	return call(cmd.Context(), a, s, http.MethodPost, apiPath("tenants", id, verb), nil, func(c fleet.ChangeStatus) error { return a.say(done, c.Tenant) })
}
