package api_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

func TestRuleExplain(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	acme.call("POST", "/v1/tenants/acme/hosts", apiv1.HostCreate{
		Name: "*.acme.example", Mode: fleet.ModeInherit, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}},
	}).want(201)
	path := "/v1/tenants/acme/rules"
	location := []fleet.RuleCondition{{Type: fleet.MatchEqual, Point: "path[0]", Value: "admin"}}
	for id, s := range map[fleet.RuleID]fleet.RuleSpec{
		"all":    {Kind: fleet.RuleMode, Mode: fleet.ModeMonitoring},
		"admin":  {Kind: fleet.RuleMode, Mode: fleet.ModeBlock, Conditions: location},
		"detect": {Kind: fleet.RuleRegex, Pattern: "x[0-9]", AttackType: fleet.AttackSQLi},
		"fix":    {Kind: fleet.RuleDisableRule, Rules: []string{"detect"}, Point: fleet.Point{{"get", "text"}}},
		"stop":   {Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "stop"}}},
		"header": {Kind: fleet.RuleResponseHeader, Header: "X-A", Value: "b"},
		"mask":   {Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"header", "X-NOTE"}}},
	} {
		acme.call("POST", path, apiv1.RuleCreate{ID: id, Spec: s}).want(201)
	}
	for uri, want := range map[string]struct {
		mode    rules.Setting
		outcome rules.Outcome
		reason  rules.Reason
		fired   []fleet.RuleID
	}{
		"/?q=shoes": {rules.Setting{Mode: "monitoring", Layer: "tenant", Rule: "all"}, "reported", "", nil},
		"/?q=x1": {
			rules.Setting{Mode: "monitoring", Layer: "tenant", Rule: "all"}, "reported", "", []fleet.RuleID{"detect"},
		},
		"/?stop=": {
			rules.Setting{Mode: "monitoring", Layer: "tenant", Rule: "all"},
			"blocked", "virtual_patch",
			[]fleet.RuleID{"stop"},
		},
		"/admin/?q=x1": {
			rules.Setting{Mode: "block", Layer: "location", Rule: "admin"}, "blocked", "malicious", []fleet.RuleID{"detect"},
		},
		"/admin/?text=x1": {
			rules.Setting{Mode: "block", Layer: "location", Rule: "admin"}, "reported", "", []fleet.RuleID{"detect"},
		},
	} {
		var got apiv1.RuleExplanation
		acme.call("POST", path+"/explain", apiv1.RuleExplain{
			Request: sample.Request{
				Host: "www.acme.example", URI: uri, Header: http.Header{"Cookie": {"session=geheim77"}, "X-Note": {"ours"}},
			},
		}).want(200).into(&got)
		if got.Mode != want.mode || got.Outcome != want.outcome || got.Reason != want.reason ||
			got.Host != "*.acme.example" || got.Note == "" {
			t.Errorf("%s: %+v", uri, got)
		}
		var fired []fleet.RuleID
		for _, m := range got.Matches {
			fired = append(fired, m.Rule)
			if (m.DisabledBy == "fix") != (uri == "/admin/?text=x1") {
				t.Errorf("%s: disabled by %q", uri, m.DisabledBy)
			}
		}
		if diff := cmp.Diff(want.fired, fired); diff != "" {
			t.Errorf("%s: %s", uri, diff)
		}
		masked := map[string]bool{}
		for _, p := range got.Points {
			masked[p.Point] = p.Masked
		}
		if !masked["header.COOKIE"] || !masked["header.X-NOTE"] || masked["path"] || len(got.Masks) == 0 {
			t.Errorf("%s: got masked points %v", uri, masked)
		}
	}
	var got apiv1.RuleExplanation
	acme.call("POST", path+"/explain", apiv1.RuleExplain{
		Source: rules.SourceDeny, Request: sample.Request{Host: "www.acme.example"},
	}).want(200).into(&got)
	if got.Outcome != rules.OutcomeBlocked || got.Reason != rules.BlockedSource {
		t.Errorf("a denylisted client: %+v", got)
	}
	if p := acme.call("POST", path+"/explain",
		apiv1.RuleExplain{Request: sample.Request{Host: "other.example"}}).want(404); p.Field != "host" {
		t.Errorf("another host: %s", p.body)
	}
	if p := acme.call("POST", path+"/explain", apiv1.RuleExplain{}).want(422); p.Field != "host" {
		t.Errorf("no host: %s", p.body)
	}
}

func TestRuleImport(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	path := "/v1/tenants/acme/rules"
	entry := func(id fleet.RuleID, pattern string) apiv1.RuleEntry {
		return apiv1.RuleEntry{
			ID: id, RuleSpec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: pattern, AttackType: fleet.AttackCustom},
		}
	}
	acme.call("POST", path, apiv1.RuleCreate{ID: "old", Spec: entry("", "old").RuleSpec}).want(201)
	acme.call("POST", path, apiv1.RuleCreate{ID: "same", Spec: entry("", "same").RuleSpec}).want(201)
	list := []apiv1.RuleEntry{entry("same", "same"), entry("old", "changed"), entry("new", "new")}
	imported := func(in apiv1.RuleImport) apiv1.RuleImportResult {
		t.Helper()
		var got apiv1.RuleImportResult
		acme.call("POST", path+"/import", in).want(200).into(&got)
		return got
	}
	patterns := func() map[fleet.RuleID]string {
		t.Helper()
		var page apiv1.Page[apiv1.RuleView]
		acme.call("GET", path, nil).want(200).into(&page)
		out := map[fleet.RuleID]string{}
		for _, r := range page.Items {
			out[r.ID] = r.Spec.Pattern
		}
		return out
	}
	want := apiv1.RuleImportResult{
		DryRun: true, Added: []fleet.RuleID{"new"}, Changed: []fleet.RuleID{"old"}, Deleted: []fleet.RuleID{}, Unchanged: 1,
	}
	if diff := cmp.Diff(want, imported(apiv1.RuleImport{Rules: list, DryRun: true})); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(map[fleet.RuleID]string{"old": "old", "same": "same"}, patterns()); diff != "" {
		t.Errorf("a dry run changed rules: %s", diff)
	}
	want.DryRun = false
	if diff := cmp.Diff(want, imported(apiv1.RuleImport{Rules: list})); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(apiv1.RuleImportResult{
		Added: []fleet.RuleID{}, Changed: []fleet.RuleID{}, Deleted: []fleet.RuleID{}, Unchanged: 3,
	}, imported(apiv1.RuleImport{Rules: list, Prune: true})); diff != "" {
		t.Errorf("again: %s", diff)
	}
	if got := imported(apiv1.RuleImport{Rules: list[2:], Prune: true}); len(got.Deleted) != 2 {
		t.Errorf("pruned %+v", got)
	}
	if p := acme.call("POST", path+"/import",
		apiv1.RuleImport{
			Rules: []apiv1.RuleEntry{entry("good", "x"), entry("bad", "(")},
		}).want(422); !strings.Contains(p.Detail, `"bad"`) || p.Field != "pattern" {
		t.Errorf("a bad rule: %s", p.body)
	}
	if diff := cmp.Diff(map[fleet.RuleID]string{"new": "new"}, patterns()); diff != "" {
		t.Error(diff)
	}
}

func TestRuleImpact(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	event := func(seq uint64, age time.Duration, kind fleet.AttackType, path, point, id string) {
		e := fleet.Event{
			ID: fleet.NewEventID("n1", "b", seq), NodeID: "n1", Boot: "b", Seq: seq, Time: time.Now().Add(-age),
			Tenant: "acme", Host: "www.acme.example",
			Type: kind, Status: fleet.Blocked, Mode: fleet.ModeBlock, Method: "POST", Path: path, Point: point,
			Rules: []fleet.MatchedRule{{ID: id}}, ResponseStatus: 403,
		}
		if seq == 2 {
			e.SampledCount = 9 // ten hits
		}
		must(t, f.members[0].events.Put(t.Context(), []fleet.Event{e}))
	}
	event(1, time.Hour, fleet.AttackXSS, "/blog/edit", "post.form_urlencoded.text", "941100")
	event(2, time.Hour, fleet.AttackXSS, "/shop", "get.q", "941100")
	event(3, time.Hour, fleet.AttackSQLi, "/blog/edit", "post.form_urlencoded.text", "942100")
	event(4, 8*24*time.Hour, fleet.AttackXSS, "/blog/edit", "post.form_urlencoded.text", "941100")
	for name, test := range map[string]struct {
		spec fleet.RuleSpec
		// want is the number of hits, and events the number of events.
		want, events int
	}{
		"the type": {
			fleet.RuleSpec{Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackXSS}}, 11, 2,
		},
		"type at a point": {
			fleet.RuleSpec{
				Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackXSS},
				Point: fleet.Point{{"post"}},
			}, 1, 1,
		},
		"at any parameter": {
			fleet.RuleSpec{
				Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackXSS},
				Point: fleet.Point{{"get_all"}},
			}, 10, 1,
		},
		"the rule": {fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{"942100"}}, 1, 1},
		"rule at a branch": {
			fleet.RuleSpec{
				Kind: fleet.RuleDisableRule, Rules: []string{"942100", "941100"},
				Conditions: []fleet.RuleCondition{{Type: "equal", Point: "path[0]", Value: "blog"}},
			}, 2, 2,
		},
		"another rule": {fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{"1"}}, 0, 0},
	} {
		var got apiv1.RuleImpactResult
		acme.call("POST", "/v1/tenants/acme/rules/impact", apiv1.RuleImpact{Spec: test.spec}).want(200).into(&got)
		if got.Events != 12 || got.MatchedHits != test.want || got.Share != float64(test.want)/12 ||
			len(got.Examples) != test.events || got.Partial {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if p := acme.call("POST", "/v1/tenants/acme/rules/impact",
		apiv1.RuleImpact{Spec: fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeOff}}).want(422); p.Field != "kind" {
		t.Errorf("%s", p.body)
	}
}

func TestRulesetHistory(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	other := f.at(0, f.tenant("other", fleet.SecurityEdge))
	entry := func(id fleet.RuleID, pattern string) apiv1.RuleEntry {
		return apiv1.RuleEntry{
			ID: id, RuleSpec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: pattern, AttackType: fleet.AttackSQLi},
		}
	}
	path := "/v1/tenants/acme"
	acme.call("POST", path+"/rules", apiv1.RuleCreate{ID: "r1", Spec: entry("", "one").RuleSpec}).want(201)
	other.call("POST", "/v1/tenants/other/rules", apiv1.RuleCreate{ID: "o1", Spec: entry("", "other").RuleSpec}).want(201)
	acme.with("Edgefleet-Reason", "ticket 7").call("POST", path+"/rules/import",
		apiv1.RuleImport{Rules: []apiv1.RuleEntry{entry("r1", "uno"), entry("r2", "two")}}).want(200)
	acme.call("DELETE", path+"/rules/r1", nil).want(200)
	acme.call("POST", path+"/rules/import", apiv1.RuleImport{
		Rules: []apiv1.RuleEntry{entry("r3", "three")}, Prune: true,
	}).want(200)

	var all []apiv1.RulesetVersion
	for cursor := ""; ; {
		var page apiv1.Page[apiv1.RulesetVersion]
		acme.call("GET", path+"/ruleset/versions?limit=1&cursor="+cursor, nil).want(200).into(&page)
		all = append(all, page.Items...)
		if cursor = page.Next; cursor == "" {
			break
		}
	}
	at := func(n uint64) string {
		var s apiv1.RulesetSnapshot
		acme.call("GET", fmt.Sprintf("%s/ruleset/versions/%d", path, n), nil).want(200).into(&s)
		var parts []string
		for _, r := range s.Rules {
			parts = append(parts, string(r.ID)+"="+r.Pattern)
		}
		return strings.Join(parts, " ")
	}
	want := []string{"r3=three", "r2=two", "r1=uno r2=two", "r1=one"}
	if len(all) != len(want) {
		t.Fatalf("%d versions: %+v", len(all), all)
	}
	for i, v := range all {
		if got := at(v.Version); got != want[i] {
			t.Errorf("version %d is %s, want %s", v.Version, got, want[i])
		}
	}
	if v := all[2]; v.Reason != "ticket 7" || fmt.Sprint(v.Added, v.Changed, v.Deleted) != "[r2] [r1] []" {
		t.Errorf("%+v", v)
	}
	if v := all[0]; fmt.Sprint(v.Added, v.Changed, v.Deleted) != "[r3] [] [r2]" {
		t.Errorf("%+v", v)
	}
	acme.call("GET", fmt.Sprintf("%s/ruleset/versions/%d", path, all[3].Version+1), nil).want(404) // the other tenant's
	acme.call("GET", path+"/ruleset/versions/999999", nil).want(404)
	acme.call("GET", "/v1/tenants/other/ruleset/versions", nil).want(404)
}

func TestChangeStatus(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	op := f.op()
	path := "/v1/tenants/acme"
	acme.call("POST", path+"/hosts", apiv1.HostCreate{
		Name: "www.acme.example", Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}},
	}).want(201)
	f.propose(command.HostObserve{
		Name: "www.acme.example", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive},
	})
	op.call("POST", "/v1/groups/default/canary", apiv1.CanarySet{BakeSeconds: 5}).want(200)
	acme.call("POST", path+"/rules", apiv1.RuleCreate{
		ID: "r1", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "x", AttackType: fleet.AttackSQLi},
	}).want(201)
	f.propose(command.RolloutsAdvance{
		Steps: []fleet.RolloutStep{
			{Tenant: "acme", From: fleet.RolloutWaiting, To: fleet.RolloutStopped, Node: "n1", Reason: "invalid rule"},
		},
	})
	var rule apiv1.RuleView
	acme.call("GET", path+"/rules/r1", nil).want(200).into(&rule)
	if c := rule.Change; c == nil || c.State != fleet.RolloutStopped || c.Reason != "invalid rule" || c.Node != "n1" {
		t.Errorf("got rule change %+v", c)
	}
	var host apiv1.HostView
	acme.call("GET", path+"/hosts/www.acme.example", nil).want(200).into(&host)
	if host.Change != nil {
		t.Errorf("unchanged host has change %+v", host.Change)
	}
	var list apiv1.Page[fleet.ChangeStatus]
	op.call("GET", "/v1/changes", nil).want(200).into(&list)
	if len(list.Items) != 1 || list.Items[0].Tenant != "acme" {
		t.Errorf("%+v", list)
	}
	acme.call("GET", "/v1/changes", nil).want(403)
	acme.call("POST", path+"/quarantine", nil).want(403)
	op.with("Edgefleet-Reason", "broken script").call("POST", path+"/quarantine", nil).want(200)
	acme.call("GET", path+"/rules/r1", nil).want(200).into(&rule)
	if c := rule.Change; c == nil || c.Quarantine == nil || c.Quarantine.Reason != "broken script" {
		t.Errorf("got rule change %+v in quarantine", c)
	}
}
