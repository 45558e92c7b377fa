package cli

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) tenantCommand() *cobra.Command {
	return commandGroup("tenant", "Manage tenants", "", a.tenantAdd(), a.tenantList(), a.tenantShow(), a.tenantUpdate(),
		a.tenantDelete(), a.tenantChanges(), a.tenantQuarantine(), a.tenantUnquarantine(), a.tenantDataManifest(),
		a.tenantUpdatePolicy())
}

func (a *app) tenantAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add ID", Short: "Create a tenant", Args: exactArgs("ID"), ValidArgsFunction: cobra.NoFileCompletions,
		Example: "  fleetctl tenant add acme --name 'Acme Ltd'\n  fleetctl tenant add lab --allow-origin " +
			"10.1.0.0/16\n  fleetctl tenant add bank --form hybrid --group bank-nodes",
	}
	var in apiv1.TenantCreate
	f := cmd.Flags()
	f.StringVar(&in.Name, "name", "", "display name")
	f.StringVar((*string)(&in.Form), "form", "",
		"security_edge (default), hybrid or on_premise; must be the form of the group")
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
		t, err := s.CreateTenant(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		return s.report("tenant %s created; to create a token, run: fleetctl token create --tenant %s", t.ID, t.ID)
	}
	return cmd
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
		Use: "list", Short: "List tenants", Example: "  fleetctl tenant list", Args: exactArgs(), Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListTenants(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"TENANT", "NAME", "FORM", "GROUP", "AGE"}, func(t fleet.Tenant) []any {
				return []any{t.ID, t.Spec.Name, t.Spec.Form, t.Spec.Group, a.age(t.CreatedAt)}
			})
		}),
	}
}

func (a *app) tenantShow() *cobra.Command {
	return &cobra.Command{
		Use: "show [ID]", Short: "Show a tenant (default: the token's tenant)", Example: "  fleetctl tenant show acme",
		Args: maxArgs("ID"), Annotations: allowStale(),
		ValidArgsFunction: firstArg(a.completeTenants),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				a.flags.tenant = args[0]
			}
			s, err := a.tenantSession(cmd)
			if err != nil {
				return err
			}
			res, err := s.GetTenant(cmd.Context(), s.tenant, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showTenant)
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
		Example: "  fleetctl tenant update acme --allow-origin 10.1.0.0/16\n  fleetctl tenant update acme " +
			"--clear-allowed-origins\n  fleetctl tenant update acme --event-days 30\n  fleetctl tenant update bank " +
			"--form hybrid --group bank-nodes",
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
		var in apiv1.TenantUpdate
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
		if in == (apiv1.TenantUpdate{}) && len(add)+len(addTargets) == 0 && !*clearOrigins && !*clearTargets {
			return usagef(cmd, "nothing to change: specify --name, --form, --group, --allow-origin, --allow-target, "+
				"--clear-allowed-origins, --clear-allowed-targets or --event-days")
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		id := fleet.TenantID(args[0])
		get := func(o client.Option) (fleet.Tenant, error) { return s.GetTenant(cmd.Context(), id, o) }
		return modify(get, func(t fleet.Tenant) error {
			if len(add) > 0 || *clearOrigins {
				in.AllowedOrigins = mergePrefixes(t.Spec.AllowedOrigins, add, *clearOrigins)
			}
			if len(addTargets) > 0 || *clearTargets {
				in.AllowedTargets = mergePrefixes(t.Spec.AllowedTargets, addTargets, *clearTargets)
			}
			t, err := s.UpdateTenant(cmd.Context(), id, in, client.IfMatch(t), s.record)
			if err != nil {
				return err
			}
			return s.report("tenant %s updated", t.ID)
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
		Use: "delete ID", Short: "Delete a tenant without hosts", Args: exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTenants),
		Example:           "  fleetctl tenant delete acme --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		id := fleet.TenantID(args[0])
		// Read before prompting, so that the deletion applies only to the revision that the user confirmed.
		get := func(o client.Option) (fleet.Tenant, error) { return s.GetTenant(cmd.Context(), id, o) }
		return modify(get, func(t fleet.Tenant) error {
			if err := a.confirm(cmd, *yes, "deleting tenant", args[0]); err != nil {
				return err
			}
			if err := s.DeleteTenant(cmd.Context(), id, client.IfMatch(t), s.record); err != nil {
				return err
			}
			return s.report("tenant %s deleted", id)
		})
	})
	return cmd
}

func (a *app) tenantChanges() *cobra.Command {
	return &cobra.Command{
		Use: "changes", Short: "List tenants with changes that are not fully deployed", Args: exactArgs(),
		Example: "  fleetctl tenant changes",
		Long:    "List tenants whose changes are queued for the canary, baking on it, stopped by it, or quarantined.",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListChanges(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"TENANT", "STATE", "NODE", "SINCE", "REASON"},
				func(c fleet.ChangeStatus) []any {
					if c.Quarantine != nil {
						return []any{c.Tenant, "quarantined", "", a.age(c.Quarantine.At), c.Quarantine.Reason}
					}
					return []any{c.Tenant, c.State, c.Node, a.age(c.Since), c.Reason}
				})
		}),
	}
}

func (a *app) tenantQuarantine() *cobra.Command {
	return &cobra.Command{
		Use: "quarantine ID", Short: "Freeze a tenant's deployed configuration", Args: exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTenants),
		Long: "Keep the nodes on the tenant's currently deployed rules and hosts. Later changes are stored but not\n" +
			"deployed, and a change on the canary is rolled back. Certificates are still renewed, new hosts are\n" +
			"still served, and other tenants are unaffected. --reason is required and is shown to the tenant.",
		Example: "  fleetctl tenant quarantine acme --reason 'its rules are written by a broken script'\n  fleetctl " +
			"tenant unquarantine acme",
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.flags.reason == "" {
				return fleet.Invalid("reason", "--reason is required for a quarantine and is shown to the tenant")
			}
			s, err := a.session()
			if err != nil {
				return err
			}
			c, err := s.QuarantineTenant(cmd.Context(), fleet.TenantID(args[0]), s.record)
			if err != nil {
				return err
			}
			return s.report("tenant %s is quarantined; to lift the quarantine, run: fleetctl tenant unquarantine %[1]s",
				c.Tenant)
		},
	}
}

func (a *app) tenantUnquarantine() *cobra.Command {
	return &cobra.Command{
		Use: "unquarantine ID", Short: "Lift a tenant's quarantine", Args: exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTenants),
		Example:           "  fleetctl tenant unquarantine acme --reason 'the script is fixed'",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			c, err := s.UnquarantineTenant(cmd.Context(), fleet.TenantID(args[0]), s.record)
			if err != nil {
				return err
			}
			return s.report("quarantine of tenant %s lifted; pending changes go to the canary now", c.Tenant)
		}),
	}
}

func (a *app) tenantDataManifest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "data-manifest [ID]", Short: "List the tenant data that leaves the nodes", Args: maxArgs("ID"),
		ValidArgsFunction: firstArg(a.completeTenants),
		Long: "List every kind of message that nodes send for a tenant, with its destination, trigger, fields and\n" +
			"volume. Fields derived from requests are marked, and are masked before they leave the node.\n" +
			"Requests themselves go only to the tenant's origins.",
		Example: "  fleetctl tenant data-manifest\n  fleetctl tenant data-manifest acme --fields",
	}
	fields := cmd.Flags().Bool("fields", false, "list every field")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			a.flags.tenant = args[0]
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		m, err := s.GetDataManifest(cmd.Context(), s.tenant, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		return a.showDataManifest(m, *fields)
	}
	return cmd
}

func (a *app) showDataManifest(m apiv1.DataManifest, fields bool) error {
	t := newTable(a.Out, "DATA", "DESTINATION", "WHEN", "VOLUME", "REQUEST FIELDS")
	for _, c := range m.Classes {
		var requestFields []string
		for _, f := range c.Fields {
			if f.FromRequest {
				requestFields = append(requestFields, f.Name[strings.LastIndexByte(f.Name, '.')+1:])
			}
		}
		volume := ""
		if c.Unit != "" {
			volume = strings.TrimSpace(strconv.FormatUint(c.Count, 10) + " " + c.Unit)
		}
		t.row(c.Name, c.Destination, c.When, volume, strings.Join(requestFields, ", "))
	}
	if err := t.flush(); err != nil || !fields {
		return err
	}
	for _, c := range m.Classes {
		if err := a.printLine("\n%s (%s)", c.Name, strings.Join(c.Transports, ", ")); err != nil {
			return err
		}
		t := newTable(a.Out)
		for _, f := range c.Fields {
			t.row("  "+f.Name, f.Description)
		}
		if err := t.flush(); err != nil {
			return err
		}
	}
	return nil
}

func (a *app) tenantUpdatePolicy() *cobra.Command {
	cmd := &cobra.Command{
		Use: "update-policy", Short: "Show or set a customer's update policy", Args: exactArgs(),
		Long: "Show or set when rollouts may update a customer's dedicated node group. Omitted settings are unchanged.\n\n" +
			"If the vendor's policy differs, the more restrictive setting applies. Emergency rollouts ignore the ring\n" +
			"and windows, but not a hold.",
		Example: "  fleetctl tenant update-policy --ring 2 --window 'sat,sun 02:00-05:00'\n  fleetctl tenant " +
			"update-policy --hold 720h --pin 1.4.2\n  fleetctl tenant update-policy --hold 0 --window always",
	}
	f := cmd.Flags()
	ring := f.Int("ring", 0, "release ring, from 0 (first) to 3 (last)")
	texts := f.StringArray("window", nil, "update window in UTC as '[DAY,DAY ]HH:MM-HH:MM', or 'always'; repeatable")
	hold := f.Duration("hold", 0, "duration for which rollouts are held; 0 lifts a hold or pin")
	pin := f.String("pin", "", "release that is exempt from --hold, along with patches and managed rules")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *pin != "" && *hold <= 0 {
			return usagef(cmd, "--pin requires --hold to set its duration")
		}
		windows, err := parseWindows(*texts)
		if err != nil {
			return err
		}
		s, err := a.tenantSession(cmd)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc([]string{"ring", "window", "hold"}, f.Changed) {
			res, err := s.GetTenant(cmd.Context(), s.tenant, s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showUpdatePolicy)
		}
		t, err := s.GetTenant(cmd.Context(), s.tenant)
		if err != nil {
			return err
		}
		policy := cmp.Or(t.Spec.UpdatePolicy, &fleet.UpdatePolicy{})
		if f.Changed("ring") {
			policy.Ring = *ring
		}
		if f.Changed("window") {
			policy.Windows = windows
		}
		if *hold > 0 {
			policy.HoldUntil, policy.Pin = a.Now().Add(*hold).UTC(), *pin
		} else if f.Changed("hold") {
			policy.HoldUntil, policy.Pin = time.Time{}, ""
		}
		res, err := s.SetUpdatePolicy(cmd.Context(), s.tenant, *policy, client.IfMatch(t), s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showUpdatePolicy)
	}
	return cmd
}

func (a *app) showUpdatePolicy(t fleet.Tenant) error {
	policy, out := cmp.Or(t.Spec.UpdatePolicy, &fleet.UpdatePolicy{}), newTable(a.Out)
	out.row("ring", policy.Ring)
	if len(policy.Windows) == 0 {
		out.row("window", "always")
	}
	for _, w := range policy.Windows {
		out.row("window", windowText(w)+" UTC")
	}
	if policy.HoldUntil.After(a.Now()) {
		out.row("held until", policy.HoldUntil.Format(time.RFC3339))
		out.row("pinned to", policy.Pin)
	}
	return out.flush()
}

var weekdays = []string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}

const daySpan = "%02d:%02d-%02d:%02d"

func windowText(w fleet.Window) string {
	var days []string
	for _, d := range w.Days {
		days = append(days, strings.ToLower(d.String()[:3]))
	}
	return strings.TrimSpace(strings.Join(days, ",") + " " + fmt.Sprintf(daySpan, w.From/60, w.From%60, w.To/60, w.To%60))
}

// parseWindows parses update windows. It accepts only the format of windowText.
func parseWindows(texts []string) (windows []fleet.Window, err error) {
	if slices.Contains(texts, "always") {
		return nil, nil
	}
	for _, text := range texts {
		w, span := fleet.Window{Owner: fleet.Client}, text
		if days, rest, ok := strings.Cut(text, " "); ok {
			span = rest
			for day := range strings.SplitSeq(days, ",") {
				w.Days = append(w.Days, time.Weekday(slices.Index(weekdays, day)))
			}
		}
		var n [4]int
		_, err := fmt.Sscanf(span, daySpan, &n[0], &n[1], &n[2], &n[3])
		if w.From, w.To = 60*n[0]+n[1], 60*n[2]+n[3]; err != nil || windowText(w) != text || w.From >= w.To {
			return nil, fleet.Invalid("window",
				"invalid window %q: use a form such as 'sat,sun 02:00-05:00' or 22:00-24:00, and split windows at midnight",
				text)
		}
		windows = append(windows, w)
	}
	return windows, nil
}

func (a *app) completeTenants(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Tenant, error) {
			return s.ListTenants(ctx, limit)
		}, func(v fleet.Tenant) string { return string(v.ID) })
}
