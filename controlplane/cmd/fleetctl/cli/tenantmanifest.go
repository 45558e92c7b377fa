package cli

import (
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
)

func (a *app) tenantDataManifest() *cobra.Command {
	cmd := &cobra.Command{
		Use: "data-manifest [ID]", Short: "List the tenant data that leaves the nodes", Args: maxArgs("ID"), ValidArgsFunction: firstArg(a.completeTenants),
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
		return get(cmd.Context(), a, s, s.path("data-manifest"), func(m client.DataManifest) error { return a.showDataManifest(m, *fields) })
	}
	return cmd
}

func (a *app) showDataManifest(m client.DataManifest, fields bool) error {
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
