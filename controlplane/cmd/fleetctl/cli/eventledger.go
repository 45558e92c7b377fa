package cli

import (
	"net/url"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
)

func (a *app) eventLedger() *cobra.Command {
	cmd := &cobra.Command{
		Use: "ledger", Short: "Account for every detected hit", Args: exactArgs(),
		Long: "Account for every detected hit by tenant and node:\n\n" +
			"  DETECTED = STORED + SAMPLED + SPOOLED + DROPPED + MISSING\n\n" +
			"Sampled hits were counted with an identical event. Spooled hits await delivery. If hits are missing,\n" +
			"the ACCOUNT column suggests a next step. Operators who omit --tenant see all tenants.",
		Example: "  fleetctl event ledger\n  fleetctl event ledger --node n1 --since 24h\n  fleetctl event ledger -o json",
	}
	node := cmd.Flags().String("node", "", "filter by node")
	times := a.timeFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		q := url.Values{}
		setIfNotEmpty(q, "node", *node)
		if err := times(q); err != nil {
			return err
		}
		s, err := a.optionalTenantSession(cmd, q)
		if err != nil {
			return err
		}
		header := []string{"TENANT", "NODE", "DETECTED", "STORED", "SAMPLED", "SPOOLED", "DROPPED", "MISSING", "ACCOUNT"}
		return printList(cmd.Context(), a, s, listing{path: "/v1/events/ledger", query: q, cursor: "cursor"}, header, func(e fleet.EventLedger) []any {
			dropped := uint64(0)
			for _, n := range e.Dropped {
				dropped += n
			}
			return []any{e.Tenant, e.Node, e.Detected, e.Stored, e.Sampled, e.Spooled, dropped, e.Missing, e.Explanation}
		})
	}
	return cmd
}

// optionalTenantSession returns a session for listings that span tenants. It adds a tenant filter to q unless the
// caller is an operator who selected no tenant.
func (a *app) optionalTenantSession(cmd *cobra.Command, q url.Values) (*session, error) {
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
