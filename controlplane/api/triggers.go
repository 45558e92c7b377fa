package api

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

func (a *API) registerTriggers() {
	const path = "/v1/tenants/{tenant}/triggers"
	handle(a, op("trigger-list", http.MethodGet, path, "List a tenant's triggers", tenantOwn, fleet.PermRulesRead, fleet.DutyRules), a.triggerList)
	handle(a, op("trigger-create", http.MethodPost, path, "Create a trigger", tenantOwn, fleet.PermRulesWrite, fleet.DutyRules).changes(command.TypeTriggerPut), a.triggerCreate)
	handle(a, op("trigger-test", http.MethodPost, path+"/test", "List the addresses that a trigger would currently act on", tenantOwn, fleet.PermEventsRead, fleet.DutyRules).withStatus(http.StatusOK).locally(), a.triggerTest)
	handle(a, op("trigger-show", http.MethodGet, path+"/{id}", "Get a trigger", tenantOwn, fleet.PermRulesRead, fleet.DutyRules), a.triggerShow)
	handle(a, op("trigger-delete", http.MethodDelete, path+"/{id}", "Delete a trigger", tenantOwn, fleet.PermRulesWrite, fleet.DutyRules).changes(command.TypeTriggerDelete).withRevision(), a.triggerDelete)
}

// TriggerListInput is the request to list triggers.
type TriggerListInput struct {
	TenantPath
	ReadQuery
}

func (a *API) triggerList(_ context.Context, in *TriggerListInput) (*Body[client.Page[fleet.Trigger]], error) {
	return page(a.view().TriggersOf(in.tenant()), fleet.MaxTriggers, func(t fleet.Trigger) string { return string(t.ID) }), nil
}

// TriggerCreateInput is the request to create a trigger.
type TriggerCreateInput struct {
	TenantPath
	Body client.TriggerCreate
}

func (a *API) triggerCreate(ctx context.Context, in *TriggerCreateInput) (*Body[fleet.Trigger], error) {
	t, err := propose[fleet.Trigger](ctx, a, command.TriggerPut{Put: command.Put{Create: true}, ID: orDefault(in.Body.ID, fleet.TriggerID(newID("trigger"))), Tenant: in.tenant(), Spec: in.Body.Spec})
	return &Body[fleet.Trigger]{Body: t}, err
}

func (a *API) triggerShow(_ context.Context, in *TenantObjectRead) (*Body[fleet.Trigger], error) {
	t, ok := a.view().Trigger(fleet.TriggerID(in.ID))
	if !ok || t.Tenant != in.tenant() {
		return nil, fleet.NewError(fleet.ErrNotFound, "trigger", "trigger %s does not exist", in.ID)
	}
	return &Body[fleet.Trigger]{Body: t}, nil
}

func (a *API) triggerDelete(ctx context.Context, in *TenantObject) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.TriggerDelete{ID: fleet.TriggerID(in.ID), Tenant: in.tenant(), IfRevision: precondition(ctx).IfRevision})
	return &Body[Empty]{}, err
}

// TriggerTestInput is the request to test a trigger.
type TriggerTestInput struct {
	TenantPath
	Body client.TriggerTest
}

func (a *API) triggerTest(ctx context.Context, in *TriggerTestInput) (*Body[client.Page[client.TriggerHit]], error) {
	if err := in.Body.Spec.Validate(); err != nil {
		return nil, err
	}
	suspects, err := a.o.Events.Suspects(ctx, in.tenant(), in.Body.Spec, a.o.Now())
	if err != nil {
		return nil, err
	}
	out := client.Page[client.TriggerHit]{Items: []client.TriggerHit{}}
	for _, s := range suspects {
		on, err := LookupAddress(a.view(), in.tenant(), netip.MustParseAddr(s.Address), iplist.Place{}, a.o.Now())
		if err != nil {
			return nil, err
		}
		out.Items = append(out.Items, client.TriggerHit{Address: s.Address, Count: s.Count, Allowlisted: on.List == fleet.ListAllow})
	}
	return &Body[client.Page[client.TriggerHit]]{Body: out}, nil
}
