package cli

import (
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) certBudget() *cobra.Command {
	return &cobra.Command{
		Use: "budget", Short: "Show usage of the CA rate limits", Args: exactArgs(),
		Long: "Show each CA's availability and rate limit usage: orders per account (3 hours), certificates per\n" +
			"registered domain (7 days) and failed validations per name (1 hour). Orders that would exceed a limit\n" +
			"are queued, with renewals first.",
		Example: "  fleetctl cert budget\n  fleetctl cert budget -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			return get(cmd.Context(), a, s, apiPath("certs", "budget"), a.showBudget)
		},
	}
}

func (a *app) showBudget(b client.CertBudget) error {
	t := newTable(a.Out, "CA", "STATE", "BUDGET", "SCOPE", "USED", "LIMIT", "FREE")
	for _, ca := range b.CAs {
		name := fleet.CAName(ca.Directory)
		t.row(name, ca.State, "orders, 3 h", "account", ca.Orders.Used, budgetLimit(ca.Orders), formatTime(ca.Orders.AvailableAt))
		for _, d := range ca.Domains {
			t.row(name, ca.State, "certificates, 7 d", d.Name, d.Used, budgetLimit(d.Budget), formatTime(d.AvailableAt))
		}
		for _, n := range ca.Names {
			t.row(name, ca.State, "failures, 1 h", n.Name, n.Used, budgetLimit(n.Budget), formatTime(n.AvailableAt))
		}
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, ca := range b.CAs {
		if ca.State == "ok" {
			continue
		}
		if err := a.printLine("%s is %s, next attempt at %s: %s", fleet.CAName(ca.Directory), ca.State, formatTime(ca.Until), ca.Problem); err != nil {
			return err
		}
	}
	return a.printLine("%d orders are waiting for a rate limit", b.Waiting)
}

func budgetLimit(b client.Budget) string {
	if b.Limit == 0 {
		return "none"
	}
	return strconv.Itoa(b.Limit)
}

// formatTime formats t as RFC 3339 in UTC, or as a dash if it is zero.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}
