package api_test

import (
	"encoding"
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

func TestMaskTest(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	acme.call("POST", "/v1/tenants/acme/rules", apiv1.RuleCreate{
		ID: "mine", Spec: fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"any", "kunde"}}},
	}).want(201)
	candidate := &fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Pattern: `K-\d+`}
	in := apiv1.MaskTest{
		Spec: candidate, Request: sample.Request{
			Host: "www.acme.example", URI: "/orders/K-4711?kunde=ann&token=geheim77", Header: http.Header{},
		},
	}
	var got apiv1.MaskTestResult
	acme.call("POST", "/v1/tenants/acme/masks/test", in).want(200).into(&got)
	by := map[string]string{}
	for _, v := range got.Values {
		by[v.Point] = v.By
	}
	for point, want := range map[string]string{
		"get.kunde": "mine", "get.token": "default", "action_name": "tried", "header.HOST": "",
	} {
		if by[point] != want {
			t.Errorf("%s is hidden by %q, want %q", point, by[point], want)
		}
	}
	if got.Path != "/orders/*" || got.Method != "GET" || len(got.MaskedPoints) == 0 {
		t.Errorf("got %s %s, masked %v", got.Method, got.Path, got.MaskedPoints)
	}
	candidate.Kind = fleet.RuleVPatch
	if p := acme.call("POST", "/v1/tenants/acme/masks/test", in).want(422); p.Field != "spec.kind" {
		t.Errorf("another kind of rule: %s", p.body)
	}
	var masks apiv1.Page[apiv1.RuleView]
	acme.call("GET", "/v1/tenants/acme/rules?kind=sensitive_data", nil).want(200).into(&masks)
	if diff := cmp.Diff([]fleet.RuleID{"mine"}, ids(masks)); diff != "" {
		t.Error(diff)
	}
	acme.call("GET", "/v1/tenants/acme/rules?kind=vpatch", nil).want(200).into(&masks)
	if len(masks.Items) > 0 {
		t.Errorf("virtual patches: %v", ids(masks))
	}
	acme.call("GET", "/v1/tenants/acme/rules?kind=masks", nil).want(422)
}

func ids(p apiv1.Page[apiv1.RuleView]) (out []fleet.RuleID) {
	for _, r := range p.Items {
		out = append(out, r.ID)
	}
	return out
}

func TestMaskCoverage(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	acme.call("POST", "/v1/tenants/acme/hosts",
		apiv1.HostCreate{Name: "www.acme.example", Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}}).want(201)
	field := func(name string) fleet.ParameterUsage {
		return fleet.ParameterUsage{Point: fleet.Point{{"post"}, {"form_urlencoded", name}}, Words: 7}
	}
	login := fleet.HostUsage{Node: "n1", Tenant: "acme", Host: "www.acme.example", Endpoints: []fleet.EndpointUsage{
		{
			Method: "POST", Path: "/login", Requests: 7,
			Parameters: []fleet.ParameterUsage{field("user"), field("password"), field("birthDate")},
		},
	}}
	f.members[0].usage.Put(login)
	f.members[0].usage.Put(login) // a second report adds up
	foreign := login
	foreign.Tenant = "other"
	f.members[0].usage.Put(foreign)
	coverage := func() (got apiv1.MaskCoverage) {
		t.Helper()
		acme.call("GET", "/v1/tenants/acme/masks/coverage", nil).want(200).into(&got)
		return got
	}
	got := coverage()
	if got.Endpoints != 1 || got.Requests != 14 || len(got.Gaps) != 1 || got.Gaps[0].Name != "birthDate" ||
		got.Gaps[0].Path != "/login" {
		t.Errorf("%+v", got)
	}
	acme.call("POST", "/v1/tenants/acme/rules",
		apiv1.RuleCreate{
			Spec: fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"any", "birthDate"}}},
		}).want(201)
	if got := coverage(); len(got.Gaps) > 0 {
		t.Errorf("with a mask: %+v", got.Gaps)
	}
	var all apiv1.EndpointList
	acme.call("GET", "/v1/tenants/acme/hosts/www.acme.example/endpoints", nil).want(200).into(&all)
	if len(all.Items) != 1 || all.Items[0].Parameters[2].Words != 14 {
		t.Errorf("%+v", all)
	}
}

var (
	textType = reflect.TypeFor[encoding.TextMarshaler]()
	jsonType = reflect.TypeFor[json.Marshaler]()
)

// jsonFields adds the JSON field paths of t to the set.
func jsonFields(prefix string, t reflect.Type, to map[string]bool) {
	for t.Kind() == reflect.Slice || t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || t.Implements(textType) || t.Implements(jsonType) {
		to[prefix] = true
		return
	}
	for f := range t.Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name != "-" {
			jsonFields(strings.Trim(prefix+"."+name, "."), f.Type, to)
		}
	}
}

func TestDataManifest_CoversAllFields(t *testing.T) {
	for class, messages := range map[string][]any{
		fleet.DataEvents: {fleet.EventMessage{}}, fleet.DataUsage: {fleet.HostUsage{}},
		fleet.DataCounts: {fleet.RateCount{}}, fleet.DataStatus: {fleet.Report{}},
		fleet.DataContent: {fleet.BlobRequest{}}, fleet.DataIdentity: {fleet.EnrollRequest{}, fleet.RenewRequest{}},
	} {
		has, named := map[string]bool{}, map[string]bool{}
		for _, m := range messages {
			jsonFields("", reflect.TypeOf(m), has)
		}
		i := slices.IndexFunc(fleet.DataClasses, func(c fleet.DataClass) bool { return c.Name == class })
		for _, f := range fleet.DataClasses[i].Fields {
			if named[f.Name] || f.Description == "" {
				t.Errorf("%s: %s is duplicated or has no description", class, f.Name)
			}
			named[f.Name] = true
		}
		if diff := cmp.Diff(slices.Sorted(maps.Keys(has)), slices.Sorted(maps.Keys(named))); diff != "" {
			t.Errorf("%s: fields differ (-messages +fleet.DataClasses):\n%s", class, diff)
		}
	}
}

func TestDataManifest_CountsAndSuggestions(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	acme.call("POST", "/v1/tenants/acme/hosts",
		apiv1.HostCreate{Name: "www.acme.example", Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}}).want(201)
	f.members[0].usage.Put(fleet.HostUsage{Node: "n1", Tenant: "acme", Host: "www.acme.example", Endpoints: []fleet.EndpointUsage{
		{
			Method: "POST", Path: "/reply", Requests: 90,
			Parameters: []fleet.ParameterUsage{{Point: fleet.Point{{"post"}, {"form_urlencoded", "text"}}, Texts: 90}},
		},
	}})
	for i, text := range []string{
		"select a chair from the list", "the union is at the table", "order by phone, or by letter",
		"drop it on the table, please",
	} {
		must(t, f.members[0].events.Put(t.Context(), []fleet.Event{{
			ID: fleet.NewEventID("n1", "b", uint64(i+1)), NodeID: "n1", Boot: "b", Seq: uint64(i + 1), Time: time.Now(),
			Tenant: "acme", Host: "www.acme.example", Type: fleet.AttackSQLi,
			Status: fleet.Monitored, Mode: fleet.ModeMonitoring, Method: "POST", Path: "/reply",
			Point: "post.form_urlencoded.text", Rules: []fleet.MatchedRule{{ID: "942100"}}, ResponseStatus: 200,
			ClientIP: "203.0.113." + string(rune('1'+i)), Payloads: []string{text},
		}}))
	}
	var got apiv1.DataManifest
	acme.call("GET", "/v1/tenants/acme/data-manifest", nil).want(200).into(&got)
	if got.Count(fleet.DataEvents).Count != 4 || got.Count(fleet.DataUsage).Count != 1 ||
		len(got.Classes) != len(fleet.DataClasses) {
		t.Errorf("%+v", got)
	}

	var advice apiv1.RuleSuggestions
	acme.call("GET", "/v1/tenants/acme/rules/suggestions", nil).want(200).into(&advice)
	if len(advice.Items) != 1 || advice.Events != 4 || advice.Items[0].BlastRadius.Events != 4 {
		t.Fatalf("%+v", advice)
	}
	acme.call("POST", "/v1/tenants/acme/rules",
		apiv1.RuleCreate{ID: advice.Items[0].ID, Spec: advice.Items[0].Spec}).want(201)
	acme.call("GET", "/v1/tenants/acme/rules/suggestions", nil).want(200).into(&advice)
	if len(advice.Items) != 0 {
		t.Errorf("an accepted suggestion was repeated: %+v", advice.Items)
	}
}
