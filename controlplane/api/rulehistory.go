package api

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// registerRuleHistory registers the ruleset history operations. Past versions are reconstructed from the current rules
// and the audit log, which records every rule before and after each change.

func (a *API) registerRuleHistory() {
	handle(a, op("ruleset-history", http.MethodGet, "/v1/tenants/{tenant}/ruleset/versions", "List the versions of a tenant's rules, newest first", tenantOwn, fleet.PermRulesRead, fleet.DutyRules), a.rulesetHistory)
	handle(a, op("ruleset-at", http.MethodGet, "/v1/tenants/{tenant}/ruleset/versions/{version}", "Get a tenant's rules at a past version", tenantOwn, fleet.PermRulesRead, fleet.DutyRules), a.rulesetAt)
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

func (a *API) rulesetHistory(ctx context.Context, in *RulesetHistoryInput) (*Body[client.Page[client.RulesetVersion]], error) {
	q := audit.Query{Tenant: in.tenant(), Newest: true, Limit: historyPage}
	var err error
	if q.After, err = strconv.ParseUint(cmp.Or(in.Cursor, "0"), 10, 64); err != nil {
		return nil, fleet.Invalid("query.cursor", "%q is not a valid cursor: use the next value of the previous page", in.Cursor)
	}
	out := client.Page[client.RulesetVersion]{Items: []client.RulesetVersion{}}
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
				out.Next = itoa(out.Items[in.Limit-1].Version)
				return &Body[client.Page[client.RulesetVersion]]{Body: out}, nil
			}
			out.Items = append(out.Items, rulesetVersion(e, before, after))
		}
		if q.After = p.Next; q.After == 0 {
			return &Body[client.Page[client.RulesetVersion]]{Body: out}, nil
		}
	}
}

// rulesetVersion summarizes an audit entry as a ruleset version.
func rulesetVersion(e fleet.AuditEntry, before, after []fleet.Rule) client.RulesetVersion {
	v := client.RulesetVersion{Version: e.Seq, Time: e.Time, Actor: e.Name, Reason: e.Reason}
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

func (a *API) rulesetAt(ctx context.Context, in *RulesetAtInput) (*Body[client.RulesetSnapshot], error) {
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
				return &Body[client.RulesetSnapshot]{Body: snapshotOf(in.Version, specs)}, nil
			case e.Seq < in.Version:
				return nil, versionNotFoundError(in.Version)
			case !ok:
				continue
			}
			if undone++; undone > maxHistory {
				return nil, fleet.NewError(fleet.ErrTooLarge, "version", "version %d is more than %d changes ago", in.Version, maxHistory)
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
	return fleet.NewError(fleet.ErrNotFound, "version", "the tenant's rules have no version %d: see 'fleetctl ruleset history'", n)
}

// checkHistoryIntact rejects a version that predates a tenant deletion or a cluster restore. Both change rules without
// rule audit entries.
func (a *API) checkHistoryIntact(ctx context.Context, t fleet.TenantID, version uint64) error {
	for _, q := range []audit.Query{{Tenant: t, Operation: command.TypeTenantDelete.String()}, {Operation: command.TypeClusterRestore.String()}} {
		q.Newest, q.Limit = true, 1
		p, err := a.o.Audit.List(ctx, q)
		if err != nil {
			return err
		}
		if len(p.Entries) > 0 && p.Entries[0].Seq > version {
			return fleet.NewError(fleet.ErrConflict, "version", "version %d predates %s at %s, which changed rules without recording a version: only later versions are available",
				version, p.Entries[0].Operation, p.Entries[0].Time.UTC().Format("2006-01-02 15:04"))
		}
	}
	return nil
}

func snapshotOf(version uint64, rules map[fleet.RuleID]fleet.RuleSpec) client.RulesetSnapshot {
	s := client.RulesetSnapshot{Version: version, Rules: []client.RuleEntry{}}
	for _, id := range slices.Sorted(maps.Keys(rules)) {
		s.Rules = append(s.Rules, client.RuleEntry{ID: id, RuleSpec: rules[id]})
	}
	return s
}
