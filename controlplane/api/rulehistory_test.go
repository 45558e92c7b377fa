package api_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestRulesetHistory(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	other := f.at(0, f.tenant("other", fleet.SecurityEdge))
	entry := func(id fleet.RuleID, pattern string) client.RuleEntry {
		return client.RuleEntry{ID: id, RuleSpec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: pattern, AttackType: fleet.AttackSQLi}}
	}
	path := "/v1/tenants/acme"
	acme.call("POST", path+"/rules", client.RuleCreate{ID: "r1", Spec: entry("", "one").RuleSpec}).want(201)
	other.call("POST", "/v1/tenants/other/rules", client.RuleCreate{ID: "o1", Spec: entry("", "other").RuleSpec}).want(201)
	acme.with("Edgefleet-Reason", "ticket 7").call("POST", path+"/rules/import", client.RuleImport{Rules: []client.RuleEntry{entry("r1", "uno"), entry("r2", "two")}}).want(200)
	acme.call("DELETE", path+"/rules/r1", nil).want(200)
	acme.call("POST", path+"/rules/import", client.RuleImport{Rules: []client.RuleEntry{entry("r3", "three")}, Prune: true}).want(200)

	var all []client.RulesetVersion
	for cursor := ""; ; {
		var page client.Page[client.RulesetVersion]
		acme.call("GET", path+"/ruleset/versions?limit=1&cursor="+cursor, nil).want(200).into(&page)
		all = append(all, page.Items...)
		if cursor = page.Next; cursor == "" {
			break
		}
	}
	at := func(n uint64) string {
		var s client.RulesetSnapshot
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
	acme.call("POST", path+"/hosts", client.HostCreate{Name: "www.acme.example", Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}}).want(201)
	f.propose(command.HostObserve{Name: "www.acme.example", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive}})
	op.call("POST", "/v1/groups/default/canary", client.CanarySet{BakeSeconds: 5}).want(200)
	acme.call("POST", path+"/rules", client.RuleCreate{ID: "r1", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "x", AttackType: fleet.AttackSQLi}}).want(201)
	f.propose(command.RolloutsAdvance{Steps: []fleet.RolloutStep{{Tenant: "acme", From: fleet.RolloutWaiting, To: fleet.RolloutStopped, Node: "n1", Reason: "it is bad"}}})
	var rule client.RuleView
	acme.call("GET", path+"/rules/r1", nil).want(200).into(&rule)
	if c := rule.Change; c == nil || c.State != fleet.RolloutStopped || c.Reason != "it is bad" || c.Node != "n1" {
		t.Errorf("got rule change %+v", c)
	}
	var host client.HostView
	acme.call("GET", path+"/hosts/www.acme.example", nil).want(200).into(&host)
	if host.Change != nil {
		t.Errorf("unchanged host has change %+v", host.Change)
	}
	var list client.Page[fleet.ChangeStatus]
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
