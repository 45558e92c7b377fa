package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerIncidents() {
	server.Handle(a.Server, server.Operation{
		ID: "incident-list", Tag: tagIncidents,
		Method: http.MethodGet, Path: "/v1/incidents",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:       []state.Table{state.Incidents},
		Summary:     "List incidents, unresolved first",
		Description: "A tenant token sees only incidents that affect its tenant.",
	}, a.incidentList)
	server.Handle(a.Server, server.Operation{
		ID: "incident-show", Tag: tagIncidents,
		Method: http.MethodGet, Path: "/v1/incidents/{id}",
		Scope: server.AnyToken, Permission: fleet.PermNodesRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Incidents},
		Summary: "Get an incident and its history",
	}, a.incidentShow)
	server.Handle(a.Server, server.Operation{
		ID: "incident-open", Tag: tagIncidents,
		Method: http.MethodPost, Path: "/v1/incidents",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyIncidents,
		Audit:   command.TypeIncidentOpen,
		Summary: "Open an incident",
	}, a.incidentOpen)
	server.Handle(a.Server, server.Operation{
		ID: "incident-advance", Tag: tagIncidents,
		Method: http.MethodPost, Path: "/v1/incidents/{id}/state",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyIncidents,
		Audit: command.TypeIncidentAdvance, Status: http.StatusOK,
		Summary: "Acknowledge, mitigate or resolve an incident",
	}, a.incidentAdvance)
}

// visibleIncident returns the caller's view of an incident, or false if the caller may not see it.
func visibleIncident(ctx context.Context, i fleet.Incident) (fleet.Incident, bool) {
	if t := server.CallerOf(ctx).Token; t.Party() == fleet.Client {
		return i.ForTenant(t.Tenant)
	}
	return i, true
}

func (a *API) incidentList(ctx context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Incident]], error) {
	list := []fleet.Incident{}
	for _, i := range a.view().Incidents() {
		if i, ok := visibleIncident(ctx, i); ok {
			list = append(list, i.Summary())
		}
	}
	slices.SortStableFunc(list, func(x, y fleet.Incident) int {
		if x.IsResolved() != y.IsResolved() {
			if y.IsResolved() {
				return -1
			}
			return 1
		}
		return y.CreatedAt.Compare(x.CreatedAt)
	})
	return &Body[apiv1.Page[fleet.Incident]]{Body: apiv1.Page[fleet.Incident]{Items: list}}, nil
}

func (a *API) incidentShow(ctx context.Context, in *IDRead) (*Body[fleet.Incident], error) {
	i, ok := a.view().Incident(in.ID)
	if ok {
		i, ok = visibleIncident(ctx, i)
	}
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "incident",
			"incident %.64s does not exist: see 'fleetctl incident list'", in.ID)
	}
	return &Body[fleet.Incident]{Body: i}, nil
}

func (a *API) incidentOpen(ctx context.Context, in *Input[fleet.IncidentSpec]) (*Body[fleet.Incident], error) {
	i, err := propose[fleet.Incident](ctx, a, command.IncidentOpen{ID: newID("in"), Spec: in.Body})
	return &Body[fleet.Incident]{Body: i}, err
}

// IncidentAdvanceInput is the request to change an incident's state.
type IncidentAdvanceInput struct {
	IDPath
	Body apiv1.IncidentAdvance
}

func (a *API) incidentAdvance(ctx context.Context, in *IncidentAdvanceInput) (*Body[fleet.Incident], error) {
	i, err := propose[fleet.Incident](ctx, a, command.IncidentAdvance{ID: in.ID, To: in.Body.State, Tenants: in.Body.Tenants})
	return &Body[fleet.Incident]{Body: i}, err
}
