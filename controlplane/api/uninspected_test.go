package api_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestHostShow_Uninspected(t *testing.T) {
	const path = "/v1/tenants/acme/hosts/www.acme.example"
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	var host client.HostView
	create := client.HostCreate{Name: "www.acme.example", Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}}
	acme.call("POST", "/v1/tenants/acme/hosts", create).want(201).into(&host)
	if host.Uninspected != nil {
		t.Errorf("without overload: got %+v, want nil", host.Uninspected)
	}

	now := time.Now().UTC().Truncate(time.Second)
	for _, tc := range []struct {
		mode      fleet.Mode
		timeout   fleet.FailAction
		forwarded uint64
		advice    string
	}{
		{fleet.ModeMonitoring, fleet.FailClose, 3, "events may be missing"},
		{fleet.ModeBlock, fleet.FailOpen, 3, "fleetctl host set www.acme.example --fail timeout=close"},
		{fleet.ModeBlock, fleet.FailClose, 3, "attacks may have reached the origin while"},
		{fleet.ModeBlock, fleet.FailClose, 0, "rate limit rule"},
	} {
		f.uninspected = fleet.Uninspected{Forwarded: tc.forwarded, Rejected: 5, Since: now.Add(-time.Minute), Last: now}
		acme.call("PATCH", path, client.HostUpdate{Mode: &tc.mode, FailPolicy: &fleet.FailPolicy{Timeout: tc.timeout}}).want(200)
		acme.call("GET", path, nil).want(200).into(&host)
		if got := host.Uninspected; got == nil || got.Uninspected != f.uninspected || !strings.Contains(got.Advice, tc.advice) {
			t.Errorf("mode %s, timeout=%s: got %+v, want %+v with advice %q", tc.mode, tc.timeout, got, f.uninspected, tc.advice)
		}
	}
}
