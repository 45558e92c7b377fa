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
	handle(a, op("event-ledger", http.MethodGet, "/v1/events/ledger", "The account of attack events by tenant and node, and in words whether it balances, from this member's store; a tenant sees its own", anyToken, fleet.PermEventsRead, fleet.DutyConsole).locally(), a.eventLedger)
}

// LedgerQuery selects accounts.
type LedgerQuery struct {
	Tenant string    `query:"tenant" maxLength:"63" doc:"only this tenant"`
	Node   string    `query:"node" maxLength:"63" doc:"only this node"`
	Since  time.Time `query:"since" doc:"from this UTC day on; default: all that is kept"`
	Until  time.Time `query:"until" doc:"up to this UTC day"`
	Cursor string    `query:"cursor" maxLength:"127" doc:"where the page starts: next of the page before"`
	Limit  int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"accounts a page"`
}

func (a *API) eventLedger(ctx context.Context, in *LedgerQuery) (*Body[client.Page[fleet.EventLedger]], error) {
	tenant, err := auditTenant(ctx, in.Tenant)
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
