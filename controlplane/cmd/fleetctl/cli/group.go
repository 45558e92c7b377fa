package cli

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) groupCommand() *cobra.Command {
	return commandGroup("group", "Manage node groups", "", a.groupAdd(), a.groupList(), a.groupShow(), a.groupCanary(), a.groupKeys(), a.groupRekey())
}

func (a *app) groupAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Create a node group", Args: exactArgs("NAME"), Example: "  fleetctl group add eu --form hybrid",
		Long: "Create a node group. A hybrid or on_premise group runs on a client's machines: the first tenant placed in it becomes its owner, and it never serves another tenant.",
	}
	var spec fleet.GroupSpec
	cmd.Flags().StringVar((*string)(&spec.Form), "form", string(fleet.SecurityEdge), "deployment form: security_edge, hybrid or on_premise")
	completeFlag(cmd, "form", completeWords(fleet.Forms...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		g := fleet.Group{Name: fleet.GroupName(args[0]), Spec: spec}
		if err := g.Validate(); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		raw, err := s.Raw(cmd.Context(), http.MethodPut, apiPath("groups", args[0]), nil, spec, client.IfNoneMatch())
		if err != nil {
			return err
		}
		return printResponse(a, raw, func(g fleet.Group) error {
			return a.printLine("group %s created; to add its first node, run: fleetctl node join-token --group %[1]s", g.Name)
		})
	}
	return cmd
}

func (a *app) groupList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List node groups", Example: "  fleetctl group list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("groups")}, []string{"GROUP", "FORM", "OWNER", "AGE"}, func(g fleet.Group) []any {
				return []any{g.Name, g.Spec.Form, g.Owner, a.age(g.CreatedAt)}
			})
		},
	}
}

func (a *app) groupShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show a node group", Example: "  fleetctl group show default", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeGroups),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("groups", args[0]), func(g fleet.Group) error {
				t := newTable(a.Out)
				t.row("group", g.Name)
				t.row("form", g.Spec.Form)
				if g.ClientOwned() {
					t.row("owner", g.Owner)
				}
				t.row("managed rules", rulesetText(g))
				t.row("created", a.age(g.CreatedAt))
				t.row("revision", g.Revision)
				return t.flush()
			})
		},
	}
}
