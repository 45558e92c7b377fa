package cli

import (
	"net/http"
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
		RunE: func(cmd *cobra.Command, _ []string) error {
			path, s, err := a.scoped(cmd, "roles")
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: path}, []string{"ROLE", "BUILT-IN", "PERMISSIONS", "COMMENT"}, func(r apiv1.Role) []any {
				return []any{r.Name, yesNo(r.Builtin), joinCompact(r.Permissions), r.Comment}
			})
		},
	}
}

func (a *app) roleShow() *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show a role", Example: "  fleetctl role show analyst", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeRoles),
		RunE: func(cmd *cobra.Command, args []string) error {
			path, s, err := a.scoped(cmd, "roles")
			if err != nil {
				return err
			}
			var raw []byte
			var page apiv1.Page[apiv1.Role]
			if err := s.read(cmd.Context(), path, nil, &raw, &page); err != nil {
				return err
			}
			i := slices.IndexFunc(page.Items, func(r apiv1.Role) bool { return string(r.Name) == args[0] })
			if i < 0 {
				return fleet.NewError(fleet.ErrNotFound, "role", "role %s not found: see 'fleetctl role list'", args[0])
			}
			if r := page.Items[i]; !a.isJSON() {
				t := newTable(a.Out)
				t.row("role", r.Name)
				t.row("built-in", yesNo(r.Builtin))
				t.row("comment", r.Comment)
				t.row("permissions", joinCompact(r.Permissions))
				return t.flush()
			}
			return a.printValue(page.Items[i])
		},
	}
}

func (a *app) roleCreate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a tenant role, or a vendor role without --tenant", Args: exactArgs("NAME"),
		Example: "  fleetctl role create responder --permission events:read --permission rules:write",
	}
	var in apiv1.RoleCreate
	permissions := permissionsFlag(cmd, "permission", "permission to grant; repeatable")
	cmd.Flags().StringVar(&in.Comment, "comment", "", "description of the role")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		in.Name, in.Permissions = fleet.RoleName(args[0]), permissions()
		if len(in.Permissions) == 0 {
			return usagef(cmd, "--permission is required")
		}
		path, s, err := a.scoped(cmd, "roles")
		if err != nil {
			return err
		}
		raw, err := s.Raw(cmd.Context(), http.MethodPost, path, nil, in)
		if err != nil {
			return err
		}
		return printResponse(a, raw, func(r apiv1.Role) error { return a.printLine("role %s created", r.Name) })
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
		Use: "delete NAME", Short: "Delete an unassigned custom role", Example: "  fleetctl role delete responder", Args: exactArgs("NAME"),
		ValidArgsFunction: firstArg(a.completeRoles),
		RunE: func(cmd *cobra.Command, args []string) error {
			path, s, err := a.scoped(cmd, "roles", args[0])
			if err != nil {
				return err
			}
			return a.deleteObject(cmd.Context(), s, path, nil, "role "+args[0]+" deleted")
		},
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
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("access"), a.showAccess)
		},
	}
}

func (a *app) accessSet() *cobra.Command {
	cmd := &cobra.Command{
		Use: "set", Short: "Update the access policy", Args: exactArgs(),
		Long: "Update the access policy. With --two-person-approval, high-risk actions (removing a member, granting\n" +
			"administrator permissions, changing this policy) wait for a second user's approval. Enabling it\n" +
			"requires two administrators, and disabling it requires approval.",
		Example: "  fleetctl access set --two-person-approval --reason 'two administrators from today'\n  fleetctl access set --max-token-days 30",
	}
	twoPerson := cmd.Flags().Bool("two-person-approval", false, "require a second user's approval for high-risk actions; set to false to disable")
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
		raw, err := s.Raw(cmd.Context(), http.MethodPatch, apiPath("access"), nil, in, client.IfMatchAny())
		if err != nil {
			return err
		}
		return printResponse(a, raw, a.showAccess)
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
		Use: "list", Short: "List pending and past approval requests", Example: "  fleetctl approval list", Args: exactArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return printList(cmd.Context(), a, s, listing{path: apiPath("approvals")}, []string{"APPROVAL", "STATE", "OPERATION", "REQUESTER", "APPROVER", "REASON", "AGE"}, func(ap fleet.Approval) []any {
				return []any{ap.ID, a.approvalState(ap), ap.Operation, ap.Requester, ap.Approver, ap.Reason, a.age(ap.CreatedAt)}
			})
		},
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
		Use: "show ID", Short: "Show an approval request and its body", Example: "  fleetctl approval show ap-0123456789abcdef", Args: exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeApprovals),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("approvals", args[0]), a.showApproval)
		},
	}
}

func (a *app) approvalDecide(verb, short string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " ID", Short: short, Example: "  fleetctl approval " + verb + " ap-0123456789abcdef", Args: exactArgs("ID"),
		ValidArgsFunction: firstArg(a.completeApprovals),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			var opts []client.Option
			if verb == "approve" { // Approving executes the stored request, which this call's idempotency key does not cover.
				opts = append(opts, client.NoRetry())
			}
			return call(cmd.Context(), a, s, http.MethodPost, apiPath("approvals", args[0], verb), nil, func(ap fleet.Approval) error {
				if ap.State == fleet.ApprovalFailed {
					a.notef("the request was approved but failed: %s", ap.Detail)
					if err := a.showApproval(ap); err != nil {
						return err
					}
					return exitCode(fleet.ExitFailure)
				}
				if ap.State == fleet.ApprovalApproved {
					return a.printLine("approval %s is approved; to execute it, %s must rerun the command with the same file", ap.ID, ap.Requester)
				}
				return a.printLine("approval %s is %s", ap.ID, ap.State)
			}, opts...)
		},
	}
}
