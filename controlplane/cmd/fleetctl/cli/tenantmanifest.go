package cli

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

func (a *app) tenantManifest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "data-manifest [ID]", Short: "List all that leaves the nodes for a tenant", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeTenants),
		Long: `List every kind of message that leaves an edge node for a tenant: to whom, when, with which fields, and how much of it there
is. What is taken from requests is marked, and masked before it leaves. Requests themselves go to the tenant's own origins and
nowhere else.`,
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
		return get(cmd.Context(), a, s, s.path("data-manifest"), func(m client.DataManifest) error { return a.showManifest(m, *fields) })
	}
	return cmd
}

func (a *app) showManifest(m client.DataManifest, fields bool) error {
	t := newTable(a.Out, "WHAT", "TO", "WHEN", "HOW MUCH", "OF REQUESTS")
	for _, c := range m.Classes {
		var of []string
		for _, f := range c.Fields {
			if f.FromRequest {
				of = append(of, f.Name[strings.LastIndexByte(f.Name, '.')+1:])
			}
		}
		much := ""
		if c.Unit != "" {
			much = strings.TrimSpace(strconv.FormatUint(c.Count, 10) + " " + c.Unit)
		}
		t.row(c.Name, c.Destination, c.When, much, strings.Join(of, ", "))
	}
	if err := t.flush(); err != nil || !fields {
		return err
	}
	for _, c := range m.Classes {
		if err := a.printLine("\n%s (%s)", c.Name, strings.Join(c.Carriers, ", ")); err != nil {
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
