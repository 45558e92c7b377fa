package api_test

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestAttacks_ListAndFilterEvents(t *testing.T) {
	f := open(t, 1)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	now := time.Now()
	for seq := range uint64(3) {
		f.putEvent(eventAt(seq+1, now.Add(-time.Duration(seq)*time.Minute)), 0)
	}
	var list apiv1.Page[fleet.Attack]
	f.at(0, red).call("GET", "/v1/tenants/red/attacks", nil).want(200).into(&list)
	if len(list.Items) != 1 || list.Items[0].Hits != 3 || list.Items[0].Tenant != "red" {
		t.Fatalf("%+v", list)
	}
	path := "/attacks/" + string(list.Items[0].ID)
	var one fleet.Attack
	f.at(0, red).call("GET", "/v1/tenants/red"+path, nil).want(200).into(&one)
	if one != list.Items[0] {
		t.Errorf("%+v", one)
	}
	var hits apiv1.Page[fleet.Event]
	f.at(0, red).call("GET", "/v1/tenants/red/events?attack="+string(one.ID), nil).want(200).into(&hits)
	if len(hits.Items) != 3 {
		t.Errorf("%d hits", len(hits.Items))
	}
	f.at(0, blue).call("GET", "/v1/tenants/red"+path, nil).want(404)
	f.at(0, blue).call("GET", "/v1/tenants/blue"+path, nil).want(404)
	f.at(0, blue).call("GET", "/v1/tenants/blue/events?attack="+string(one.ID), nil).want(404)
	f.at(0, red).call("GET", "/v1/tenants/red/attacks?cursor=x", nil).want(422)
	if got := f.at(0, blue).call("GET", "/v1/tenants/blue/attacks", nil).want(200).body; string(got) != "{\"items\":[]}\n" {
		t.Errorf("%s", got)
	}
}

func TestEventQuery_Aggregates(t *testing.T) {
	f := open(t, 1)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	now := time.Now()
	for seq := range uint64(6) {
		e := eventAt(seq+1, now.Add(-time.Duration(seq)*time.Minute))
		e.Path = []string{"/a,b", "/c:d"}[seq%2]
		f.putEvent(e, 0)
	}
	query := func(token, tenant string, q url.Values) response {
		return f.at(0, token).call("GET", "/v1/tenants/"+tenant+"/events:query?"+q.Encode(), nil)
	}
	var got apiv1.Page[map[string]any]
	query(red, "red", url.Values{
		"group_by": {"path"}, "select": {"count,blocked"}, "where": {"path:in:/a,b", "path:in:/c:d", "type:eq:sqli"},
		"order_by": {"-count,path"}, "limit": {"1"},
	}).want(200).into(&got)
	if diff := cmp.Diff([]map[string]any{{"path": "/a,b", "count": 3.0, "blocked": 3.0}}, got.Items); diff != "" ||
		got.Next == "" {
		t.Errorf("%s, next %q", diff, got.Next)
	}
	query(blue, "red", nil).want(404)
	var none apiv1.Page[map[string]any]
	query(blue, "blue", url.Values{"where": {"path:in:/c:d"}}).want(200).into(&none)
	if len(none.Items) != 0 {
		t.Errorf("another tenant's events are counted: %v", none.Items)
	}
	for name, q := range map[string]url.Values{
		"group_by": {"group_by": {"body"}}, "where": {"where": {"path"}}, "order_by": {"order_by": {"-path"}},
		"cursor": {"cursor": {"x"}},
	} {
		if a := query(red, "red", q).want(422); a.Field != name {
			t.Errorf("%s: %s", name, a.body)
		}
	}
}

func TestQuery_ListParameters(t *testing.T) {
	f := open(t, 2)
	red := f.at(1, f.tenant("red", ""))
	for seq, path := range []string{"/a,b", "/c", "/d"} {
		e := eventAt(uint64(seq+1), time.Now().Add(-time.Minute))
		e.Path = path
		f.putEvent(e, 1)
	}
	want := []map[string]any{
		{"path": "/c", "type": "sqli", "count": 1.0, "blocked": 1.0},
		{"path": "/a,b", "type": "sqli", "count": 1.0, "blocked": 1.0},
	}
	for name, query := range map[string]string{
		"comma-separated": "group_by=type,path&select=count,blocked&order_by=type,-path",
		"repeated":        "group_by=type&group_by=path&select=count&select=blocked&order_by=type&order_by=-path",
		"mixed":           "group_by=type,path&select=count&select=blocked&order_by=count,type&order_by=-path",
		"empty values":    "group_by=&group_by=type,path&select=count,blocked&order_by=-path&where=",
	} {
		var got apiv1.Page[map[string]any]
		red.call("GET", "/v1/tenants/red/events:query?"+query+"&where=path:in:/a,b&where=path:in:/c",
			nil).want(200).into(&got)
		if diff := cmp.Diff(want, got.Items); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestQuery_RejectsRepeatedScalar(t *testing.T) {
	f := open(t, 2)
	red := f.at(1, f.tenant("red", ""))
	for field, path := range map[string]string{
		"query.type":        "events?type=sqli&type=xss",
		"query.limit":       "hosts?limit=1&limit=2",
		"query.consistency": "hosts?consistency=stale&consistency=linearizable",
		"query.index":       "hosts?index=0&index=0",
	} {
		if got := red.call("GET", "/v1/tenants/red/"+path, nil).want(422); got.Field != field {
			t.Errorf("%s: got field %q, want %q", path, got.Field, field)
		}
	}
}

// A filter that cannot be decoded must not be dropped, because the response would then include every event.
func TestQuery_RejectsMalformedEncoding(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	for _, path := range []string{"events:query?where=path:eq:/100%", "events?host=%zz", "events?type=sqli;host=a"} {
		if got := red.call("GET", "/v1/tenants/red/"+path, nil).want(422); got.Field != "query" {
			t.Errorf("%s: got field %q, want query", path, got.Field)
		}
	}
}

func TestEventExport(t *testing.T) {
	f := open(t, 1)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	now := time.Now()
	var evs []fleet.Event
	for seq := range uint64(250) { // three pages
		e := eventAt(seq+1, now.Add(time.Duration(seq)*time.Millisecond-time.Hour))
		e.Path = []string{"=cmd|' /C calc'!A0", "\t@SUM(1)", " +1", "/plain, \"quoted\"\nline"}[seq%4]
		evs = append(evs, e)
	}
	must(t, f.members[0].events.Put(t.Context(), evs))
	raw := f.at(0, red).call("GET", "/v1/tenants/red/events:export", nil).want(200)
	if ct := raw.header.Get("Content-Type"); ct != "application/x-ndjson" {
		t.Errorf("content type %q", ct)
	}
	var got []fleet.Event
	for line := range bytes.Lines(raw.body) {
		var e fleet.Event
		must(t, json.Unmarshal(line, &e))
		got = append(got, e)
	}
	if diff := cmp.Diff(evs, got); diff != "" {
		t.Error(diff)
	}
	table := f.at(0, red).call("GET", "/v1/tenants/red/events:export?format=csv", nil).want(200)
	rows, err := csv.NewReader(bytes.NewReader(table.body)).ReadAll()
	if err != nil || len(rows) != 251 || rows[0][7] != "path" {
		t.Fatalf("%d rows, %v", len(rows), err)
	}
	for i, row := range rows[1:] {
		for _, cell := range row {
			if text := strings.TrimLeft(cell, " "); text != "" && strings.ContainsRune("=+-@\t", rune(text[0])) {
				t.Errorf("row %d: %q is a formula", i, cell)
			}
		}
		if want := evs[i].Path; strings.TrimPrefix(row[7], "'") != want {
			t.Errorf("row %d: path %q, want %q", i, row[7], want)
		}
	}
	f.at(0, blue).call("GET", "/v1/tenants/red/events:export", nil).want(404)
	f.at(0, red).call("GET", "/v1/tenants/red/events:export?attack=x", nil).want(404)
	if b := f.at(0, blue).call("GET", "/v1/tenants/blue/events:export", nil).want(200).body; len(b) != 0 {
		t.Errorf("another tenant's export: %s", b)
	}
}

func TestEventLedger(t *testing.T) {
	f := open(t, 1)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	now := time.Now()
	var evs []fleet.Event
	for i := range uint64(4) {
		e := eventAt(i+1, now)
		e.Tenant, e.NodeID = []fleet.TenantID{"red", "blue"}[i%2], []fleet.NodeID{"n1", "n2"}[i/2]
		e.Seq, e.DetectedTotal = 1+i%2, 1
		e.ID = fleet.NewEventID(e.NodeID, e.Boot, e.Seq)
		evs = append(evs, e)
	}
	must(t, f.members[0].events.Put(t.Context(), evs))
	const path = "/v1/events/ledger"
	read := func(token, query string) []fleet.EventLedger {
		t.Helper()
		var p apiv1.Page[fleet.EventLedger]
		f.at(0, token).call("GET", path+query, nil).want(200).into(&p)
		return p.Items
	}
	if got := read(red, ""); len(got) != 2 || got[0].Tenant != "red" || got[0].Node != "n1" || !got[0].Balanced ||
		got[0].Explanation != "balanced" || got[1].Node != "n2" {
		t.Errorf("%+v", got)
	}
	if got := read(red, "?node=n2"); len(got) != 1 {
		t.Errorf("filtered by node: got %+v", got)
	}
	var all []fleet.EventLedger
	cursor := ""
	for range 4 {
		var p apiv1.Page[fleet.EventLedger]
		f.op().call("GET", path+"?limit=1&cursor="+cursor, nil).want(200).into(&p)
		all, cursor = append(all, p.Items...), p.Next
	}
	if len(all) != 4 || cursor != "" || all[0].Tenant != "blue" || all[3].Tenant != "red" || all[3].Node != "n2" {
		t.Errorf("operator pages: got %+v, next cursor %q", all, cursor)
	}
	f.at(0, blue).call("GET", path+"?tenant=red", nil).want(404)
	f.at(0, "").call("GET", path, nil).want(401)
}

func TestEventPeers_MembersOnly(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	now := time.Now()
	var want []fleet.Event
	for seq := range uint64(3) {
		e := eventAt(seq+1, now.Add(-time.Minute))
		want = append(want, e)
		f.putEvent(e, 0)
	}
	const inventory, part = "/v1/cluster/events/inventory", "/v1/cluster/events/part?node=n1&boot=b1&from=2&to=900"
	member := f.at(0, "", f.memberCert("m2"))
	var boots apiv1.Page[events.BootWatermark]
	member.call("GET", inventory, nil).want(200).into(&boots)
	if len(boots.Items) != 1 || boots.Items[0].Node != "n1" || boots.Items[0].Through != 3 {
		t.Errorf("%+v", boots)
	}
	member.call("GET", inventory+"?node=n1&boot=b1", nil).want(200).into(&boots)
	if len(boots.Items) != 0 {
		t.Errorf("after the last page: got %+v", boots)
	}
	var got events.Part
	member.call("GET", part, nil).want(200).into(&got)
	if diff := cmp.Diff(events.Part{Events: want[1:], Through: 201}, got); diff != "" {
		t.Error(diff)
	}
	member.call("GET", "/v1/cluster/events/part?node=n1&boot=b1&from=3&to=2", nil).want(422)
	for _, path := range []string{inventory, part} {
		f.op().call("GET", path, nil).want(403)
		f.at(0, red).call("GET", path, nil).want(403)
		f.at(0, "", f.nodeCert("n1")).call("GET", path, nil).want(403)
		f.at(0, "").call("GET", path, nil).want(401)
	}
}
