package api

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerEventLedger() {
	handle(a, op("event-ledger", http.MethodGet, "/v1/events/ledger", "Get the event ledger: hit counts per tenant and node, and whether they reconcile. A tenant token sees only its tenant", anyToken, fleet.PermEventsRead, fleet.DutyConsole).locally(), a.eventLedger)
}

// LedgerQuery filters the event ledger.
type LedgerQuery struct {
	Tenant string    `query:"tenant" maxLength:"63" doc:"Filter by tenant."`
	Node   string    `query:"node" maxLength:"63" doc:"Filter by node."`
	Since  time.Time `query:"since" doc:"First UTC day to include. Defaults to the start of the retention period."`
	Until  time.Time `query:"until" doc:"Last UTC day to include."`
	Cursor string    `query:"cursor" maxLength:"127" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of ledger entries per page."`
}

func (a *API) eventLedger(ctx context.Context, in *LedgerQuery) (*Body[client.Page[fleet.EventLedger]], error) {
	tenant, err := tenantFilter(ctx, in.Tenant)
	if err != nil {
		return nil, err
	}
	all, err := a.o.Events.Ledger(ctx, events.LedgerQuery{Tenant: tenant, Node: fleet.NodeID(in.Node), Since: in.Since, Until: in.Until})
	if err != nil {
		return nil, err
	}
	after, node, _ := strings.Cut(in.Cursor, ":")
	from := slices.IndexFunc(all, func(e fleet.EventLedger) bool {
		return cmp.Or(cmp.Compare(string(e.Tenant), after), cmp.Compare(string(e.Node), node)) > 0
	})
	if from < 0 {
		from = len(all)
	}
	return page(all[from:], in.Limit, func(e fleet.EventLedger) string { return string(e.Tenant) + ":" + string(e.Node) }), nil
}
