package api_test

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// closedTarget creates an integration that points at a closed port, and returns caller.
func (f *fixture) closedTarget(tenant string, caller testClient) testClient {
	f.t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(f.t, err)
	must(f.t, ln.Close())
	caller.call("PATCH", "/v1/tenants/"+tenant, `{"allowed_targets":["127.0.0.0/8"]}`).want(200)
	caller.call("POST", "/v1/tenants/"+tenant+"/integrations",
		apiv1.IntegrationCreate{ID: "closed", URL: "https://" + ln.Addr().String()}).want(201)
	return caller
}

func TestIntegration_HidesSecrets(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	var created apiv1.IntegrationCreated
	in := apiv1.IntegrationCreate{
		ID: "siem", URL: "https://user:pa55word@203.0.113.9/t0ken?key=k3y",
		Headers: map[string]string{"Authorization": "Bearer b3arer"},
	}
	red.call("POST", "/v1/tenants/red/integrations", in).want(201).into(&created)
	if !strings.HasPrefix(created.Secret, "whsec_") || created.Target != "https://203.0.113.9/…" {
		t.Errorf("%+v", created)
	}
	var rotated apiv1.IntegrationCreated
	red.call("POST", "/v1/tenants/red/integrations/siem/rotate",
		apiv1.IntegrationRotate{Overlap: "1h"}).want(200).into(&rotated)
	if rotated.Secret == created.Secret || rotated.Secret == "" {
		t.Error("rotation returned no new secret")
	}
	var seen []byte
	for _, path := range []string{"", "/siem", "/siem/deliveries"} {
		seen = append(seen, red.call("GET", "/v1/tenants/red/integrations"+path, nil).want(200).body...)
	}
	for _, e := range f.audit() {
		seen = append(append(seen, e.Before...), e.After...)
	}
	for _, secret := range []string{"pa55word", "t0ken", "k3y", "b3arer", created.Secret[6:], rotated.Secret[6:]} {
		if strings.Contains(string(seen)+f.members[0].logs.String(), secret) {
			t.Errorf("secret %s leaked", secret)
		}
	}
	other := red.with("If-Match", "*")
	url := "https://203.0.113.10/"
	if a := other.call("PATCH", "/v1/tenants/red/integrations/siem",
		apiv1.IntegrationUpdate{URL: &url}).want(422); !strings.Contains(a.Detail, "headers") {
		t.Errorf("got %s, want an error about headers", a.body)
	}
	other.call("PATCH", "/v1/tenants/red/integrations/siem",
		apiv1.IntegrationUpdate{URL: &url, Headers: &map[string]string{}}).want(200)
}

func TestIntegration_RejectsForbiddenReceivers(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	create := func(url string) response {
		return red.call("POST", "/v1/tenants/red/integrations", apiv1.IntegrationCreate{ID: "siem", URL: url})
	}
	for url, want := range map[string]string{
		"https://127.0.0.1:8443": "--allow-target", "https://169.254.169.254/": "never allowed",
		"http://203.0.113.9": "use https", "telegram://token@telegram": "unsupported URL scheme",
		"otlp+http://[::1]:4318": "--allow-target", "generic://10.0.0.1": "unsupported URL scheme",
		"syslog+tls://10.1.1.1": "--allow-target",
	} {
		if a := create(url).want(422); !strings.Contains(a.Detail, want) {
			t.Errorf("%s: %s", url, a.body)
		}
	}
	red.call("PATCH", "/v1/tenants/red", `{"allowed_targets":["10.0.0.0/8"]}`).want(403)
	f.op().with("If-Match", "*").call("PATCH", "/v1/tenants/red", `{"allowed_targets":["10.0.0.0/8"]}`).want(200)
	create("syslog+tls://10.1.1.1").want(201)
}

func TestIntegration_RequiresEventsRead(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", "")
	var writer apiv1.TokenCreated
	f.op().call("POST", "/v1/tenants/red/tokens",
		apiv1.TokenCreate{Permissions: []fleet.Permission{fleet.PermRulesWrite}}).want(201).into(&writer)
	in := apiv1.IntegrationCreate{ID: "siem", URL: "https://203.0.113.9"}
	if a := f.at(0, writer.Secret).call("POST", "/v1/tenants/red/integrations",
		in).want(403); !strings.Contains(a.Detail, "events:read") {
		t.Errorf("%s", a.body)
	}
}

func TestIntegration_TestDelivery(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", "")
	op := f.op().with("If-Match", "*")
	got := make(chan http.Header, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got <- r.Header }))
	defer server.Close()
	f.closedTarget("red", op)
	var closed, open apiv1.IntegrationTestResult
	op.call("POST", "/v1/tenants/red/integrations/closed/test", nil).want(200).into(&closed)
	if closed.OK || !strings.Contains(closed.Reason, "connection was refused") {
		t.Errorf("%+v", closed)
	}
	op.call("POST", "/v1/tenants/red/integrations",
		apiv1.IntegrationCreate{ID: "otlp", URL: "otlp+" + server.URL, Headers: map[string]string{"X-Key": "k"}}).want(201)
	op.call("POST", "/v1/tenants/red/integrations/otlp/test", nil).want(200).into(&open)
	if h := <-got; !open.OK || open.Status != 200 || h.Get("X-Key") != "k" {
		t.Errorf("%+v, %v", open, h)
	}
}

func TestIntegration_Replay(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	red.call("POST", "/v1/tenants/red/integrations",
		apiv1.IntegrationCreate{ID: "siem", URL: "https://203.0.113.9"}).want(201)
	const path = "/v1/tenants/red/integrations/siem/replay"
	red.call("POST", path, apiv1.ReplayRequest{}).want(422)
	red.call("POST", path, apiv1.ReplayRequest{Delivery: "msg_none"}).want(404)
	red.call("POST", path, apiv1.ReplayRequest{
		Since: time.Now().Add(-time.Hour), Until: time.Now().Add(-2 * time.Hour),
	}).want(422)
	red.call("POST", path, apiv1.ReplayRequest{Since: time.Now().Add(-time.Hour)}).want(200)
	// the first replay is still running
	red.call("POST", path, apiv1.ReplayRequest{Since: time.Now().Add(-time.Hour)}).want(409)
}
