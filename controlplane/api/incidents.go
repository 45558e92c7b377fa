package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerIncidents() {
	handle(a, op("incident-list", http.MethodGet, "/v1/incidents", "List incidents, unresolved first. A tenant token sees only incidents that affect its tenant", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.incidentList)
	handle(a, op("incident-show", http.MethodGet, "/v1/incidents/{id}", "Get an incident and its history", anyToken, fleet.PermNodesRead, fleet.DutyConsole), a.incidentShow)
	handle(a, op("incident-open", http.MethodPost, "/v1/incidents", "Open an incident", operators, fleet.PermNodesWrite, fleet.DutyIncidents).changes(command.TypeIncidentOpen), a.incidentOpen)
	handle(a, op("incident-advance", http.MethodPost, "/v1/incidents/{id}/state", "Acknowledge, mitigate or resolve an incident", operators, fleet.PermNodesWrite, fleet.DutyIncidents).changes(command.TypeIncidentAdvance).withStatus(http.StatusOK), a.incidentAdvance)
}

// visibleIncident returns the caller's view of an incident, or false if the caller may not see it.
func visibleIncident(ctx context.Context, i fleet.Incident) (fleet.Incident, bool) {
	if t := callerOf(ctx).token; t.Party() == fleet.Client {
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
		return nil, fleet.NewError(fleet.ErrNotFound, "incident", "incident %.64s does not exist: see 'fleetctl incident list'", in.ID)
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
