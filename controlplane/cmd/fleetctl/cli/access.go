package cli

import (
	"context"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) roleCommand() *cobra.Command {
	return commandGroup("role", "Manage roles", "", a.roleList(), a.roleShow(), a.roleCreate(), a.roleDelete())
}

func (a *app) roleList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List roles and their permissions", Example: "  fleetctl role list", Args: exactArgs(),
		Annotations: allowStale(),
		RunE: a.withScope(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListRoles(cmd.Context(), s.tenant, s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{"ROLE", "BUILT-IN", "PERMISSIONS", "COMMENT"}, func(r apiv1.Role) []any {
				return []any{r.Name, yesNo(r.Builtin), joinCompact(r.Permissions), r.Comment}
			})
		}),
	}
}

func (a *app) roleShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show a role", Example: "  fleetctl role show analyst", Args: exactArgs("NAME"),
		Annotations:       allowStale(),
		ValidArgsFunction: firstArg(a.completeRoles),
		RunE: a.withScope(func(cmd *cobra.Command, s *session, args []string) error {
			roles, err := s.ListRoles(cmd.Context(), s.tenant)
			if err != nil {
				return err
			}
			i := slices.IndexFunc(roles, func(r apiv1.Role) bool { return string(r.Name) == args[0] })
			if i < 0 {
				return fleet.NewError(fleet.ErrNotFound, "role", "role %s not found: see 'fleetctl role list'", args[0])
			}
			if r := roles[i]; !a.isJSON() {
				t := newTable(a.Out)
				t.row("role", r.Name)
				t.row("built-in", yesNo(r.Builtin))
				t.row("comment", r.Comment)
				t.row("permissions", joinCompact(r.Permissions))
				return t.flush()
			}
			return a.printValue(roles[i])
		}),
	}
}

func (a *app) roleCreate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a tenant role, or a vendor role without --tenant", Args: exactArgs("NAME"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Example:           "  fleetctl role create responder --permission events:read --permission rules:write",
	}
	var in apiv1.RoleCreate
	permissions := permissionsFlag(cmd, "permission", "permission to grant; repeatable")
	cmd.Flags().StringVar(&in.Comment, "comment", "", "description of the role")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in.Name, in.Permissions = fleet.RoleName(args[0]), permissions()
		if len(in.Permissions) == 0 {
			return usagef(cmd, "--permission is required")
		}
		s, err := a.scopeSession(cmd)
		if err != nil {
			return err
		}
		r, err := s.CreateRole(cmd.Context(), s.tenant, in, s.record)
		if err != nil {
			return err
		}
		return s.report("role %s created", r.Name)
	}
	return cmd
}

func permissionsFlag(cmd *cobra.Command, name, usage string) func() []fleet.Permission {
	given := cmd.Flags().StringSlice(name, nil, usage)
	completeFlag(cmd, name, completeWords(fleet.Permissions()...))
	return func() (out []fleet.Permission) {
		for _, p := range *given {
			out = append(out, fleet.Permission(p))
		}
		return out
	}
}

func (a *app) roleDelete() *cobra.Command {
	return &cobra.Command{
		Use: "delete NAME", Short: "Delete an unassigned custom role", Example: "  fleetctl role delete responder",
		Args:              exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeRoles),
		RunE: a.withScope(func(cmd *cobra.Command, s *session, args []string) error {
			if err := s.DeleteRole(cmd.Context(), s.tenant, fleet.RoleName(args[0]), s.record); err != nil {
				return err
			}
			return s.report("role %s deleted", args[0])
		}),
	}
}

func (a *app) accessCommand() *cobra.Command {
	return commandGroup("access", "Manage the access policy", "", a.accessShow(), a.accessSet())
}

func (a *app) showAccess(p fleet.AccessPolicy) error {
	t := newTable(a.Out)
	t.row("two-person approval", yesNo(p.TwoPersonApproval))
	t.row("maximum personal token lifetime", strconv.Itoa(p.MaxTokenDays)+"d")
	return t.flush()
}

func (a *app) accessShow() *cobra.Command {
	return &cobra.Command{
		Use: "show", Short: "Show the access policy", Example: "  fleetctl access show", Args: exactArgs(),
		Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			res, err := s.GetAccessPolicy(cmd.Context(), s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showAccess)
		}),
	}
}

func (a *app) accessSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set", Short: "Update the access policy", Args: exactArgs(),
		Long: "Update the access policy. With --two-person-approval, high-risk actions (removing a member, granting\n" +
			"administrator permissions, changing this policy) wait for a second user's approval. Enabling it\n" +
			"requires two administrators, and disabling it requires approval.",
		Example: "  fleetctl access set --two-person-approval --reason 'two administrators from today'\n  fleetctl " +
			"access set --max-token-days 30",
	}
	twoPerson := cmd.Flags().Bool("two-person-approval", false,
		"require a second user's approval for high-risk actions; set to false to disable")
	days := cmd.Flags().Int("max-token-days", 0, "maximum lifetime of a personal token, in days")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var in apiv1.AccessUpdate
		if cmd.Flags().Changed("two-person-approval") {
			in.TwoPersonApproval = twoPerson
		}
		if cmd.Flags().Changed("max-token-days") {
			in.MaxTokenDays = days
		}
		if in.TwoPersonApproval == nil && in.MaxTokenDays == nil {
			return usagef(cmd, "nothing to change: specify --two-person-approval or --max-token-days")
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		res, err := s.UpdateAccessPolicy(cmd.Context(), in, client.IfMatchAny(), s.record)
		if err != nil {
			return err
		}
		return printResult(s, res, a.showAccess)
	}
	return cmd
}

func (a *app) approvalCommand() *cobra.Command {
	return commandGroup("approval", "Manage requests that need two-person approval", "", a.approvalList(), a.approvalShow(),
		a.approvalDecide("approve", "Approve and execute another user's request"),
		a.approvalDecide("deny", "Deny a request, or withdraw your own"))
}

// approvalState returns the state to display. A pending approval past its deadline is shown as expired.
func (a *app) approvalState(ap fleet.Approval) string {
	if ap.State == fleet.ApprovalPending && !ap.IsOpen(a.Now()) {
		return "expired"
	}
	return string(ap.State)
}

func (a *app) approvalList() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List pending and past approval requests", Example: "  fleetctl approval list",
		Args: exactArgs(), Annotations: allowStale(),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, _ []string) error {
			items, err := s.ListApprovals(cmd.Context(), s.recordItems)
			if err != nil {
				return err
			}
			return printTable(s, items, []string{
				"APPROVAL", "STATE", "OPERATION", "REQUESTER", "APPROVER", "REASON", "AGE",
			}, func(ap fleet.Approval) []any {
				return []any{
					ap.ID, a.approvalState(ap), ap.Operation, ap.Requester, ap.Approver, ap.Reason, a.age(ap.CreatedAt),
				}
			})
		}),
	}
}

func (a *app) showApproval(ap fleet.Approval) error {
	t := newTable(a.Out)
	t.row("approval", ap.ID)
	t.row("state", a.approvalState(ap))
	t.row("request", ap.Method+" "+ap.Path)
	t.row("body", ap.Body)
	t.row("requester", ap.Requester)
	t.row("reason", ap.Reason)
	t.row("expires", a.age(ap.ExpiresAt))
	t.row("approver", ap.Approver)
	t.row("detail", ap.Detail)
	return t.flush()
}

func (a *app) approvalShow() *cobra.Command {
	return &cobra.Command{
		Use: "show ID", Short: "Show an approval request and its body",
		Example: "  fleetctl approval show ap-0123456789abcdef", Args: exactArgs("ID"), Annotations: allowStale(),
		ValidArgsFunction: firstArg(a.completeApprovals),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			res, err := s.GetApproval(cmd.Context(), args[0], s.record)
			if err != nil {
				return err
			}
			return printResult(s, res, a.showApproval)
		}),
	}
}

func (a *app) approvalDecide(verb, short string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " ID", Short: short, Example: "  fleetctl approval " + verb + " ap-0123456789abcdef",
		Args:              exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeApprovals),
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			decide := s.Deny
			if verb == "approve" {
				decide = s.Approve
			}
			ap, err := decide(cmd.Context(), args[0], s.record)
			if err != nil {
				return err
			}
			if a.isJSON() {
				return s.printRecorded()
			}
			if ap.State == fleet.ApprovalFailed {
				a.notef("the request was approved but failed: %s", ap.Detail)
				if err := a.showApproval(ap); err != nil {
					return err
				}
				return exitCode(fleet.ExitFailure)
			}
			if ap.State == fleet.ApprovalApproved {
				return a.printLine("approval %s is approved; to execute it, %s must rerun the command with the same file",
					ap.ID, ap.Requester)
			}
			return a.printLine("approval %s is %s", ap.ID, ap.State)
		}),
	}
}

func (a *app) completeApprovals(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.clusterSession,
		func(ctx context.Context, s *session, limit client.Option) ([]fleet.Approval, error) {
			return s.ListApprovals(ctx, limit)
		}, func(v fleet.Approval) string { return string(v.ID) })
}

func (a *app) completeRoles(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
	return completeList(cmd, a.scopeSession,
		func(ctx context.Context, s *session, limit client.Option) ([]apiv1.Role, error) {
			return s.ListRoles(ctx, s.tenant, limit)
		}, func(v apiv1.Role) string { return string(v.Name) })
}
