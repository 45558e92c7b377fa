package api

import (
	"context"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerAttacks() {
	handle(a, op("attack-list", http.MethodGet, "/v1/tenants/{tenant}/attacks", "List attacks, most recent first. An attack groups hits with the same type, parameter and host that are at most an hour apart", tenantOwn, fleet.PermEventsRead, fleet.DutyConsole).locally(), a.attackList)
	handle(a, op("attack-show", http.MethodGet, "/v1/tenants/{tenant}/attacks/{attack}", "Get an attack. To get its hits, list events with the attack filter", tenantOwn, fleet.PermEventsRead, fleet.DutyConsole).locally(), a.attackShow)
}

// AttackQuery filters the attack list.
type AttackQuery struct {
	TenantPath
	Host   string    `query:"host" maxLength:"253" doc:"Filter by hostname."`
	Type   string    `query:"type" maxLength:"32" doc:"Filter by attack type."`
	Since  time.Time `query:"since" doc:"Return attacks whose last hit is at or after this time."`
	Until  time.Time `query:"until" doc:"Return attacks whose last hit is before this time."`
	Cursor string    `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of attacks per page."`
}

func (a *API) attackList(ctx context.Context, in *AttackQuery) (*Body[client.Page[fleet.Attack]], error) {
	p, err := a.o.Events.Attacks(ctx, events.AttackQuery{
		Tenant: in.tenant(), Host: fleet.HostName(in.Host), Type: fleet.AttackType(in.Type), Since: in.Since, Until: in.Until, Cursor: in.Cursor, Limit: in.Limit,
	})
	return &Body[client.Page[fleet.Attack]]{Body: client.Page[fleet.Attack]{Items: p.Attacks, Next: p.Next}}, err
}

// AttackPath identifies an attack.
type AttackPath struct {
	TenantPath
	Attack string `path:"attack" maxLength:"64" doc:"Attack ID."`
}

func (a *API) attackShow(ctx context.Context, in *AttackPath) (*Body[fleet.Attack], error) {
	found, err := a.o.Events.Attack(ctx, in.tenant(), fleet.AttackID(in.Attack))
	return &Body[fleet.Attack]{Body: found}, err
}
