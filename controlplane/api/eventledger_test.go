package api_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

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
		var p client.Page[fleet.EventLedger]
		f.at(0, token).call("GET", path+query, nil).want(200).into(&p)
		return p.Items
	}
	if got := read(red, ""); len(got) != 2 || got[0].Tenant != "red" || got[0].Node != "n1" || !got[0].Balanced || got[0].Explanation != "balances" || got[1].Node != "n2" {
		t.Errorf("%+v", got)
	}
	if got := read(red, "?node=n2"); len(got) != 1 {
		t.Errorf("of one node: %+v", got)
	}
	var all []fleet.EventLedger
	cursor := ""
	for range 4 {
		var p client.Page[fleet.EventLedger]
		f.op().call("GET", path+"?limit=1&cursor="+cursor, nil).want(200).into(&p)
		all, cursor = append(all, p.Items...), p.Next
	}
	if len(all) != 4 || cursor != "" || all[0].Tenant != "blue" || all[3].Tenant != "red" || all[3].Node != "n2" {
		t.Errorf("pages of an operator: %+v, then %q", all, cursor)
	}
	f.at(0, blue).call("GET", path+"?tenant=red", nil).want(404)
	f.at(0, "").call("GET", path, nil).want(401)
}
