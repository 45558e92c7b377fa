package api

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func (a *API) registerRules() {
	a.registerRuleTools()
	a.registerMasks()
	a.registerRuleHistory()
	a.registerLists()
	a.registerTriggers()
	a.registerDataManifest()
	server.Handle(a.Server, server.Operation{
		ID: "rule-list", Tag: tagRules,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/rules",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Rules, state.TenantRollouts},
		Summary: "List a tenant's rules",
	}, a.ruleList)
	server.Handle(a.Server, server.Operation{
		ID: "rule-create", Tag: tagRules,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/rules",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit:       command.TypeRulePut,
		Summary:     "Create a rule",
		Description: "It is validated with the compiler that the nodes use.",
	}, a.ruleCreate)
	server.Handle(a.Server, server.Operation{
		ID: "rule-test", Tag: tagRules,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/rules/test",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Status:  http.StatusOK,
		Summary: "Test which rules match a sample request",
	}, a.ruleTest)
	server.Handle(a.Server, server.Operation{
		ID: "rule-show", Tag: tagRules,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/rules/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Rules, state.TenantRollouts},
		Summary: "Get a rule",
	}, a.ruleShow)
	server.Handle(a.Server, server.Operation{
		ID: "rule-delete", Tag: tagRules,
		Method: http.MethodDelete, Path: "/v1/tenants/{tenant}/rules/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesWrite, Duty: fleet.DutyRules,
		Audit: command.TypeRuleDelete, Conditional: true,
		Summary: "Delete a rule",
	}, a.ruleDelete)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-status", Tag: tagRules,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/ruleset/status",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Watch:   []state.Table{state.Manifests, state.Nodes, state.Tenants, state.TenantRollouts},
		Summary: "Get the propagation status of a tenant's configuration across the nodes",
	}, a.rulesetStatus)
}

// RuleList filters the rule list.
type RuleList struct {
	TenantList
	Kind string `query:"kind" maxLength:"32" doc:"Filter by rule kind, such as vpatch." example:"vpatch"`
}

func (a *API) ruleList(_ context.Context, in *RuleList) (*Body[apiv1.Page[apiv1.RuleView]], error) {
	if kind := fleet.RuleKind(in.Kind); kind != "" && !slices.Contains(fleet.RuleKinds, kind) {
		return nil, fleet.Invalid("kind", "%q is not a kind of rule: use one of %v", in.Kind, fleet.RuleKinds)
	}
	var views []apiv1.RuleView
	for _, r := range a.view().RulesAfter(in.tenant(), fleet.RuleKind(in.Kind), in.Cursor, in.Limit+1) {
		views = append(views, a.ruleView(r))
	}
	return page(views, in.Limit, func(r apiv1.RuleView) string { return string(r.ID) }), nil
}

func (a *API) ruleView(r fleet.Rule) apiv1.RuleView {
	return apiv1.RuleView{
		Rule: r, Expired: r.Spec.Expired(a.o.Now()),
		Change: changeStatus(a.view(), r.Tenant, func(t fleet.TenantRollout) bool { return t.ChangedRule(r.ID, r.Spec) }),
	}
}

// TenantObjectRead is the request to read a tenant's object.
type TenantObjectRead struct {
	TenantObject
	ReadQuery
}

func (a *API) ruleShow(_ context.Context, in *TenantObjectRead) (*Body[apiv1.RuleView], error) {
	r, ok := a.view().Rule(fleet.RuleID(in.ID))
	if !ok || r.Tenant != in.tenant() {
		return nil, fleet.NewError(fleet.ErrNotFound, "rule", "rule %s does not exist", in.ID)
	}
	return &Body[apiv1.RuleView]{Body: a.ruleView(r)}, nil
}

// RuleCreateInput is the request to create a rule.
type RuleCreateInput struct {
	TenantPath
	Body apiv1.RuleCreate
}

func (a *API) ruleCreate(ctx context.Context, in *RuleCreateInput) (*Body[fleet.Rule], error) {
	id := orDefault(in.Body.ID, fleet.RuleID(newID("rule")))
	if err := a.validateRule(in.tenant(), id, in.Body.Spec); err != nil {
		return nil, err
	}
	r, err := propose[fleet.Rule](ctx, a, command.RulePut{
		Put: command.Put{Create: true}, ID: id, Tenant: in.tenant(), Spec: in.Body.Spec,
	})
	return &Body[fleet.Rule]{Body: r}, err
}

// validateRule compiles the rule twice. It compiles the rule alone, so that errors name the rule's fields. It then
// compiles the rule with the tenant's other rules, as nodes do.
func (a *API) validateRule(tenant fleet.TenantID, id fleet.RuleID, spec fleet.RuleSpec) error {
	if err := rules.Validate(spec); err != nil {
		return err
	}
	if spec.Expired(a.o.Now()) {
		return fleet.Invalid("expires_at", "the expiry time %s is in the past", spec.ExpiresAt.UTC().Format(time.RFC3339))
	}
	bundle := []fleet.BundleRule{{ID: id, Spec: spec}}
	for _, r := range a.view().RulesOf(tenant) {
		if r.ID != id {
			bundle = append(bundle, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
		}
	}
	slices.Reverse(bundle) // put the new rule last, so that an exceeded limit is attributed to it
	_, err := rules.Admit(bundle)
	return err
}

func (a *API) ruleDelete(ctx context.Context, in *TenantObject) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.RuleDelete{
		ID: fleet.RuleID(in.ID), Tenant: in.tenant(), IfRevision: server.Precondition(ctx).IfRevision,
	})
	return &Body[Empty]{}, err
}

// RuleTestInput is the request to test rules.
type RuleTestInput struct {
	TenantPath
	Body apiv1.RuleTest
}

func (a *API) ruleTest(_ context.Context, in *RuleTestInput) (*Body[apiv1.Page[apiv1.RuleMatch]], error) {
	u, err := url.Parse(in.Body.URL)
	if err != nil || u.Host == "" {
		return nil, fleet.Invalid("url", "%q is not an absolute URL such as https://api.example.com/?q=x", in.Body.URL)
	}
	var bundle []fleet.BundleRule
	if in.Body.Spec != nil {
		if err := rules.Validate(*in.Body.Spec); err != nil {
			return nil, err
		}
		bundle = []fleet.BundleRule{{ID: "tested", Spec: *in.Body.Spec}}
	} else {
		for _, r := range a.view().RulesOf(in.tenant()) {
			bundle = append(bundle, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
		}
	}
	set, err := rules.Compile(bundle)
	if err != nil {
		return nil, err
	}
	req := request.Parse(request.Input{
		Method: orDefault(in.Body.Method, http.MethodGet), Scheme: u.Scheme, Proto: "HTTP/1.1", Host: u.Host,
		URI: u.RequestURI(), Header: http.Header(in.Body.Header), Body: []byte(in.Body.Body),
	}, request.Limits{})
	out := apiv1.Page[apiv1.RuleMatch]{Items: []apiv1.RuleMatch{}}
	for _, m := range set.Evaluate(req, a.o.Now()).Matches {
		out.Items = append(out.Items, apiv1.RuleMatch{
			Rule: m.Rule, AttackType: m.Type, Point: m.Point, Parameter: m.Parameter,
		})
	}
	return &Body[apiv1.Page[apiv1.RuleMatch]]{Body: out}, nil
}

// RulesetStatusInput is the request for propagation status.
type RulesetStatusInput struct {
	TenantPath
	Kind string `query:"kind" enum:"config,ruleset,certs,lists" default:"ruleset" doc:"Manifest kind."`
	ReadQuery
	Summary bool `query:"summary" doc:"Return counts without listing the waiting nodes. Use it when polling a large group."`
}

func (a *API) rulesetStatus(_ context.Context, in *RulesetStatusInput) (*Body[apiv1.RulesetStatus], error) {
	v := a.view()
	t, err := a.tenant(in.tenant())
	if err != nil {
		return nil, err
	}
	kind := fleet.ManifestKind(in.Kind)
	h, ok := v.Manifest(t.Spec.Group, kind)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "manifest", "group %s has no %s yet", t.Spec.Group, kind)
	}
	s := apiv1.RulesetStatus{Group: h.Group, Kind: kind, Version: h.Version, Root: h.Root, Committed: h.UpdatedAt}
	if a.o.Library != nil {
		// The manifest may lag a change that was just committed, so derive the expected root.
		if err := a.o.Library.Refresh(v); err != nil {
			return nil, err
		}
		s.Pending = a.o.Library.Root(t.Spec.Group, kind) != h.Root
	}
	s.Change = changeStatus(v, t.ID, func(r fleet.TenantRollout) bool { return r.Affects(kind) })
	s.Pending = s.Pending || s.Change != nil
	var latencies []float64
	for n := range v.EachNodeOf(t.Spec.Group) {
		s.Nodes++
		r, _ := n.Observed.Manifest(kind)
		rejection := n.Observed.RejectionReason(t.ID, kind)
		if !s.Pending && n.Observed.State == fleet.NodeUp && r.Applied(h.Version) && rejection == "" {
			s.Live++
			latencies = append(latencies, max(0, r.AppliedAt.Sub(h.UpdatedAt).Seconds()))
			continue
		}
		if in.Summary {
			continue
		}
		w := apiv1.WaitingNode{Node: n.ID, State: n.Observed.State}
		if s.Change != nil {
			w.Reason = "runs the previous version"
			if s.Change.State == fleet.RolloutCanary && s.Change.Node == n.ID {
				w.Reason = "is the canary for the change"
			}
		} else if s.Pending {
			w.Reason = "the next version is being built"
		} else if r.Version == h.Version {
			w.Reason = cmp.Or(r.Reason, rejection)
		}
		s.Waiting = append(s.Waiting, w)
	}
	s.P50, s.P99 = percentile(latencies, 0.5), percentile(latencies, 0.99)
	return &Body[apiv1.RulesetStatus]{Body: s}, nil
}

// percentile returns the nearest-rank percentile, or zero without samples.
func percentile[T cmp.Ordered](samples []T, p float64) T {
	var zero T
	if len(samples) == 0 {
		return zero
	}
	sorted := slices.Sorted(slices.Values(samples))
	return sorted[max(0, int(math.Ceil(p*float64(len(sorted))))-1)]
}

// registerRuleHistory registers the ruleset history operations. Past versions are reconstructed from the current rules
// and the audit log, which records every rule before and after each change.

func (a *API) registerRuleHistory() {
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-history", Tag: tagRules,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/ruleset/versions",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Summary: "List the versions of a tenant's rules, newest first",
	}, a.rulesetHistory)
	server.Handle(a.Server, server.Operation{
		ID: "ruleset-at", Tag: tagRules,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/ruleset/versions/{version}",
		Scope: server.TenantOwn, Permission: fleet.PermRulesRead, Duty: fleet.DutyRules,
		Summary: "Get a tenant's rules at a past version",
	}, a.rulesetAt)
}

// maxHistory limits the changes that are undone to reconstruct a version.
const maxHistory = 20_000

// historyPage is the number of audit entries read at a time.
const historyPage = 500

// changedRules returns the rules before and after an audit entry. ok is false if the entry does not change rules.
func changedRules(e fleet.AuditEntry) (before, after []fleet.Rule, ok bool, err error) {
	read := func(raw json.RawMessage) (out []fleet.Rule, err error) {
		if len(raw) == 0 {
			return nil, nil
		}
		if e.Operation == command.TypeRulesImport.String() {
			var list struct {
				Rules []fleet.Rule `json:"rules"`
			}
			err = json.Unmarshal(raw, &list)
			return list.Rules, err
		}
		var r fleet.Rule
		err = json.Unmarshal(raw, &r)
		return []fleet.Rule{r}, err
	}
	switch e.Operation {
	case command.TypeRulePut.String(), command.TypeRuleDelete.String(), command.TypeRulesImport.String():
	default:
		return nil, nil, false, nil
	}
	if before, err = read(e.Before); err == nil {
		after, err = read(e.After)
	}
	if err != nil {
		err = fleet.NewError(fleet.ErrCorrupt, "audit", "entry %d of the audit log cannot be read: %v", e.Seq, err)
	}
	return before, after, true, err
}

// RulesetHistoryInput is the request to list ruleset versions.
type RulesetHistoryInput struct {
	TenantPath
	ListQuery
}

func (a *API) rulesetHistory(ctx context.Context, in *RulesetHistoryInput) (*Body[apiv1.Page[apiv1.RulesetVersion]], error) {
	q := audit.Query{Tenant: in.tenant(), Newest: true, Limit: historyPage}
	var err error
	if q.After, err = strconv.ParseUint(cmp.Or(in.Cursor, "0"), 10, 64); err != nil {
		return nil, fleet.Invalid("query.cursor", "%q is not a valid cursor: use the next value of the previous page",
			in.Cursor)
	}
	out := apiv1.Page[apiv1.RulesetVersion]{Items: []apiv1.RulesetVersion{}}
	for {
		p, err := a.o.Audit.List(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, e := range p.Entries {
			before, after, ok, err := changedRules(e)
			if err != nil {
				return nil, err
			}
			if !ok {
				continue
			}
			if len(out.Items) == in.Limit {
				out.Next = strconv.FormatUint(out.Items[in.Limit-1].Version, 10)
				return &Body[apiv1.Page[apiv1.RulesetVersion]]{Body: out}, nil
			}
			out.Items = append(out.Items, rulesetVersion(e, before, after))
		}
		if q.After = p.Next; q.After == 0 {
			return &Body[apiv1.Page[apiv1.RulesetVersion]]{Body: out}, nil
		}
	}
}

// rulesetVersion summarizes an audit entry as a ruleset version.
func rulesetVersion(e fleet.AuditEntry, before, after []fleet.Rule) apiv1.RulesetVersion {
	v := apiv1.RulesetVersion{Version: e.Seq, Time: e.Time, Actor: e.Name, Reason: e.Reason}
	existed := map[fleet.RuleID]bool{}
	for _, r := range before {
		existed[r.ID] = true
	}
	for _, r := range after {
		if existed[r.ID] {
			v.Changed = append(v.Changed, r.ID)
			delete(existed, r.ID)
		} else {
			v.Added = append(v.Added, r.ID)
		}
	}
	v.Deleted = slices.Sorted(maps.Keys(existed))
	return v
}

// RulesetAtInput identifies a ruleset version.
type RulesetAtInput struct {
	TenantPath
	Version uint64 `path:"version" minimum:"1" doc:"Version number from the ruleset history."`
	ReadQuery
}

func (a *API) rulesetAt(ctx context.Context, in *RulesetAtInput) (*Body[apiv1.RulesetSnapshot], error) {
	specs := map[fleet.RuleID]fleet.RuleSpec{}
	for _, r := range a.view().RulesOf(in.tenant()) {
		specs[r.ID] = r.Spec
	}
	if err := a.checkHistoryIntact(ctx, in.tenant(), in.Version); err != nil {
		return nil, err
	}
	q := audit.Query{Tenant: in.tenant(), Newest: true, Limit: historyPage}
	for undone := 0; ; {
		p, err := a.o.Audit.List(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, e := range p.Entries {
			before, after, ok, err := changedRules(e)
			switch {
			case err != nil:
				return nil, err
			case ok && e.Seq == in.Version:
				return &Body[apiv1.RulesetSnapshot]{Body: snapshotOf(in.Version, specs)}, nil
			case e.Seq < in.Version:
				return nil, versionNotFoundError(in.Version)
			case !ok:
				continue
			}
			if undone++; undone > maxHistory {
				return nil, fleet.NewError(fleet.ErrTooLarge, "version", "version %d is more than %d changes ago",
					in.Version, maxHistory)
			}
			for _, r := range after {
				delete(specs, r.ID)
			}
			for _, r := range before {
				specs[r.ID] = r.Spec
			}
		}
		if q.After = p.Next; q.After == 0 {
			return nil, versionNotFoundError(in.Version)
		}
	}
}

func versionNotFoundError(n uint64) error {
	return fleet.NewError(fleet.ErrNotFound, "version",
		"the tenant's rules have no version %d: see 'fleetctl ruleset history'", n)
}

// checkHistoryIntact rejects a version that predates a tenant deletion or a cluster restore. Both change rules without
// rule audit entries.
func (a *API) checkHistoryIntact(ctx context.Context, t fleet.TenantID, version uint64) error {
	for _, q := range []audit.Query{
		{Tenant: t, Operation: command.TypeTenantDelete.String()}, {Operation: command.TypeClusterRestore.String()},
	} {
		q.Newest, q.Limit = true, 1
		p, err := a.o.Audit.List(ctx, q)
		if err != nil {
			return err
		}
		if len(p.Entries) > 0 && p.Entries[0].Seq > version {
			return fleet.NewError(fleet.ErrConflict, "version",
				"version %d predates %s at %s, which changed rules without recording a version: only later versions are available",
				version, p.Entries[0].Operation, p.Entries[0].Time.UTC().Format("2006-01-02 15:04"))
		}
	}
	return nil
}

func snapshotOf(version uint64, rules map[fleet.RuleID]fleet.RuleSpec) apiv1.RulesetSnapshot {
	s := apiv1.RulesetSnapshot{Version: version, Rules: []apiv1.RuleEntry{}}
	for _, id := range slices.Sorted(maps.Keys(rules)) {
		s.Rules = append(s.Rules, apiv1.RuleEntry{ID: id, RuleSpec: rules[id]})
	}
	return s
}
