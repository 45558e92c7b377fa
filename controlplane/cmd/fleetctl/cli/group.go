package cli

import (
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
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

func (a *app) groupKeys() *cobra.Command {
	return &cobra.Command{
		Use: "keys NAME", Short: "Show a group's key epoch and rekey progress", Example: "  fleetctl group keys default", Args: exactArgs("NAME"),
		Long: "Show a group's key epoch. A new epoch starts every 24 hours and whenever a node is revoked, so earlier\n" +
			"keys cannot decrypt later deliveries. After 'group rekey', the output also shows how many\n" +
			"certificates still use an old private key.",
		ValidArgsFunction: firstArg(a.completeGroups),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("groups", args[0], "keys"), a.showGroupKeys)
		},
	}
}

func (a *app) groupRekey() *cobra.Command {
	cmd := &cobra.Command{
		Use: "rekey NAME", Short: "Replace a group's keys and certificates after a node compromise", Args: exactArgs("NAME"),
		Long: "Start a new key epoch and renew every certificate in the group with a new private key, as fast as the\n" +
			"CA's rate limits allow. Revoke the compromised node first with 'fleetctl node revoke'.\n\n" +
			"Each old certificate is served until its replacement is deployed, and is then revoked for key\n" +
			"compromise (see 'fleetctl cert show HOST'). Uploaded certificates are neither renewed nor revoked:\n" +
			"their owners are notified to replace them. Owners must also replace origin client certificates,\n" +
			"which 'fleetctl group keys' lists.\n\n" +
			"With --epoch-only, certificates keep their private keys, as in the daily rotation.",
		Example:           "  fleetctl group rekey default --yes --reason 'node n7 was stolen from rack 3'",
		ValidArgsFunction: firstArg(a.completeGroups),
	}
	yes := yesFlag(cmd)
	var in apiv1.GroupRekey
	cmd.Flags().BoolVar(&in.EpochOnly, "epoch-only", false, "start a new epoch without replacing certificate keys")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !in.EpochOnly {
			if err := a.confirm(cmd, *yes, "replacing all private keys of group", args[0]); err != nil {
				return err
			}
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		return call(cmd.Context(), a, s, http.MethodPost, apiPath("groups", args[0], "rekey"), in, func(e fleet.GroupEpoch) error {
			next := "certificates keep their private keys"
			if !in.EpochOnly {
				next = "certificates are being renewed with new private keys; follow with 'fleetctl group keys " + string(e.Group) + "'"
			}
			return a.printLine("the keys of group %s are in epoch %d; %s", e.Group, e.Number, next)
		})
	}
	return cmd
}

func (a *app) showGroupKeys(k apiv1.GroupKeys) error {
	t := newTable(a.Out)
	t.row("group", k.Group)
	t.row("epoch", k.Number)
	cause := string(k.Cause)
	if k.Node != "" {
		cause += " (node " + string(k.Node) + ")"
	}
	t.row("cause", cause)
	t.row("since", a.age(k.Since))
	t.row("next", a.age(k.Next))
	if !k.RekeyedAt.IsZero() {
		t.row("rekeyed", a.age(k.RekeyedAt))
		t.row("certificates with an old key", k.Waiting)
		t.row("origin client certificates with an old key", len(k.Origins))
	}
	if err := t.flush(); err != nil || len(k.Origins) == 0 {
		return err
	}
	o := newTable(a.Out, "TENANT", "HOST", "ORIGIN")
	for _, c := range k.Origins {
		o.row(c.Tenant, c.Host, c.Origin)
	}
	if err := o.flush(); err != nil {
		return err
	}
	return a.printLine("these keys can impersonate the edge to the origin: have the owner distrust the old certificate, " +
		"then set a new one with 'fleetctl origin set HOST ORIGIN --client-cert FILE --client-key FILE'")
}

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
		return call(cmd.Context(), a, s, http.MethodPost, path, apiv1.CanarySet{BakeSeconds: int(bake.Seconds())}, showPolicy)
	}
	return cmd
}
