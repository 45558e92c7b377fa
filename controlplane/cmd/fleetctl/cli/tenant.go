package cli

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) tenantCommand() *cobra.Command {
	return commandGroup("tenant", "Manage tenants", "", a.tenantAdd(), a.tenantList(), a.tenantShow(), a.tenantUpdate(), a.tenantDelete(), a.tenantChanges(), a.tenantQuarantine(), a.tenantUnquarantine(), a.tenantDataManifest(), a.tenantUpdatePolicy())
}

func (a *app) tenantAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add ID", Short: "Create a tenant", Args: exactArgs("ID"),
		Example: "  fleetctl tenant add acme --name 'Acme Ltd'\n  fleetctl tenant add lab --allow-origin 10.1.0.0/16\n  fleetctl tenant add bank --form hybrid --group bank-nodes",
	}
	var in client.TenantCreate
	f := cmd.Flags()
	f.StringVar(&in.Name, "name", "", "display name")
	f.StringVar((*string)(&in.Form), "form", "", "security_edge (default), hybrid or on_premise; must be the form of the group")
	f.StringVar((*string)(&in.Group), "group", "", "node group that serves the tenant (default \"default\")")
	allow := f.StringSlice("allow-origin", nil, "private address range allowed for the tenant's origins; repeatable")
	targets := f.StringSlice("allow-target", nil, "private address range allowed for the tenant's integrations; repeatable")
	completeFlag(cmd, "form", completeWords(fleet.Forms...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in.ID = fleet.TenantID(args[0])
		if err := fleet.ValidateID("tenant", in.ID); err != nil {
			return err
		}
		var err error
		if in.AllowedOrigins, err = parsePrefixes("allow-origin", *allow); err != nil {
			return err
		}
		if in.AllowedTargets, err = parsePrefixes("allow-target", *targets); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("tenants"), in, func(t fleet.Tenant) error {
			return a.printLine("tenant %s created; to create a token, run: fleetctl token create --tenant %s", t.ID, t.ID)
		})
	}
	return cmd
}

// completeFlag registers a flag completion. It panics if the flag does not exist.
func completeFlag(cmd *cobra.Command, flag string, fn cobra.CompletionFunc) {
	if err := cmd.RegisterFlagCompletionFunc(flag, fn); err != nil {
		panic(err)
	}
}

func parsePrefixes(flag string, texts []string) ([]netip.Prefix, error) {
	var out []netip.Prefix
	for _, text := range texts {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fleet.Invalid(flag, "invalid address range %q: use CIDR notation such as 10.0.0.0/8", text)
		}
		out = append(out, p.Masked())
	}
	return out, nil
}

func (a *app) tenantList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List tenants", Example: "  fleetctl tenant list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			l := listing{path: apiPath("tenants"), cursor: "cursor"}
			return printList(cmd.Context(), a, s, l, []string{"TENANT", "NAME", "FORM", "GROUP", "AGE"}, func(t fleet.Tenant) []any {
				return []any{t.ID, t.Spec.Name, t.Spec.Form, t.Spec.Group, a.age(t.CreatedAt)}
			})
		},
	}
}

func (a *app) tenantShow() *cobra.Command {
	return &cobra.Command{
		Use: "show [ID]", Short: "Show a tenant (default: the token's tenant)", Example: "  fleetctl tenant show acme", Args: maxArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTenants),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				a.flags.tenant = args[0]
			}
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, s.path(), a.showTenant)
		},
	}
}

func (a *app) showTenant(t fleet.Tenant) error {
	out := newTable(a.Out)
	out.row("tenant", t.ID)
	out.row("name", t.Spec.Name)
	out.row("form", t.Spec.Form)
	out.row("group", t.Spec.Group)
	for _, p := range t.Spec.AllowedOrigins {
		out.row("allowed origin", p)
	}
	if t.Spec.EventDays > 0 {
		out.row("event retention", fmt.Sprintf("%d days", t.Spec.EventDays))
	}
	for _, p := range t.Spec.AllowedTargets {
		out.row("allowed target", p)
	}
	out.row("created", a.age(t.CreatedAt))
	out.row("updated", a.age(t.UpdatedAt))
	out.row("revision", t.Revision)
	return out.flush()
}

func (a *app) tenantUpdate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "update ID", Short: "Update a tenant", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeTenants),
		Example: "  fleetctl tenant update acme --allow-origin 10.1.0.0/16\n  fleetctl tenant update acme --clear-allowed-origins\n  fleetctl tenant update acme --event-days 30\n  fleetctl tenant update bank --form hybrid --group bank-nodes",
	}
	f := cmd.Flags()
	name := f.String("name", "", "display name")
	form := f.String("form", "", "security_edge, hybrid or on_premise; must be the form of the group")
	group := f.String("group", "", "node group that serves the tenant; the tenant must have no hosts")
	completeFlag(cmd, "form", completeWords(fleet.Forms...))
	completeFlag(cmd, "group", a.completeGroups)
	allow := f.StringSlice("allow-origin", nil, "additional private address range allowed for origins; repeatable")
	clearOrigins := f.Bool("clear-allowed-origins", false, "remove all ranges currently allowed for origins")
	days := f.Int("event-days", 0, "event retention in days, enforced daily; 0 uses the control plane's retention")
	targets := f.StringSlice("allow-target", nil, "additional private address range allowed for integrations; repeatable")
	clearTargets := f.Bool("clear-allowed-targets", false, "remove all ranges currently allowed for integrations")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		add, err := parsePrefixes("allow-origin", *allow)
		if err != nil {
			return err
		}
		addTargets, err := parsePrefixes("allow-target", *targets)
		if err != nil {
			return err
		}
		var in client.TenantUpdate
		if cmd.Flags().Changed("name") {
			in.Name = name
		}
		if cmd.Flags().Changed("event-days") {
			in.EventDays = days
		}
		if cmd.Flags().Changed("form") {
			in.Form = (*fleet.Form)(form)
		}
		if cmd.Flags().Changed("group") {
			in.Group = (*fleet.GroupName)(group)
		}
		if in == (client.TenantUpdate{}) && len(add)+len(addTargets) == 0 && !*clearOrigins && !*clearTargets {
			return usagef(cmd, "nothing to change: specify --name, --form, --group, --allow-origin, --allow-target, "+
				"--clear-allowed-origins, --clear-allowed-targets or --event-days")
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		path := apiPath("tenants", args[0])
		edit := func(t fleet.Tenant) any {
			if len(add) > 0 || *clearOrigins {
				in.AllowedOrigins = mergePrefixes(t.Spec.AllowedOrigins, add, *clearOrigins)
			}
			if len(addTargets) > 0 || *clearTargets {
				in.AllowedTargets = mergePrefixes(t.Spec.AllowedTargets, addTargets, *clearTargets)
			}
			return in
		}
		return patchObject(cmd.Context(), a, s, path, edit, func(t fleet.Tenant) error {
			return a.printLine("tenant %s updated", t.ID)
		})
	}
	return cmd
}

// mergePrefixes appends add to current without duplicates. If reset is set, current is discarded.
func mergePrefixes(current, add []netip.Prefix, reset bool) *[]netip.Prefix {
	ranges := []netip.Prefix{}
	if !reset {
		ranges = append(ranges, current...)
	}
	for _, p := range add {
		if !slices.Contains(ranges, p) {
			ranges = append(ranges, p)
		}
	}
	return &ranges
}

func (a *app) tenantDelete() *cobra.Command {
	cmd := &cobra.Command{
		Use: "delete ID", Short: "Delete a tenant without hosts", Args: exactArgs("ID"), ValidArgsFunction: firstArg(a.completeTenants),
		Example: "  fleetctl tenant delete acme --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s, err := a.session()
		if err != nil {
			return err
		}
		path := apiPath("tenants", args[0])
		// Read before prompting, so that the deletion applies only to the revision that the user confirmed.
		before, err := s.Raw(cmd.Context(), http.MethodGet, path, nil, nil)
		if err != nil {
			return err
		}
		if err := a.confirm(cmd, *yes, "deleting tenant", args[0]); err != nil {
			return err
		}
		return a.deleteIfUnchanged(cmd.Context(), s, path, nil, before, fmt.Sprintf("tenant %s deleted", args[0]))
	}
	return cmd
}
