package cli

import (
	"net/http"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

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
