package api

import (
	"context"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func (a *API) registerMasks() {
	server.Handle(a.Server, server.Operation{
		ID: "mask-test", Tag: tagMasking,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/masks/test",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Status:  http.StatusOK,
		Summary: "Preview the masking of a sample request",
	}, a.maskTest)
	server.Handle(a.Server, server.Operation{
		ID: "mask-coverage", Tag: tagMasking,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/masks/coverage",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Routing: server.RouteLocal,
		Summary: "List observed parameters that look like credentials but are not masked",
	}, a.maskCoverage)
	server.Handle(a.Server, server.Operation{
		ID: "endpoint-list", Tag: tagHosts,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/hosts/{host}/endpoints",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Routing: server.RouteLocal,
		Summary: "List a host's observed endpoints, with parameter names and counts but no values",
	}, a.endpointList)
}

// masks compiles the default masks, the tenant's masking rules and the optional extra rule.
func (a *API) masks(tenant fleet.TenantID, extra *fleet.RuleSpec) (*mask.Set, error) {
	var bundle []fleet.BundleRule
	for _, r := range a.view().RulesOf(tenant) {
		if r.Spec.Kind == fleet.RuleSensitiveData {
			bundle = append(bundle, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
		}
	}
	if extra != nil {
		if extra.Kind != fleet.RuleSensitiveData {
			return nil, fleet.Invalid("spec.kind", "a mask is a rule of kind %s, not %q", fleet.RuleSensitiveData,
				string(extra.Kind))
		}
		if err := rules.Validate(*extra); err != nil {
			return nil, err
		}
		bundle = append(bundle, fleet.BundleRule{ID: "tried", Spec: *extra})
	}
	set, err := rules.Compile(bundle)
	if err != nil {
		return nil, err
	}
	return set.Mask(a.o.Now()), nil
}

// MaskTestInput is the request to preview masking.
type MaskTestInput struct {
	TenantPath
	Body apiv1.MaskTest
}

func (a *API) maskTest(_ context.Context, in *MaskTestInput) (*Body[apiv1.MaskTestResult], error) {
	q := in.Body.Request
	if err := q.Validate(); err != nil {
		return nil, err
	}
	set, err := a.masks(in.tenant(), in.Body.Spec)
	if err != nil {
		return nil, err
	}
	_, _ = a.hostOfSample(in.tenant(), &q) // masks can be tested before the host exists
	req := q.Parse(inspectedBodyBytes)
	m := set.Apply(req)
	out := apiv1.MaskTestResult{
		Values: set.Test(req), Method: m.String(q.Method), Path: m.Path(q.URI), MaskedPoints: m.Points(),
	}
	if out.MaskedPoints == nil {
		out.MaskedPoints = []string{}
	}
	return &Body[apiv1.MaskTestResult]{Body: out}, nil
}

func (a *API) maskCoverage(_ context.Context, in *TenantPath) (*Body[apiv1.MaskCoverage], error) {
	set, err := a.masks(in.tenant(), nil)
	if err != nil {
		return nil, err
	}
	out := apiv1.MaskCoverage{Gaps: []mask.Gap{}}
	for _, h := range a.view().HostsOf(in.tenant()) {
		used, since := a.o.Usage.Endpoints(h.Name)
		out.Since = since
		endpoints := make([]mask.Endpoint, len(used))
		for i, e := range used {
			out.Requests += e.Requests
			endpoints[i] = mask.Endpoint{Host: h.Name, Method: e.Method, Path: e.Path}
			for _, p := range e.Parameters {
				endpoints[i].Parameters = append(endpoints[i].Parameters, p.Point)
			}
		}
		out.Endpoints += len(endpoints)
		out.Gaps = append(out.Gaps, set.Coverage(endpoints)...)
	}
	return &Body[apiv1.MaskCoverage]{Body: out}, nil
}

func (a *API) endpointList(_ context.Context, in *HostRead) (*Body[apiv1.EndpointList], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	out := apiv1.EndpointList{Items: []fleet.EndpointUsage{}}
	used, since := a.o.Usage.Endpoints(h.Name)
	out.Items, out.Since = append(out.Items, used...), since
	return &Body[apiv1.EndpointList]{Body: out}, nil
}

func (a *API) registerDataManifest() {
	server.Handle(a.Server, server.Operation{
		ID: "data-manifest", Tag: tagMasking,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/data-manifest",
		Scope: server.TenantOwn, Permission: fleet.PermTenantsRead, Duty: fleet.DutyDataManifest,
		Routing:     server.RouteLocal,
		Summary:     "Get the data manifest",
		Description: "It lists the classes, fields, destinations and volume of the data that leaves the nodes.",
	}, a.dataManifest)
}

func (a *API) dataManifest(ctx context.Context, in *TenantPath) (*Body[apiv1.DataManifest], error) {
	t, err := a.tenant(in.tenant())
	if err != nil {
		return nil, err
	}
	out := apiv1.DataManifest{Tenant: t.ID}
	counts := map[string]apiv1.DataCount{}
	if counts[fleet.DataEvents], err = a.countEvents(ctx, t.ID); err != nil {
		return nil, err
	}
	usage := apiv1.DataCount{Unit: "endpoints"}
	for _, h := range a.view().HostsOf(t.ID) {
		endpoints, _ := a.o.Usage.Endpoints(h.Name)
		usage.Count += uint64(len(endpoints))
	}
	counts[fleet.DataUsage] = usage
	counts[fleet.DataStatus] = apiv1.DataCount{Count: uint64(len(a.view().NodesOf(t.Spec.Group))), Unit: "reporting nodes"}
	for _, c := range fleet.DataClasses {
		out.Classes = append(out.Classes, apiv1.DataClass{DataClass: c, DataCount: counts[c.Name]})
	}
	return &Body[apiv1.DataManifest]{Body: out}, nil
}

// countEvents counts the tenant's hits in the last week.
func (a *API) countEvents(ctx context.Context, t fleet.TenantID) (apiv1.DataCount, error) {
	out := apiv1.DataCount{Unit: "hits of the last 7 days"}
	p, err := a.o.Events.Aggregate(ctx, events.Aggregation{
		Tenant: t, Select: []string{"count"}, Since: a.o.Now().Add(-impactDays * 24 * time.Hour),
	})
	if err != nil {
		return out, err
	}
	for _, row := range p.Rows {
		if n, ok := row["count"].(int64); ok && n > 0 {
			out.Count += uint64(n)
		}
	}
	return out, nil
}
