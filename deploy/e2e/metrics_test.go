package e2e_test

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// untriggeredMetrics lists the metrics that this test cannot trigger, with the tests that cover them.
var untriggeredMetrics = map[string]string{
	"edgefleet_waf_errors_total":           "edgenode/waf, a panic during inspection",
	"edgefleet_proxy_denied_total":         "edgenode/proxy, lists and rate limits",
	"edgefleet_tenant_rollout_steps_total": "controlplane/leader/rollouts; also covered by the demo",
	"edgefleet_waf_rule_panics_total":      "edgenode/waf, a panic of a tenant's rule",
}

// scrape returns the /metrics response of a process.
func scrape(t *testing.T, address string) []byte {
	t.Helper()
	res, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		t.Fatalf("scrape %s: %s, %v", address, res.Status, err)
	}
	return b
}

// adminAddresses returns the admin listener of every member and node, by ID.
func (f *devFleet) adminAddresses() map[string]string {
	out := map[string]string{}
	for _, m := range f.Members {
		host, _, _ := strings.Cut(m.API, ":")
		out[m.ID] = host + ":8444"
	}
	for _, e := range f.Edges {
		out[e.ID] = e.Address + ":8444"
	}
	return out
}

// addEmitted adds the names of the Edgefleet metrics in a scrape to names.
func addEmitted(names map[string]bool, scraped []byte) {
	for line := range bytes.Lines(scraped) {
		if !bytes.HasPrefix(line, []byte("edgefleet_")) {
			continue
		}
		name := string(line[:bytes.IndexAny(line, "{ ")])
		names[name] = true
		names[strings.TrimSuffix(name, "_count")] = true // for histograms
	}
}

func TestMetrics_MatchRegistry(t *testing.T) {
	t.Parallel()
	f := sharedFleet(t)
	f.triggerMetrics(t)
	var missing []string
	defer func() {
		if t.Failed() {
			t.Logf("no process emits %v", missing)
		}
	}()
	eventually(t, "every registered metric is emitted", func() bool {
		names := map[string]bool{}
		for _, address := range f.adminAddresses() {
			addEmitted(names, scrape(t, address))
		}
		missing = nil
		for _, m := range observability.Metrics() {
			if _, ok := untriggeredMetrics[m.Name]; !names[m.Name] && !ok {
				missing = append(missing, m.Name)
			}
		}
		return len(missing) == 0
	})
	all := f.adminAddresses()
	if len(all) != len(f.Members)+len(f.Edges) {
		t.Fatalf("admin listeners %v", all)
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if err := observability.CheckExposition(bytes.NewReader(scrape(t, all[name]))); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// triggerMetrics causes the events that an idle fleet lacks: rejections, origin failures and a body that exceeds the
// inspection limit.
func (f *devFleet) triggerMetrics(t *testing.T) {
	t.Helper()
	const broken fleet.HostName = "broken.shop.example"
	f.attemptZoneTransfer(t)
	f.addHost(t, broken, "http://127.0.0.9:9")
	for i, v := range f.edgeClients(t, broken) {
		// ACME challenges are forwarded to the origin before the host has a certificate, for the customer's ACME
		// client.
		eventually(t, "the node knows the host", func() bool {
			status, _, err := v.get(t.Context(), "http", "/.well-known/acme-challenge/x")
			return err == nil && status == http.StatusBadGateway
		})
		if _, _, err := v.get(t.Context(), "https", "/"); err == nil {
			t.Error("a host without a certificate was served over TLS")
		}
		demo := f.edgeClients(t, f.Host)[i]
		demo.expect(t, http.StatusForbidden, attack(marker("metrics")))
		demo.post(t, strings.NewReader("order="+strings.Repeat("tea ", 40<<10)))
		unknown := newEdgeClient(t, "unknown.example", f.Edges[i].Address, nil)
		if status, _, err := unknown.get(t.Context(), "http", "/"); err != nil || status != http.StatusMisdirectedRequest {
			t.Errorf("an unknown host: %d %v", status, err)
		}
	}
}

// attemptZoneTransfer requests an unauthorized zone transfer, which must be refused.
func (f *devFleet) attemptZoneTransfer(t *testing.T) {
	t.Helper()
	host, _, _ := strings.Cut(f.Members[0].API, ":")
	q := new(dns.Msg)
	q.SetAxfr(string(devfleet.Zone) + ".")
	answer, _, err := (&dns.Client{Net: "tcp"}).ExchangeContext(t.Context(), q, host+":8053")
	if err != nil || answer.Rcode != dns.RcodeRefused {
		t.Errorf("unauthorized zone transfer: got %v %v, want REFUSED", answer, err)
	}
}

// post uploads a form.
func (v edgeClient) post(t *testing.T, body io.Reader) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, fmt.Sprintf("https://%s:8443/upload", v.host), body)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("User-Agent", "edgefleet-e2e/1.0")
	req.Header.Set("Accept", "*/*")
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	res, err := v.http.Do(req)
	if err != nil {
		t.Error(err)
		return
	}
	_ = res.Body.Close()
}
