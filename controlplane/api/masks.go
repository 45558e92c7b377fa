package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func (a *API) registerMasks() {
	handle(a, op("mask-test", http.MethodPost, "/v1/tenants/{tenant}/masks/test", "A request before and after masking", tenantOwn, fleet.PermRulesRead, fleet.DutyRules).answering(http.StatusOK), a.maskTest)
	handle(a, op("mask-coverage", http.MethodGet, "/v1/tenants/{tenant}/masks/coverage", "Parameters that look like credentials and that no mask hides, by what nodes counted; from this member", tenantOwn, fleet.PermRulesRead, fleet.DutyRules).locally(), a.maskCoverage)
	handle(a, op("endpoint-list", http.MethodGet, "/v1/tenants/{tenant}/hosts/{host}/endpoints", "What nodes counted of a host's endpoints: names and numbers, never values; from this member", tenantOwn, fleet.PermRulesRead, fleet.DutyRules).locally(), a.endpointList)
}

// masks are what nodes hide for a tenant: the default pack and its own rules, with one more if it is given.
func (a *API) masks(tenant fleet.TenantID, more *fleet.RuleSpec) (*mask.Set, error) {
	var bundle []fleet.BundleRule
	for _, r := range a.view().RulesOf(tenant) {
		if r.Spec.Kind == fleet.RuleSensitiveData {
			bundle = append(bundle, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
		}
	}
	if more != nil {
		if more.Kind != fleet.RuleSensitiveData {
			return nil, fleet.Invalid("spec.kind", "a mask is a rule of kind %s, not %q", fleet.RuleSensitiveData, string(more.Kind))
		}
		if err := rules.Validate(*more); err != nil {
			return nil, err
		}
		bundle = append(bundle, fleet.BundleRule{ID: "tried", Spec: *more})
	}
	set, err := rules.Compile(bundle)
	if err != nil {
		return nil, err
	}
	return set.Mask(a.o.Now()), nil
}

// MaskTestInput asks what is masked.
type MaskTestInput struct {
	TenantPath
	Body client.MaskTest
}

func (a *API) maskTest(_ context.Context, in *MaskTestInput) (*Body[client.MaskTestResult], error) {
	q := in.Body.Request
	if err := q.Validate(); err != nil {
		return nil, err
	}
	set, err := a.masks(in.tenant(), in.Body.Spec)
	if err != nil {
		return nil, err
	}
	_, _ = a.hostOfSample(in.tenant(), &q) // masks may be tried before there is a host
	req := q.Parse(inspected)
	m := set.Apply(req)
	out := client.MaskTestResult{Values: set.Test(req), Method: m.String(q.Method), Path: m.Path(q.URI), MaskedPoints: m.Points()}
	if out.MaskedPoints == nil {
		out.MaskedPoints = []string{}
	}
	return &Body[client.MaskTestResult]{Body: out}, nil
}

func (a *API) maskCoverage(_ context.Context, in *TenantPath) (*Body[client.MaskCoverage], error) {
	set, err := a.masks(in.tenant(), nil)
	if err != nil {
		return nil, err
	}
	out := client.MaskCoverage{Gaps: []mask.Gap{}}
	for _, h := range a.view().HostsOf(in.tenant()) {
		used, since := a.o.Usage.Of(h.Name)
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
	return &Body[client.MaskCoverage]{Body: out}, nil
}

func (a *API) endpointList(_ context.Context, in *HostRead) (*Body[client.EndpointList], error) {
	h, err := a.host(in.HostPath)
	if err != nil {
		return nil, err
	}
	out := client.EndpointList{Items: []fleet.EndpointUsage{}}
	used, since := a.o.Usage.Of(h.Name)
	out.Items, out.Since = append(out.Items, used...), since
	return &Body[client.EndpointList]{Body: out}, nil
}
