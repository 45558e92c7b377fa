package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) groupCommand() *cobra.Command {
	return commandGroup("group", "Manage node groups", "", a.groupAdd(), a.groupList(), a.groupShow(), a.groupCanary(),
		a.groupKeys(), a.groupRekey())
}

func (a *app) groupAdd() *cobra.Command {
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Create a node group", Args: exactArgs("NAME"),
		ValidArgsFunction: cobra.NoFileCompletions, Example: "  fleetctl group add eu --form hybrid",
		Long: "Create a node group. A hybrid or on_premise group runs on a client's machines: the first tenant " +
			"placed in it becomes its owner, and it never serves another tenant.",
	}
	var spec fleet.GroupSpec
	cmd.Flags().StringVar((*string)(&spec.Form), "form", string(fleet.SecurityEdge),
		"deployment form: security_edge, hybrid or on_premise")
	completeFlag(cmd, "form", completeWords(fleet.Forms...))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		name := fleet.GroupName(args[0])
		if err := (fleet.Group{Name: name, Spec: spec}).Validate(); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		g, err := s.PutGroup(cmd.Context(), name, spec, client.IfNoneMatch(), s.record)
		if err != nil {
			return err
		}
		return s.report("group %s created; to add its first node, run: fleetctl node join-token --group %[1]s", g.Name)
	}
	return cmd
}

func (a *app) groupList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List node groups", Example: "  fleetctl group list", Args: exactArgs(),
		Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListGroups(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"GROUP", "FORM", "OWNER", "AGE"}, func(g fleet.Group) []any {
				return []any{g.Name, g.Spec.Form, g.Owner, a.age(g.CreatedAt)}
			})
		}),
	}
}

func (a *app) groupShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show a node group", Example: "  fleetctl group show default", Args: exactArgs("NAME"),
		Annotations:       allowStale(),
		ValidArgsFunction: firstArg(a.completeGroups),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			g, err := s.GetGroup(cmd.Context(), fleet.GroupName(args[0]), s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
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
		}),
	}
}

func (a *app) groupKeys() *cobra.Command {
	return &cobra.Command{
		Use: "keys NAME", Short: "Show a group's key epoch and rekey progress",
		Example: "  fleetctl group keys default", Args: exactArgs("NAME"),
		Long: "Show a group's key epoch. A new epoch starts every 24 hours and whenever a node is revoked, so earlier\n" +
			"keys cannot decrypt later deliveries. After 'group rekey', the output also shows how many\n" +
			"certificates still use an old private key.",
		ValidArgsFunction: firstArg(a.completeGroups),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			res, err := s.GetGroupKeys(cmd.Context(), fleet.GroupName(args[0]), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showGroupKeys)
		}),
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
		e, err := s.RekeyGroup(cmd.Context(), fleet.GroupName(args[0]), in, s.record)
		if err != nil {
			return err
		}
		if a.isJSON() {
			return s.printRecorded()
		}
		next := "certificates keep their private keys"
		if !in.EpochOnly {
			next = "certificates are being renewed with new private keys; follow with 'fleetctl group keys " +
				string(e.Group) + "'"
		}
		return a.printLine("the keys of group %s are in epoch %d; %s", e.Group, e.Number, next)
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
		Use: "canary GROUP", Short: "Show or set the canary bake time for tenant changes", Args: exactArgs("GROUP"),
		ValidArgsFunction: firstArg(a.completeGroups),
		Long: "A tenant's rule or host change is deployed to one node of the group first, the canary. It is promoted\n" +
			"to the other nodes after a bake with no rejection, crash, panic or increase in errors. Certificates and\n" +
			"hosts without traffic skip the canary. In a single-node group, that node is the canary.\n\n" +
			"Kill switch waves use the same bake time, and always start with a canary even if it is 0.",
		Example: "  fleetctl group canary default\n  fleetctl group canary default --bake 10s\n  fleetctl group " +
			"canary default --bake 0   # to all nodes at once",
	}
	bake := cmd.Flags().Duration("bake", fleet.DefaultBake, "canary bake time; 0 deploys changes to all nodes at once")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		showPolicy := func(p fleet.CanaryPolicy) error {
			if p.BakeSeconds == 0 {
				return a.printLine("group %s has no canary: changes go to all nodes at once", p.Group)
			}
			return a.printLine("group %s: tenant changes bake on a canary for %s before promotion", p.Group, p.Bake())
		}
		if !cmd.Flags().Changed("bake") {
			res, err := s.GetCanaryPolicy(cmd.Context(), fleet.GroupName(args[0]), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, showPolicy)
		}
		if *bake != bake.Truncate(time.Second) {
			return fleet.Invalid("bake", "%s is not a whole number of seconds", *bake)
		}
		res, err := s.SetCanaryPolicy(cmd.Context(), fleet.GroupName(args[0]),
			apiv1.CanarySet{BakeSeconds: int(bake.Seconds())}, s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, showPolicy)
	})
	return cmd
}

func (a *app) completeGroups(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Group, error) {
			return s.ListGroups(ctx, limit)
		}, func(v fleet.Group) string { return string(v.Name) })
}
