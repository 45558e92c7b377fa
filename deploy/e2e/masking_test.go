package e2e_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask/masktest"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// A secret under nested formats reaches no spool, NATS message, event store, log, trace or integration. A harmless
// value in a matched parameter must reach them, which shows that the search looks in the right places.
func TestMasking_NestedSecretsStayOnNode(t *testing.T) {
	if testing.Short() {
		t.Skip("starts its own fleet")
	}
	const classControl, control = "control", "visiblecontrolvalue"
	collector := newCollector(t)
	s := newLoadedFleet(t, "--otlp", collector.url).startCapture(collector)
	s.addWebhook()
	s.addValue(classControl, "in a matched value", []byte(control))

	// Every request yields an event, and the rules match containers as well as the values inside them.
	for _, spec := range []fleet.RuleSpec{
		{Kind: fleet.RuleRegex, Pattern: `(?s).*` + masktest.Marker + `.*`, AttackType: fleet.AttackCustom},
		{Kind: fleet.RuleRegex, Pattern: `(?s)^/shop.*`, Point: fleet.Point{{"uri"}}, AttackType: fleet.AttackCustom},
	} {
		if _, err := s.tenant(t).CreateRule(t.Context(), s.Tenant, apiv1.RuleCreate{Spec: spec}); err != nil {
			t.Fatal(err)
		}
	}
	for _, v := range s.clients {
		eventually(t, v.edge+" applies the rules", func() bool {
			status, _, err := v.get(t.Context(), "https", "/shop")
			return err == nil && status == http.StatusForbidden
		})
	}

	// Each request has its own client address, because the spool only counts repeated hits of one client.
	const clients = "127.200."
	pending := map[string]bool{}
	send := func(name string, in request.Input) {
		n := len(pending)
		ip := fmt.Sprintf("%s%d.%d", clients, n/250, 1+n%250)
		pending[ip] = true
		if status := s.clients[n%len(s.clients)].sendFrom(t, ip, in); status != http.StatusForbidden {
			t.Fatalf("%s: status %d, want %d", name, status, http.StatusForbidden)
		}
	}
	send(classControl, request.Input{
		Method: http.MethodGet, URI: "/?q=" + control + "+" + masktest.Marker, Header: http.Header{},
	})
	for _, c := range slices.Concat(masktest.Cases(0, 2), masktest.Cases(1, 47), masktest.Cases(2, 1009)) {
		s.addValue(classCustomer, c.Name, []byte(c.Secret))
		send(c.Name, c.Input)
	}

	var stored []fleet.Event
	eventually(t, "every request has a stored event", func() bool {
		stored, _ = s.tenant(t).ListEvents(t.Context(), s.Tenant, client.EventFilter{})
		// Events from before this test's requests can predate the integration.
		stored = slices.DeleteFunc(stored, func(e fleet.Event) bool { return !strings.HasPrefix(e.ClientIP, clients) })
		for _, e := range stored {
			delete(pending, e.ClientIP)
		}
		return len(pending) == 0 && len(stored) > 0
	})
	undelivered := slices.Clone(stored)
	eventually(t, "all events reached the webhook", func() bool {
		undelivered = slices.DeleteFunc(undelivered, func(e fleet.Event) bool { return s.receiver.received(string(e.ID)) })
		return len(undelivered) == 0
	})
	eventually(t, "the nodes exported spans", func() bool { return collector.has("/v1/traces", "malicious request") })
	listed, err := json.Marshal(stored)
	if err != nil {
		t.Fatal(err)
	}
	s.capture("api", listed)

	var controls []string
	for _, f := range s.search() {
		switch f.Class {
		case classCustomer:
			t.Errorf("a secret left the node: %v", f)
		case classControl:
			controls = append(controls, f.Where)
		}
	}
	for _, place := range []string{"spool", "nats", "events", "api", "webhook"} {
		if !slices.ContainsFunc(controls, func(where string) bool { return strings.Contains(where, place) }) {
			t.Errorf("the control value was found in %q, want also in %q", controls, place)
		}
	}
}

// sendFrom sends a request from a loopback address and returns the status.
func (v edgeClient) sendFrom(t *testing.T, ip string, in request.Input) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), in.Method, "https://"+net.JoinHostPort(v.host, "8443")+in.URI,
		bytes.NewReader(in.Body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header = in.Header
	transport := v.http.Transport.(*http.Transport).Clone()
	transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return dialerFrom(ip).DialContext(ctx, network, net.JoinHostPort(v.edge, "8443"))
	}
	res, err := (&http.Client{Transport: transport, Timeout: waitTimeout}).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	_ = res.Body.Close()
	return res.StatusCode
}
