package api

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

func (a *API) registerRuleTools() {
	server.Handle(a.Server, server.Operation{
		ID: "rule-update", Tag: tagRules,
		Method: http.MethodPut, Path: "/v1/tenants/{tenant}/rules/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeRulePut, Conditional: true,
		Summary: "Replace a rule, or create it with If-None-Match: *",
	}, a.ruleUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "rule-explain", Tag: tagRules,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/rules/explain",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Status:      http.StatusOK,
		Summary:     "Explain how a sample request is inspected",
		Description: "The response shows the mode, conditions, points, rules, masks and outcome.",
	}, a.ruleExplain)
	server.Handle(a.Server, server.Operation{
		ID: "rule-impact", Tag: tagRules,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/rules/impact",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Status: http.StatusOK, Routing: server.RouteLocal,
		Summary: "Estimate the share of last week's events that a false-positive fix would suppress",
	}, a.ruleImpact)
	server.Handle(a.Server, server.Operation{
		ID: "rule-suggest", Tag: tagRules,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/rules/suggestions",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Routing:     server.RouteLocal,
		Summary:     "Suggest rules, with evidence, from last week's events and endpoint usage",
		Description: "Nothing is applied.",
	}, a.ruleSuggest)
	server.Handle(a.Server, server.Operation{
		ID: "rule-import", Tag: tagRules,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/rules/import",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeRulesImport, Status: http.StatusOK,
		Summary: "Import rules atomically",
	}, a.ruleImport)
}

// RuleUpdateInput is the request to replace a rule.
type RuleUpdateInput struct {
	TenantObject
	Body apiv1.RuleUpdate
}

func (a *API) ruleUpdate(ctx context.Context, in *RuleUpdateInput) (*Body[fleet.Rule], error) {
	id := fleet.RuleID(in.ID)
	if err := a.validateRule(in.tenant(), id, in.Body.Spec); err != nil {
		return nil, err
	}
	r, err := propose[fleet.Rule](ctx, a, command.RulePut{
		Put: server.Precondition(ctx), ID: id, Tenant: in.tenant(), Spec: in.Body.Spec,
	})
	return &Body[fleet.Rule]{Body: r}, err
}

// inspectedBodyBytes is the size of the body prefix that is parsed for inspection.
const inspectedBodyBytes = 128 << 10

// RuleExplainInput is the request to explain an inspection.
type RuleExplainInput struct {
	TenantPath
	Body apiv1.RuleExplain
}

func (a *API) ruleExplain(ctx context.Context, in *RuleExplainInput) (*Body[apiv1.RuleExplanation], error) {
	q := in.Body.Request
	if err := q.Validate(); err != nil {
		return nil, err
	}
	source, from := in.Body.Source, netip.Addr{}
	if in.Body.Client != "" {
		var err error
		if from, err = netip.ParseAddr(in.Body.Client); err != nil {
			return nil, fleet.Invalid("client", "%q is not an address such as 203.0.113.7", in.Body.Client)
		}
		on, err := LookupAddress(a.view(), in.tenant(), from, in.Body.Location, a.o.Now())
		if err != nil {
			return nil, err
		}
		source = orDefault(source, on.List)
	}
	h, err := a.hostOfSample(in.tenant(), &q)
	if err != nil {
		return nil, err
	}
	req := q.ParseFrom(from, inspectedBodyBytes)
	var bundle []fleet.BundleRule
	for _, r := range a.view().RulesOf(in.tenant()) {
		bundle = append(bundle, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
	}
	switches := a.switches(in.tenant())
	set, err := rules.Compile(bundle)
	if err == nil {
		set, err = set.WithKillSwitches(switches)
	}
	if err != nil {
		return nil, err
	}
	if in.Body.Source == "" && set.ListsOff() {
		source = ""
	}
	out := apiv1.RuleExplanation{Host: h.Name, Explanation: set.Explain(rules.ExplainInput{
		Host: h.Spec.Mode, Source: source, Limited: in.Body.Limited, Policy: h.Spec.FailPolicy, Request: req, Now: a.o.Now(),
	})}
	out.Masks = markMasked(&out.Explanation, set.Mask(a.o.Now()), req)
	if !rules.Inspects(out.Mode.Mode, source) || in.Body.Limited && len(out.Limits) > 0 {
		out.Note = "the managed rules do not inspect this request"
		return &Body[apiv1.RuleExplanation]{Body: out}, nil
	}
	err = a.addManagedVerdict(ctx, &out, sample.Case{
		Request: q, Client: in.Body.Client, Host: h.Name, Mode: h.Spec.Mode, Source: source, Policy: h.Spec.FailPolicy,
		Sensitivity: h.Spec.Sensitivity,
		Rules:       bundle, Switches: switches,
	})
	if err != nil {
		out.Note = "this explanation excludes the managed rules: " + fleet.AsError(err).Message
	}
	return &Body[apiv1.RuleExplanation]{Body: out}, nil
}

// addManagedVerdict adds the result of the managed rules, which only the node binary can evaluate.
func (a *API) addManagedVerdict(ctx context.Context, out *apiv1.RuleExplanation, c sample.Case) error {
	if a.o.Inspect == nil {
		return fleet.NewError(fleet.ErrUnavailable, "edgenode", "this member has no edgenode binary to evaluate them")
	}
	if h, ok := a.view().Host(c.Host); ok {
		t, _ := a.view().Tenant(h.Tenant)
		if g, _ := a.view().Group(t.Spec.Group); g.Ruleset != nil && g.Ruleset.Release != "" {
			p, _ := a.view().NodeReleases()
			r, _ := p.RulesRelease(g.Ruleset.Release)
			var err error
			if c.Content, err = a.o.Files.Rules(r.Digest); err != nil {
				return err
			}
			c.Release = r.Version
		}
	}
	j, err := a.o.Inspect(ctx, c)
	if err != nil {
		return err
	}
	out.Managed, out.Found = &j.Managed, j.Findings
	j.MergeInto(&out.Explanation)
	return nil
}

// hostOfSample returns the tenant's host for q and copies the host's instance and path settings into q.
func (a *API) hostOfSample(tenant fleet.TenantID, q *sample.Request) (fleet.Host, error) {
	name, _, err := q.Parse(0).Attribute("host")
	if err != nil {
		return fleet.Host{}, err
	}
	h, err := a.servingHost(tenant, fleet.HostName(name))
	q.Instance = orDefault(q.Instance, h.Spec.Instance)
	q.PreservePath = q.PreservePath || h.Spec.Forwarding.PreservePath
	return h, err
}

// servingHost returns the tenant's host that serves name, either exactly or by wildcard.
func (a *API) servingHost(tenant fleet.TenantID, name fleet.HostName) (fleet.Host, error) {
	names := []fleet.HostName{name}
	if _, parent, ok := strings.Cut(string(name), "."); ok {
		names = append(names, fleet.HostName("*."+parent))
	}
	for _, n := range names {
		if h, ok := a.view().Host(n); ok && h.Tenant == tenant {
			return h, nil
		}
	}
	return fleet.Host{}, fleet.NewError(fleet.ErrNotFound, "host",
		"%s is not a host of tenant %s: explain a request to one of its hosts", name, tenant)
}

// markMasked flags the masked points in e and returns them. Their values stay visible, because the caller supplied
// them.
func markMasked(e *rules.Explanation, masks *mask.Set, req *request.Request) []string {
	m := masks.Apply(req)
	for i, v := range req.All() {
		if i < len(e.Points) {
			e.Points[i].Masked = m.Hides(v.Point)
		}
	}
	points := m.Points()
	if points == nil {
		points = []string{}
	}
	return points
}

// RuleImportInput is the request to import rules.
type RuleImportInput struct {
	TenantPath
	Body apiv1.RuleImport
}

func (a *API) ruleImport(ctx context.Context, in *RuleImportInput) (*Body[apiv1.RuleImportResult], error) {
	base := command.RulesBase{}
	cmd := command.RulesImport{Tenant: in.tenant(), Base: &base}
	out := apiv1.RuleImportResult{
		DryRun: in.Body.DryRun, Added: []fleet.RuleID{}, Changed: []fleet.RuleID{}, Deleted: []fleet.RuleID{},
	}
	current := map[fleet.RuleID]fleet.Rule{}
	for _, r := range a.view().RulesOf(cmd.Tenant) {
		current[r.ID] = r
		base = command.RulesBase{Count: base.Count + 1, Revision: max(base.Revision, r.Revision)}
	}
	var bundle []fleet.BundleRule
	wanted := map[fleet.RuleID]bool{}
	for _, e := range in.Body.Rules {
		if e.ID == "" {
			e.ID = fleet.RuleID(newID("rule"))
		}
		bundle = append(bundle, fleet.BundleRule{ID: e.ID, Spec: e.RuleSpec})
		wanted[e.ID] = true
		old, known := current[e.ID]
		switch {
		case known && sameSpec(old.Spec, e.RuleSpec):
			continue
		}
		if err := rules.Validate(e.RuleSpec); err != nil {
			return nil, fmt.Errorf("rule %q: %w", e.ID, err)
		}
		switch {
		case known:
			out.Changed = append(out.Changed, e.ID)
		default:
			out.Added = append(out.Added, e.ID)
		}
		cmd.Put = append(cmd.Put, command.RuleEntry{ID: e.ID, Spec: e.RuleSpec})
	}
	for _, r := range a.view().RulesOf(cmd.Tenant) {
		switch {
		case wanted[r.ID]:
		case in.Body.Prune:
			out.Deleted = append(out.Deleted, r.ID)
		default:
			bundle = append(bundle, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
		}
	}
	out.Unchanged = len(current) - len(out.Changed) - len(out.Deleted)
	cmd.Delete = out.Deleted
	if _, err := rules.Admit(bundle); err != nil {
		return nil, err
	}
	if in.Body.DryRun || len(cmd.Put)+len(cmd.Delete) == 0 {
		return &Body[apiv1.RuleImportResult]{Body: out}, nil
	}
	done, err := propose[command.RulesImported](ctx, a, cmd)
	return &Body[apiv1.RuleImportResult]{
		Body: apiv1.RuleImportResult{
			Added: done.Added, Changed: done.Changed, Deleted: done.Deleted, Unchanged: done.Unchanged,
		},
	}, err
}

// sameSpec reports whether two specs are equal, treating empty and nil lists alike.
func sameSpec(a, b fleet.RuleSpec) bool {
	if !a.ExpiresAt.Equal(b.ExpiresAt) {
		return false
	}
	a.ExpiresAt, b.ExpiresAt = time.Time{}, time.Time{}
	for _, s := range []*fleet.RuleSpec{&a, &b} {
		s.Conditions, s.Point = slices.Clip(s.Conditions), slices.Clip(s.Point)
		if len(s.Conditions) == 0 {
			s.Conditions = nil
		}
		if len(s.Point) == 0 {
			s.Point = nil
		}
		if len(s.AttackTypes) == 0 {
			s.AttackTypes = nil
		}
		if len(s.Rules) == 0 {
			s.Rules = nil
		}
	}
	return reflect.DeepEqual(a, b)
}

// Limits of an impact estimate.
const (
	impactDays   = 7
	impactEvents = 5_000
	maxExamples  = 5
)

// RuleImpactInput is the request to estimate a rule's impact.
type RuleImpactInput struct {
	TenantPath
	Body apiv1.RuleImpact
}

func (a *API) ruleImpact(ctx context.Context, in *RuleImpactInput) (*Body[apiv1.RuleImpactResult], error) {
	touches, err := rules.Suppresses(in.Body.Spec)
	if err != nil {
		return nil, err
	}
	out := apiv1.RuleImpactResult{Days: impactDays}
	out.Partial, err = a.visitRecentEvents(ctx, in.tenant(), func(e fleet.Event) {
		hits := int(e.Hits())
		out.Events += hits
		if !touches(e) {
			return
		}
		if out.MatchedHits += hits; len(out.Examples) < maxExamples {
			out.Examples = append(out.Examples, e.ID)
		}
	})
	if err != nil {
		return nil, err
	}
	if out.Events > 0 {
		out.Share = float64(out.MatchedHits) / float64(out.Events)
	}
	return &Body[apiv1.RuleImpactResult]{Body: out}, nil
}

func (a *API) ruleSuggest(ctx context.Context, in *TenantPath) (*Body[apiv1.RuleSuggestions], error) {
	t, err := a.tenant(in.tenant())
	if err != nil {
		return nil, err
	}
	out := apiv1.RuleSuggestions{Items: []advice.Suggestion{}, Days: impactDays}
	facts := advice.Facts{Endpoints: map[fleet.HostName][]fleet.EndpointUsage{}, Now: a.o.Now()}
	if facts.Masks, err = a.masks(t.ID, nil); err != nil {
		return nil, err
	}
	for _, r := range a.view().RulesOf(t.ID) {
		facts.Rules = append(facts.Rules, r.ID)
	}
	for _, h := range a.view().HostsOf(t.ID) {
		facts.Endpoints[h.Name], out.Since = a.o.Usage.Endpoints(h.Name)
	}
	out.Partial, err = a.visitRecentEvents(ctx, t.ID, func(e fleet.Event) {
		facts.Events = append(facts.Events, e)
		if _, known := facts.Endpoints[e.Host]; !known { // the name may be served by a wildcard host
			facts.Endpoints[e.Host] = nil
			if h, err := a.servingHost(t.ID, e.Host); err == nil {
				facts.Endpoints[e.Host] = facts.Endpoints[h.Name]
			}
		}
	})
	if err != nil {
		return nil, err
	}
	out.Events = len(facts.Events)
	found, err := advice.Suggest(facts)
	out.Items = append(out.Items, found...)
	return &Body[apiv1.RuleSuggestions]{Body: out}, err
}

// visitRecentEvents visits the events of the last week, newest first. partial reports that it stopped after
// impactEvents events and more remain.
func (a *API) visitRecentEvents(
	ctx context.Context, tenant fleet.TenantID, visit func(fleet.Event),
) (partial bool, err error) {
	q := events.Query{Tenant: tenant, Since: a.o.Now().Add(-impactDays * 24 * time.Hour), Limit: events.MaxLimit}
	for seen := 0; ; {
		page, err := a.o.Events.Query(ctx, q)
		if err != nil {
			return false, err
		}
		for _, e := range page.Events {
			visit(e)
		}
		seen += len(page.Events)
		if q.Cursor = page.Next; q.Cursor == "" || seen >= impactEvents {
			return q.Cursor != "", nil
		}
	}
}
