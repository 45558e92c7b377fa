package api

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerIntegrations() {
	const path = "/v1/tenants/{tenant}/integrations"
	server.Handle(a.Server, server.Operation{
		ID: "integration-list", Tag: tagIntegrations,
		Method: http.MethodGet, Path: path,
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Integrations, state.IntegrationProgress},
		Summary: "List a tenant's integrations and their delivery status",
	}, a.integrationList)
	server.Handle(a.Server, server.Operation{
		ID: "integration-create", Tag: tagIntegrations,
		Method: http.MethodPost, Path: path,
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeIntegrationPut,
		Summary: "Create an integration that forwards attack events to a receiver",
	}, a.integrationCreate)
	server.Handle(a.Server, server.Operation{
		ID: "integration-show", Tag: tagIntegrations,
		Method: http.MethodGet, Path: path + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Integrations, state.IntegrationProgress},
		Summary: "Get an integration",
	}, a.integrationShow)
	server.Handle(a.Server, server.Operation{
		ID: "integration-update", Tag: tagIntegrations,
		Method: http.MethodPatch, Path: path + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeIntegrationPut, Conditional: true,
		Summary:     "Update an integration",
		Description: "A stopped integration resumes.",
	}, a.integrationUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "integration-delete", Tag: tagIntegrations,
		Method: http.MethodDelete, Path: path + "/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeIntegrationDelete, Conditional: true,
		Summary: "Delete an integration",
	}, a.integrationDelete)
	server.Handle(a.Server, server.Operation{
		ID: "integration-rotate", Tag: tagIntegrations,
		Method: http.MethodPost, Path: path + "/{id}/rotate",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeIntegrationPut, Status: http.StatusOK,
		Summary:     "Rotate a webhook signing secret",
		Description: "The previous secret also signs during the overlap.",
	}, a.integrationRotate)
	server.Handle(a.Server, server.Operation{
		ID: "integration-test", Tag: tagIntegrations,
		Method: http.MethodPost, Path: path + "/{id}/test",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyConsole,
		Status:  http.StatusOK,
		Summary: "Send a test event to the receiver and report the result",
	}, a.integrationTest)
	server.Handle(a.Server, server.Operation{
		ID: "integration-deliveries", Tag: tagIntegrations,
		Method: http.MethodGet, Path: path + "/{id}/deliveries",
		Scope: server.TenantOwn, Permission: fleet.PermEventsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Integrations, state.IntegrationProgress},
		Summary: "List an integration's recent deliveries, newest first",
	}, a.integrationDeliveries)
	server.Handle(a.Server, server.Operation{
		ID: "integration-replay", Tag: tagIntegrations,
		Method: http.MethodPost, Path: path + "/{id}/replay",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeIntegrationReplay, Status: http.StatusOK,
		Summary:     "Resend past events",
		Description: "New events take priority.",
	}, a.integrationReplay)
}

func (a *API) integration(t fleet.TenantID, id string) (fleet.IntegrationRecord, error) {
	i, ok := a.view().Integration(t, fleet.IntegrationID(id))
	if !ok {
		return i, fleet.NewError(fleet.ErrNotFound, "integration", "integration %s does not exist", id)
	}
	return i, nil
}

func (a *API) integrationView(i fleet.Integration) apiv1.IntegrationView {
	p, _ := a.view().IntegrationProgress(i.Tenant, i.ID)
	out := apiv1.IntegrationView{
		Integration: i, Status: p.Health.Status(i), Sent: p.Sent, Health: p.Health.ForRevision(i.Revision),
		ReplayProgress: p.Replay,
	}
	if n := len(p.Deliveries); n > 0 {
		out.Last = &p.Deliveries[n-1]
	}
	switch h := out.Health; {
	case out.Status == "stopped":
		out.Notice = fmt.Sprintf("delivery stopped at %s: %s; fix the problem, then run 'fleetctl integration enable %s'",
			h.Stopped.At.Format(time.RFC3339), h.Stopped.Reason, i.ID)
	case out.Status == "failing" && out.Last != nil:
		out.Notice = fmt.Sprintf("%d attempts failed since %s: %s; the next attempt is at %s", h.Failures,
			h.Since.Format(time.RFC3339), out.Last.Reason, h.RetryAt.Format(time.RFC3339))
	}
	return out
}

func (a *API) integrationList(_ context.Context, in *TenantRead) (*Body[apiv1.Page[apiv1.IntegrationView]], error) {
	out := apiv1.Page[apiv1.IntegrationView]{Items: []apiv1.IntegrationView{}}
	for _, i := range a.view().IntegrationsOf(in.tenant()) {
		out.Items = append(out.Items, a.integrationView(i.Integration))
	}
	return &Body[apiv1.Page[apiv1.IntegrationView]]{Body: out}, nil
}

func (a *API) integrationShow(_ context.Context, in *TenantObjectRead) (*Body[apiv1.IntegrationView], error) {
	i, err := a.integration(in.tenant(), in.ID)
	if err != nil {
		return nil, err
	}
	return &Body[apiv1.IntegrationView]{Body: a.integrationView(i.Integration)}, nil
}

func (a *API) integrationDeliveries(_ context.Context, in *TenantObjectRead) (*Body[apiv1.Page[fleet.Delivery]], error) {
	if _, err := a.integration(in.tenant(), in.ID); err != nil {
		return nil, err
	}
	p, _ := a.view().IntegrationProgress(in.tenant(), fleet.IntegrationID(in.ID))
	out := apiv1.Page[fleet.Delivery]{Items: append([]fleet.Delivery{}, p.Deliveries...)}
	slices.Reverse(out.Items)
	return &Body[apiv1.Page[fleet.Delivery]]{Body: out}, nil
}

// IntegrationCreateInput is the request to create an integration.
type IntegrationCreateInput struct {
	TenantPath
	Body apiv1.IntegrationCreate
}

func (a *API) integrationCreate(ctx context.Context, in *IntegrationCreateInput) (*Body[apiv1.IntegrationCreated], error) {
	i := fleet.IntegrationRecord{Integration: fleet.Integration{ID: in.Body.ID, Tenant: in.tenant()}}
	if in.Body.Spec != nil {
		i.Spec = *in.Body.Spec
	}
	secret := fleet.IntegrationSecret{URL: in.Body.URL, Headers: in.Body.Headers}
	target, err := fleet.ParseIntegrationTarget(secret.URL)
	if err != nil {
		return nil, err
	}
	if i.Kind = target.Kind; i.Spec.Format == "" {
		i.Spec.Format = i.Kind.DefaultFormat()
	}
	secretText := ""
	if i.Kind == fleet.IntegrationWebhook {
		k := delivery.NewSigningKey()
		secret.Keys, secretText = []fleet.SigningKey{k}, delivery.SecretText(k)
	}
	stored, err := a.putIntegration(ctx, i, command.Put{Create: true}, secret)
	return &Body[apiv1.IntegrationCreated]{Body: apiv1.IntegrationCreated{Integration: stored, Secret: secretText}}, err
}

// putIntegration validates an integration, encrypts its secret and commits it.
func (a *API) putIntegration(
	ctx context.Context, i fleet.IntegrationRecord, put command.Put, secret fleet.IntegrationSecret,
) (fleet.Integration, error) {
	if err := a.requireEventsRead(ctx); err != nil {
		return fleet.Integration{}, err
	}
	target, err := fleet.ParseIntegrationTarget(secret.URL)
	if err != nil {
		return fleet.Integration{}, err
	}
	if target.Kind != i.Kind {
		return fleet.Integration{}, fleet.Invalid("url",
			"the URL is for a %s receiver, but integration %s is of type %s: create a new integration",
			target.Kind, i.ID, i.Kind)
	}
	i.Target = target.Display
	if err := i.Validate(); err != nil {
		return fleet.Integration{}, err
	}
	if err := a.checkReceiver(ctx, i.Integration, secret); err != nil {
		return fleet.Integration{}, err
	}
	if err := a.o.Keys.Check(); err != nil {
		return fleet.Integration{}, err
	}
	i.Generation++
	if i.Secret, err = delivery.Encrypt(a.o.Keys.Sealer, i.Integration, secret); err != nil {
		return fleet.Integration{}, err
	}
	return propose[fleet.Integration](ctx, a, command.IntegrationPut{Put: put, Integration: i})
}

// requireEventsRead prevents a caller without access to events from exporting them through an integration.
func (a *API) requireEventsRead(ctx context.Context) error {
	return a.Require(server.CallerOf(ctx).Token, fleet.PermEventsRead)
}

// checkReceiver rejects an invalid or forbidden receiver.
func (a *API) checkReceiver(ctx context.Context, i fleet.Integration, secret fleet.IntegrationSecret) error {
	if err := fleet.ValidateHeaders(secret.Headers); err != nil {
		return err
	}
	if len(secret.Headers) > 0 && i.Kind != fleet.IntegrationWebhook && i.Kind != fleet.IntegrationOTLP {
		return fleet.Invalid("headers", "headers are supported only for webhooks and OTLP collectors")
	}
	r := delivery.NewReceiver(a.view(), i, secret)
	if err := delivery.CheckService(r); err != nil {
		return err
	}
	return delivery.Check(ctx, r, net.DefaultResolver.LookupNetIP)
}

// IntegrationUpdateInput is the request to update an integration.
type IntegrationUpdateInput struct {
	TenantObject
	Body apiv1.IntegrationUpdate
}

func (a *API) integrationUpdate(ctx context.Context, in *IntegrationUpdateInput) (*Body[fleet.Integration], error) {
	i, err := server.RetryOnConflict(ctx, func() (fleet.Integration, error) {
		i, secret, err := a.decryptIntegration(in.tenant(), in.ID)
		if err != nil {
			return i.Integration, err
		}
		set(&secret.URL, in.Body.URL)
		if target, err := fleet.ParseIntegrationTarget(secret.URL); err == nil && target.Display != i.Target &&
			len(secret.Headers) > 0 && in.Body.Headers == nil {
			// Changing the URL must not leak the stored headers to a different server.
			return i.Integration, fleet.Invalid("headers",
				"the headers of integration %s are for %s: set headers for the new server, or clear them", i.ID, i.Target)
		}
		set(&secret.Headers, in.Body.Headers)
		set(&i.Spec, in.Body.Spec)
		return a.putIntegration(ctx, i, server.PreconditionFor(ctx, i.Meta), secret)
	})
	return &Body[fleet.Integration]{Body: i}, err
}

func (a *API) decryptIntegration(t fleet.TenantID, id string) (fleet.IntegrationRecord, fleet.IntegrationSecret, error) {
	i, err := a.integration(t, id)
	if err != nil {
		return i, fleet.IntegrationSecret{}, err
	}
	if err := a.o.Keys.Check(); err != nil {
		return i, fleet.IntegrationSecret{}, err
	}
	r, err := delivery.Decrypt(a.view(), a.o.Keys.Sealer, i)
	return i, r.Secret, err
}

// IntegrationRotateInput is the request to rotate a signing secret.
type IntegrationRotateInput struct {
	TenantObject
	Body apiv1.IntegrationRotate
}

// maxSecretOverlap limits how long a replaced signing secret stays valid.
const maxSecretOverlap = 720 * time.Hour

func (a *API) integrationRotate(ctx context.Context, in *IntegrationRotateInput) (*Body[apiv1.IntegrationCreated], error) {
	overlap, err := time.ParseDuration(orDefault(in.Body.Overlap, "24h"))
	if err != nil || overlap < 0 || overlap > maxSecretOverlap {
		return nil, fleet.Invalid("overlap", "%.40q is not a duration of at most %s, such as 24h", in.Body.Overlap,
			maxSecretOverlap)
	}
	k := delivery.NewSigningKey()
	stored, err := server.RetryOnConflict(ctx, func() (fleet.Integration, error) {
		i, secret, err := a.decryptIntegration(in.tenant(), in.ID)
		if err != nil {
			return i.Integration, err
		}
		if i.Kind != fleet.IntegrationWebhook {
			return i.Integration, fleet.Invalid("id", "integration %s is not a webhook, so it has no signing secret", i.ID)
		}
		now := a.o.Now().UTC()
		secret.Keys = secret.ActiveKeys(now)[:1] // at most two secrets sign at a time
		secret.Keys[0].Until = now.Add(overlap)
		secret.Keys = append([]fleet.SigningKey{k}, secret.Keys...)
		return a.putIntegration(ctx, i, server.PreconditionFor(ctx, i.Meta), secret)
	})
	return &Body[apiv1.IntegrationCreated]{
		Body: apiv1.IntegrationCreated{Integration: stored, Secret: delivery.SecretText(k)},
	}, err
}

func (a *API) integrationDelete(ctx context.Context, in *TenantObject) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.IntegrationDelete{
		Tenant: in.tenant(), ID: fleet.IntegrationID(in.ID), IfRevision: server.Precondition(ctx).IfRevision,
	})
	return &Body[Empty]{}, err
}

func (a *API) integrationTest(ctx context.Context, in *TenantObject) (*Body[apiv1.IntegrationTestResult], error) {
	if err := a.requireEventsRead(ctx); err != nil {
		return nil, err
	}
	i, secret, err := a.decryptIntegration(in.tenant(), in.ID)
	if err != nil {
		return nil, err
	}
	start := a.o.Now()
	out := delivery.Send(ctx, delivery.NewReceiver(a.view(), i.Integration, secret),
		delivery.Batch{
			ID: "msg_test_" + newID("t"), Events: []fleet.Event{delivery.Sample(i.Tenant, start)}, Test: true,
		}, start)
	return &Body[apiv1.IntegrationTestResult]{
		Body: apiv1.IntegrationTestResult{
			OK: out.OK, Status: out.Status, Reason: out.Reason, DurationMS: a.o.Now().Sub(start).Milliseconds(),
		},
	}, nil
}

// IntegrationReplayInput is the request to replay past events.
type IntegrationReplayInput struct {
	TenantObject
	Body apiv1.ReplayRequest
}

func (a *API) integrationReplay(ctx context.Context, in *IntegrationReplayInput) (*Body[fleet.Integration], error) {
	if err := a.requireEventsRead(ctx); err != nil {
		return nil, err
	}
	i, err := a.integration(in.tenant(), in.ID)
	if err != nil {
		return nil, err
	}
	r := fleet.IntegrationReplay{ID: newID("replay"), Since: in.Body.Since.UTC(), Until: in.Body.Until.UTC()}
	if in.Body.Until.IsZero() {
		r.Until = a.o.Now().UTC()
	}
	if in.Body.Delivery != "" {
		p, _ := a.view().IntegrationProgress(i.Tenant, i.ID)
		at := slices.IndexFunc(p.Deliveries, func(d fleet.Delivery) bool { return d.ID == in.Body.Delivery })
		if at < 0 {
			return nil, fleet.NewError(fleet.ErrNotFound, "delivery",
				"integration %s has no record of that delivery: see 'fleetctl integration deliveries %s', or give a "+
					"time with --since", i.ID, i.ID)
		}
		r.Since, r.Until = p.Deliveries[at].First, p.Deliveries[at].Last.Add(time.Nanosecond)
	} else if in.Body.Since.IsZero() {
		return nil, fleet.Invalid("since", "specify a start time or a delivery to replay")
	}
	stored, err := propose[fleet.Integration](ctx, a, command.IntegrationReplay{Tenant: i.Tenant, ID: i.ID, Replay: r})
	return &Body[fleet.Integration]{Body: stored}, err
}
