package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) nodeCommand() *cobra.Command {
	return commandGroup("node", "Manage edge nodes", "", a.nodeList(), a.nodeShow(), a.nodeCordon(true),
		a.nodeCordon(false), a.nodeWeight(), a.nodeLabel(), a.nodeUnlock(), a.nodeUpgrade(), a.nodeRevoke(),
		a.nodeJoinToken())
}

func (a *app) nodeList() *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List nodes", Args: exactArgs(), Annotations: allowStale(),
		Long: "List nodes with their release (RELEASE) and operating system (PATCHES) update status.\n\n" +
			"Security updates and reboots are overdue after 30 days, other updates after 180 days, and the check for\n" +
			"updates after 7 days.",
		Example: "  fleetctl node list\n  fleetctl node list --overdue",
	}
	overdue := cmd.Flags().Bool("overdue", false, "only nodes with an overdue release or operating system update")
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
		header := []string{
			"NODE", "GROUP", "REGION", "STATE", "SINCE", "SERVING", "SOFTWARE", "RELEASE", "PATCHES", "ADDRESSES",
		}
		items, err := s.ListNodes(cmd.Context(), client.NodeFilter{Overdue: *overdue}, s.recordItems)
		if err != nil {
			return err
		}
		return printTable(s, items, header, func(n apiv1.NodeView) []any {
			o := n.Observed
			return []any{
				n.ID, n.Spec.Group, n.Spec.Region, nodeState(n.Node), a.age(o.Since), yesNo(o.Serving), o.Software,
				releaseStatusText(n), patchesText(n), addressesText(n.Node),
			}
		})
	})
	return cmd
}

func nodeState(n fleet.Node) string {
	state := string(n.Observed.State)
	if n.Lock != nil {
		state = "locked"
	}
	if !n.Identity.RevokedAt.IsZero() {
		return "revoked"
	}
	if n.Spec.Cordoned {
		state += ", cordoned"
	}
	return state
}

// releaseStatusText summarizes whether a node's release needs an update.
func releaseStatusText(n apiv1.NodeView) string {
	u := n.Update
	if u == nil {
		return ""
	}
	text := string(u.State)
	if u.Newest != "" {
		text += " (" + u.Newest + ")"
	}
	if u.Overdue != "" {
		text += ", overdue"
	}
	return text
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func addressesText(n fleet.Node) string {
	texts := make([]string, len(n.Spec.Addresses))
	for i, addr := range n.Spec.Addresses {
		texts[i] = addr.String()
	}
	return joinComma(texts)
}

func (a *app) nodeShow() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NODE", Short: "Show a node and its deployed configuration",
		Example: "  fleetctl node show n1\n  fleetctl node show n1 --watch", Args: exactArgs("NODE"),
		Annotations:       allowStale(),
		ValidArgsFunction: firstArg(a.completeNodes),
	}
	watch := watchFlag(cmd)
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		if *watch {
			return s.WatchNode(cmd.Context(), fleet.NodeID(args[0]), a.watchOptions(), redraw(s, a.showNode), s.record)
		}
		res, err := s.GetNode(cmd.Context(), fleet.NodeID(args[0]), s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showNode)
	})
	return cmd
}

func (a *app) showNode(v apiv1.NodeView) error {
	n, o := v.Node, v.Observed
	t := newTable(a.Out)
	t.row("node", n.ID)
	t.row("group", n.Spec.Group)
	t.row("region", n.Spec.Region)
	t.row("state", nodeState(n))
	if n.Lock != nil {
		t.row("locked", a.age(n.Lock.At)+": "+n.Lock.Reason)
	}
	t.row("since", a.age(o.Since))
	t.row("serving", yesNo(o.Serving))
	t.row("software", o.Software)
	if v.Update != nil {
		if o.Supervisor != nil {
			t.row("release", o.Supervisor.Release)
			t.row("supervisor", o.Supervisor.Version)
		}
		t.row("update", releaseStatusText(v))
		if v.Update.Overdue != "" {
			t.row("overdue", v.Update.Overdue)
		}
	}
	if v.Patching != nil {
		a.showSystem(t, v)
	}
	t.row("addresses", addressesText(n))
	if len(n.Spec.Labels) > 0 {
		t.row("labels", n.Spec.Labels.String())
	}
	if n.Spec.Weight != 0 {
		t.row("DNS weight", n.Spec.Weight)
	}
	t.row("certificate expires", a.age(n.Identity.NotAfter))
	if o.ClockSkew != "" {
		t.row("clock skew", o.ClockSkew)
	}
	t.row("enrolled", a.age(n.CreatedAt))
	if err := t.flush(); err != nil || len(o.Manifests) == 0 {
		return err
	}
	if err := a.printLine(""); err != nil {
		return err
	}
	t = newTable(a.Out, "KIND", "GENERATION", "STATE", "SINCE", "REASON")
	for _, h := range o.Manifests {
		state := "applied"
		if h.Reason != "" {
			state = "rejected"
		}
		t.row(h.Kind, h.Version.Generation, state, a.age(h.AppliedAt), h.Reason)
	}
	if err := t.flush(); err != nil || len(o.Rejected) == 0 {
		return err
	}
	if err := a.printLine("\nTenants whose latest change this node rejected:"); err != nil {
		return err
	}
	t = newTable(a.Out, "TENANT", "KIND", "REASON")
	for _, r := range o.Rejected {
		t.row(r.Tenant, r.Kind, r.Reason)
	}
	return t.flush()
}

// editNode applies the update that edit returns and records the response. It fails on a concurrent modification.
func (s *session) editNode(
	ctx context.Context, id fleet.NodeID, edit func(fleet.Node) apiv1.NodePatch,
) (updated fleet.Node, err error) {
	get := func(o client.Option) (apiv1.NodeView, error) { return s.GetNode(ctx, id, o) }
	err = modify(get, func(n apiv1.NodeView) error {
		updated, err = s.UpdateNode(ctx, id, edit(n.Node), client.IfMatch(n), s.record)
		return err
	})
	return updated, err
}

// nodeCordon returns the cordon or uncordon command.
func (a *app) nodeCordon(cordon bool) *cobra.Command {
	name, short, done := "cordon", "Remove a node from DNS and assign it no new work",
		"node %s cordoned: it is removed from DNS and keeps serving remaining clients"
	if !cordon {
		name, short, done = "uncordon", "Return a cordoned node to service", "node %s uncordoned"
	}
	return &cobra.Command{
		Use: name + " NODE", Short: short, Example: "  fleetctl node " + name + " n1", Args: exactArgs("NODE"),
		ValidArgsFunction: firstArg(a.completeNodes),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			edit := func(fleet.Node) apiv1.NodePatch { return apiv1.NodePatch{Cordoned: &cordon} }
			n, err := s.editNode(cmd.Context(), fleet.NodeID(args[0]), edit)
			if err != nil {
				return err
			}
			return s.report(done, n.ID)
		}),
	}
}

func (a *app) nodeRevoke() *cobra.Command {
	cmd := &cobra.Command{
		Use: "revoke NODE", Short: "Permanently revoke a node's identity", Args: exactArgs("NODE"),
		ValidArgsFunction: firstArg(a.completeNodes),
		Long: "Permanently revoke a node's identity. The node is removed from DNS and receives no further\n" +
			"configuration. Its name cannot be reused.",
		Example: "  fleetctl node revoke n1 --yes",
	}
	yes := yesFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := a.confirm(cmd, *yes, "revoking node", args[0]); err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		if err := s.RevokeNode(cmd.Context(), fleet.NodeID(args[0]), s.record); err != nil {
			return err
		}
		return s.report("node %s revoked", args[0])
	}
	return cmd
}

func (a *app) nodeJoinToken() *cobra.Command {
	cmd := &cobra.Command{
		Use: "join-token", Short: "Create a single-use join token for a node", Args: exactArgs(),
		Long: "Create a single-use join token for a node. The token is shown only once and is the only text " +
			"written\nto standard output.",
		Example: "  fleetctl node join-token --group default --region eu --ttl 5m > join-token",
	}
	var groupName, region string
	cmd.Flags().StringVar(&groupName, "group", "", "node group (default \"default\")")
	cmd.Flags().StringVar(&region, "region", "", "region (default \"default\")")
	ttl := ttlFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		in := apiv1.JoinTokenCreate{Kind: fleet.JoinNode, Group: fleet.GroupName(groupName), Region: fleet.RegionName(region)}
		return a.createJoinToken(cmd, in, *ttl, "pass it to the new node's supervisor")
	}
	return cmd
}

// patchesText summarizes a node's pending operating system updates.
func patchesText(n apiv1.NodeView) string {
	if n.Patching == nil || n.Observed.Supervisor == nil {
		return ""
	}
	s := n.Observed.Supervisor.System
	var out []string
	if s.Security.Count > 0 {
		out = append(out, fmt.Sprintf("%d security", s.Security.Count))
	}
	if s.Other.Count > 0 {
		out = append(out, fmt.Sprintf("%d other", s.Other.Count))
	}
	if !s.RebootSince.IsZero() {
		out = append(out, "reboot")
	}
	if len(n.Patching.Overdue) > 0 {
		out = append(out, "overdue")
	}
	if len(out) == 0 && s.Counted {
		return "up to date"
	}
	return strings.Join(out, ", ")
}

// showSystem adds rows for a node's operating system and pending updates.
func (a *app) showSystem(t *table, v apiv1.NodeView) {
	if v.Observed.Supervisor == nil {
		return
	}
	s := v.Observed.Supervisor.System
	t.row("system", s.OS+", kernel "+s.Kernel)
	if !s.PackagesAt.IsZero() {
		t.row("packages changed", a.age(s.PackagesAt))
	}
	if !s.PackageListsUpdatedAt.IsZero() {
		t.row("OS lists updated", a.age(s.PackageListsUpdatedAt))
	}
	for _, u := range []struct {
		name string
		fleet.PendingUpdates
	}{{"security updates", s.Security}, {"other updates", s.Other}} {
		if u.Count > 0 {
			t.row(u.name, fmt.Sprintf("%d, oldest from %s", u.Count, a.age(u.Since)))
		}
	}
	if !s.RebootSince.IsZero() {
		t.row("reboot required since", a.age(s.RebootSince))
	}
	if p := s.Patch; p.Plan != "" {
		t.row("patch plan", fmt.Sprintf("%s: %s %s", p.Plan, p.State, a.age(p.Since)))
		if p.Reason != "" {
			t.row("patch failed", p.Reason)
		}
	}
	for _, reason := range v.Patching.Overdue {
		t.row("patches overdue", reason)
	}
	if v.Patching.RequiredAction != "" {
		t.row("required action", v.Patching.RequiredAction)
	}
}

func (a *app) nodeLabel() *cobra.Command {
	return &cobra.Command{
		Use: "label NODE NAME=VALUE", Short: "Set or remove a node label", Args: exactArgs("NODE", "NAME=VALUE"),
		ValidArgsFunction: firstArg(a.completeNodes),
		Long:              "Set a node label, which rollout waves can select on. An empty value removes the label.",
		Example:           "  fleetctl node label n1 tier=internal\n  fleetctl node label n1 tier=",
		RunE: func(cmd *cobra.Command, args []string) error {
			name, value, ok := strings.Cut(args[1], "=")
			if !ok {
				return usagef(cmd, "invalid label %q: use NAME=VALUE, such as tier=internal", args[1])
			}
			s, err := a.session()
			if err != nil {
				return err
			}
			edit := func(n fleet.Node) apiv1.NodePatch {
				labels := fleet.NodeLabels{}
				maps.Copy(labels, n.Spec.Labels)
				if labels[name] = value; value == "" {
					delete(labels, name)
				}
				return apiv1.NodePatch{Labels: &labels}
			}
			n, err := s.editNode(cmd.Context(), fleet.NodeID(args[0]), edit)
			if err != nil {
				return err
			}
			return s.report("node %s has %s", n.ID, cmp.Or(n.Spec.Labels.String(), "no labels"))
		},
	}
}

func (a *app) nodeUnlock() *cobra.Command {
	cmd := &cobra.Command{
		Use: "unlock NODE", Short: "Unlock a node after a clone was detected", Args: exactArgs("NODE"),
		ValidArgsFunction: firstArg(a.completeNodes),
		Long: "Unlock a node. A node is locked when two machines use its identity, for example after a disk was\n" +
			"cloned. Both keep serving but receive no updates.\n\n" +
			"First stop the duplicate and delete its data directory, or the node is locked again. The machine that\n" +
			"last renewed its certificate keeps the identity. If that is the wrong machine, revoke the node and\n" +
			"enroll the correct one again.",
		Example: "  fleetctl node unlock n1 --reason 'the copy in rack 7 is off and wiped'",
	}
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		n, err := s.UnlockNode(cmd.Context(), fleet.NodeID(args[0]), s.record)
		if err != nil {
			return err
		}
		return s.report("node %s unlocked; it reconnects on its next attempt", n.ID)
	})
	return cmd
}

func (a *app) nodeUpgrade() *cobra.Command {
	var in apiv1.NodeUpgrade
	cmd := &cobra.Command{
		Use: "upgrade NODE…", Short: "Upgrade self-managed nodes", Args: variadicArgs("NODE"),
		ValidArgsFunction: a.completeNodes,
		Long: "Upgrade self-managed nodes, starting with one canary. A node that regresses rolls back automatically.\n" +
			"Vendor-managed nodes are upgraded with 'fleetctl rollout start'.\n\n" +
			"On a terminal the command shows progress. Ctrl-C detaches without stopping the upgrade.\n" +
			"Exits 7 if the release is rolled back.",
		Example: "  fleetctl node upgrade n1 n2\n  fleetctl node upgrade n1 --to 1.4.2 --allow-outage --wait\n  " +
			"fleetctl node upgrade n1 n2 --ruleset --to 1.4.0",
	}
	cmd.Flags().StringVar(&in.Release, "to", "", "target release (default: the newest)")
	cmd.Flags().BoolVar(&in.Ruleset, "ruleset", false, "upgrade the managed rules; requires naming all nodes of the group")
	cmd.Flags().BoolVar(&in.AllowOutage, "allow-outage", false, "allow upgrading the only node in a region")
	cmd.Flags().BoolVar(&in.IgnoreFindings, "ignore-findings", false,
		"proceed despite open critical findings; requires --reason")
	cmd.Flags().BoolVar(&in.Supersede, "supersede", false, "cancel the upgrade in progress instead of waiting for it")
	completeFlag(cmd, "to", a.completeReleases)
	f := followFlags(cmd)
	cmd.RunE = a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
		for _, id := range args {
			in.Nodes = append(in.Nodes, fleet.NodeID(id))
		}
		r, err := s.UpgradeNodes(cmd.Context(), in, s.record)
		if err != nil {
			return err
		}
		return a.showStarted(cmd.Context(), s, r, f)
	})
	return cmd
}

func (a *app) nodeWeight() *cobra.Command {
	return &cobra.Command{
		Use: "weight NODE WEIGHT", Short: "Set a node's share of DNS answers", Args: exactArgs("NODE", "WEIGHT"),
		ValidArgsFunction: firstArg(a.completeNodes),
		Long: "Set a node's share of DNS answers, from 1 to 100. 0 restores the default of 10. A node with weight 5\n" +
			"among nodes with weight 10 appears in every second answer.",
		Example: "  fleetctl node weight n1 5 --reason 'half the size'",
		RunE: func(cmd *cobra.Command, args []string) error {
			weight, err := strconv.Atoi(args[1])
			if err != nil || weight < 0 || weight > fleet.MaxNodeWeight {
				return usagef(cmd, "invalid weight %q: use 0 to %d", args[1], fleet.MaxNodeWeight)
			}
			s, err := a.session()
			if err != nil {
				return err
			}
			edit := func(fleet.Node) apiv1.NodePatch { return apiv1.NodePatch{Weight: &weight} }
			n, err := s.editNode(cmd.Context(), fleet.NodeID(args[0]), edit)
			if err != nil {
				return err
			}
			return s.report("DNS weight of node %s set to %d", n.ID, n.Spec.EffectiveWeight())
		},
	}
}

func (a *app) completeNodes(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.NodeView, error) {
			return s.ListNodes(ctx, client.NodeFilter{}, limit)
		}, func(v apiv1.NodeView) string { return string(v.ID) })
}
