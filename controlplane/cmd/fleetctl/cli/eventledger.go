package cli

import (
	"net/url"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) eventLedger() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ledger", Short: "Show where every detected hit is, and whether the account balances", Args: exact(),
		Long: "Show where every detected hit is, by tenant and node: DETECTED = STORED + SAMPLED + SPOOLED + DROPPED + MISSING. Sampled ones were only\n" +
			"counted, with an identical event; spooled ones are on their way. The account balances when nothing is missing; it says what to do\n" +
			"if something is. Without a tenant, for operators, those of all.",
		Example: "  fleetctl event ledger\n  fleetctl event ledger --node n1 --since 24h\n  fleetctl event ledger -o json",
	}
	node := cmd.Flags().String("node", "", "only this node")
	times := a.timeFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := url.Values{}
		set(q, "node", *node)
		if err := times(q); err != nil {
			return err
		}
		s, err := a.ownOrAll(cmd, q)
		if err != nil {
			return err
		}
		header := []string{"TENANT", "NODE", "DETECTED", "STORED", "SAMPLED", "SPOOLED", "DROPPED", "MISSING", "ACCOUNT"}
		return show(cmd.Context(), a, s, listing{path: "/v1/events/ledger", query: q, cursor: "cursor"}, header, func(e fleet.EventLedger) []any {
			dropped := uint64(0)
			for _, n := range e.Dropped {
				dropped += n
			}
			return []any{e.Tenant, e.Node, e.Detected, e.Stored, e.Sampled, e.Spooled, dropped, e.Missing, e.Explanation}
		})
	}
	return cmd
}

// ownOrAll is for lists of which a tenant sees its own and an operator, who names no tenant, those of all.
func (a *app) ownOrAll(cmd *cobra.Command, q url.Values) (*session, error) {
	vendor, err := a.operatorWithoutTenant(cmd)
	if err != nil {
		return nil, err
	}
	if vendor {
		return a.session()
	}
	s, err := a.tenantSession(cmd)
	if err == nil {
		q.Set("tenant", string(s.tenant))
	}
	return s, err
}
