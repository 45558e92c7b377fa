package delivery_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	collector "go.opentelemetry.io/proto/otlp/collector/logs/v1"
	"google.golang.org/protobuf/proto"

	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/fleet"
)

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

// receiver returns a Receiver that may dial loopback and trusts server.
func receiver(url string, server *httptest.Server) delivery.Receiver {
	r := delivery.Receiver{
		Tenant: "acme", Spec: fleet.IntegrationSpec{Format: fleet.FormatJSON},
		Secret: fleet.IntegrationSecret{URL: url}, Allowed: loopback,
	}
	if server != nil && server.Certificate() != nil {
		r.Spec.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	}
	return r
}

func events(n int) (evs []fleet.Event) {
	for i := range n {
		e := delivery.Sample("acme", time.Now())
		e.Seq = uint64(i + 1)
		e.ID = fleet.NewEventID(e.NodeID, e.Boot, e.Seq)
		evs = append(evs, e)
	}
	return evs
}

func TestWebhook_Signature(t *testing.T) {
	oldKey, newKey := delivery.NewSigningKey(), delivery.NewSigningKey()
	oldKey.Until = time.Now().Add(time.Hour)
	var got []fleet.Event
	server := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		for name, k := range map[string]fleet.SigningKey{"old": oldKey, "new": newKey} {
			wh, err := standardwebhooks.NewWebhook(delivery.SecretText(k))
			if err != nil {
				t.Fatal(err)
			}
			if err := wh.Verify(body, r.Header); err != nil {
				t.Errorf("the %s secret does not verify: %v", name, err)
			}
			if wh.Verify(append(body, ' '), r.Header) == nil {
				t.Error("a modified body also verifies")
			}
		}
		if r.Header.Get("Authorization") != "Bearer x" || r.Header.Get("Webhook-Id") != "msg_1" {
			t.Errorf("headers %v", r.Header)
		}
		if err := json.Unmarshal(body, &got); err != nil {
			t.Error(err)
		}
	}))
	defer server.Close()
	r := receiver(server.URL+"/hook", server)
	r.Secret.Keys, r.Secret.Headers = []fleet.SigningKey{newKey, oldKey}, map[string]string{"Authorization": "Bearer x"}
	evs := events(3)
	if out := delivery.Send(t.Context(), r, delivery.Batch{ID: "msg_1", Events: evs}, time.Now()); !out.OK ||
		out.Status != http.StatusOK {
		t.Fatalf("%+v", out)
	}
	if diff := cmp.Diff(evs, got); diff != "" {
		t.Error(diff)
	}
}

func TestWebhook_SkipsExpiredKey(t *testing.T) {
	expired, good := delivery.NewSigningKey(), delivery.NewSigningKey()
	expired.Until = time.Now().Add(-time.Second)
	server := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if n := len(strings.Fields(r.Header.Get("Webhook-Signature"))); n != 1 {
			t.Errorf("got %d signatures, want 1", n)
		}
	}))
	defer server.Close()
	r := receiver(server.URL, server)
	r.Secret.Keys = []fleet.SigningKey{good, expired}
	if out := delivery.Send(t.Context(), r, delivery.Batch{ID: "m", Events: events(1)}, time.Now()); !out.OK {
		t.Errorf("%+v", out)
	}
}

func TestSend_Outcomes(t *testing.T) {
	var inner atomic.Int32
	private := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { inner.Add(1) }))
	defer private.Close()
	for name, test := range map[string]struct {
		status int
		header string
		want   delivery.Outcome
	}{
		"accepted":     {204, "", delivery.Outcome{OK: true, Status: 204}},
		"gone":         {410, "", delivery.Outcome{Status: 410, Gone: true, Reason: "410"}},
		"server error": {500, "", delivery.Outcome{Status: 500, Reason: "server error"}},
		"unauthorized": {401, "", delivery.Outcome{Status: 401, Reason: "credentials"}},
		"redirect":     {307, private.URL, delivery.Outcome{Status: 307, Reason: "redirect, which is not followed"}},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", test.header)
				w.WriteHeader(test.status)
				_, _ = io.WriteString(w, strings.Repeat("untrusted response ", 20)) // 204 has no body
			}))
			defer server.Close()
			out := delivery.Send(t.Context(), receiver(server.URL, server), delivery.Batch{ID: "m", Events: events(1)},
				time.Now())
			if !strings.Contains(out.Reason, test.want.Reason) || strings.Contains(out.Reason, "untrusted") {
				t.Errorf("reason %q", out.Reason)
			}
			if out.Reason = test.want.Reason; out != test.want {
				t.Errorf("got %+v, want %+v", out, test.want)
			}
		})
	}
	if inner.Load() != 0 {
		t.Error("a redirect was followed")
	}
}

func TestSend_Timeout(t *testing.T) {
	release := make(chan struct{})
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release }))
	defer server.Close()
	defer close(release)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	out := delivery.Send(ctx, receiver(server.URL, server), delivery.Batch{ID: "m", Events: events(1)}, time.Now())
	if out.OK || out.Reason != "the receiver did not respond in time" {
		t.Errorf("%+v", out)
	}
}

// A name can resolve differently after validation, so the dialed address must be checked.
func TestSend_BlocksForbiddenAddresses(t *testing.T) {
	var reached atomic.Int32
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { reached.Add(1) }))
	defer server.Close()
	plain, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = plain.Close() }()
	go func() {
		for c, err := plain.Accept(); err == nil; c, err = plain.Accept() {
			reached.Add(1)
			_ = c.Close()
		}
	}()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	for _, url := range []string{
		server.URL, "https://localhost:" + port, "syslog+tcp://" + plain.Addr().String(),
		"syslog+tls://localhost:" + port, "otlp+http://" + plain.Addr().String(),
		"mattermost://localhost:" + port + "/token", "ntfy://localhost:" + port + "/topic",
		"rocketchat://localhost:" + port + "/a/b", "https://169.254.169.254/latest/meta-data",
	} {
		r := receiver(url, server)
		r.Spec.Format = ""
		if target, err := fleet.ParseIntegrationTarget(url); err != nil {
			t.Fatal(url, err)
		} else {
			r.Spec.Format = target.Kind.DefaultFormat()
		}
		r.Allowed = nil
		out := delivery.Send(t.Context(), r, delivery.Batch{ID: "m", Events: events(1)}, time.Now())
		if out.OK || !strings.Contains(out.Reason, "target address") {
			t.Errorf("%s: %+v", url, out)
		}
		r.Allowed, r.EdgeAddrs = loopback, []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("::1")}
		if out := delivery.Send(t.Context(), r, delivery.Batch{ID: "m", Events: events(1)}, time.Now()); out.OK {
			t.Errorf("%s: the edge itself was dialed", url)
		}
	}
	if n := reached.Load(); n != 0 {
		t.Errorf("got %d connections, want 0", n)
	}
}

func TestSend_Syslog(t *testing.T) {
	cert := httptest.NewTLSServer(nil)
	defer cert.Close()
	for _, scheme := range []string{"syslog+tls", "syslog+tcp"} {
		t.Run(scheme, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			if scheme == "syslog+tls" {
				ln = tls.NewListener(ln, &tls.Config{Certificates: cert.TLS.Certificates, MinVersion: tls.VersionTLS12})
			}
			defer func() { _ = ln.Close() }()
			got := make(chan []string, 1)
			go func() { got <- frames(ln) }()
			r := receiver(scheme+"://"+ln.Addr().String(), cert)
			r.Spec.Format = fleet.FormatCEF
			evs := events(3)
			if out := delivery.Send(t.Context(), r, delivery.Batch{ID: "m", Events: evs}, time.Now()); !out.OK {
				t.Fatalf("%+v", out)
			}
			messages := <-got
			if len(messages) != len(evs) {
				t.Fatalf("%d messages: %q", len(messages), messages)
			}
			for i, m := range messages {
				want := "<34>1 " + evs[i].Time.UTC().Format("2006-01-02T15:04:05.000000Z") +
					" test edgefleet - sqli - CEF:0|Edgefleet|Edge|1|sqli|SQL injection|10|"
				if !strings.HasPrefix(m, want) || !strings.Contains(m, "externalId="+string(evs[i].ID)) {
					t.Errorf("got  %s\nwant %s…", m, want)
				}
			}
		})
	}
}

// frames reads octet-counted messages from a single connection.
func frames(ln net.Listener) (out []string) {
	c, err := ln.Accept()
	if err != nil {
		return nil
	}
	defer func() { _ = c.Close() }()
	for r := bufio.NewReader(c); ; {
		size, err := r.ReadString(' ')
		if err != nil {
			return out
		}
		n, err := strconv.Atoi(strings.TrimSpace(size))
		b := make([]byte, n)
		if err != nil {
			return append(out, "no count: "+size)
		}
		if _, err := io.ReadFull(r, b); err != nil {
			return append(out, "cut off")
		}
		out = append(out, string(b))
	}
}

func TestSend_OTLP(t *testing.T) {
	var got collector.ExportLogsServiceRequest
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil || r.URL.Path != "/v1/logs" || r.Header.Get("Content-Type") != "application/x-protobuf" {
			t.Errorf("%v %s %v", err, r.URL, r.Header)
		}
		if err := proto.Unmarshal(body, &got); err != nil {
			t.Error(err)
		}
	}))
	defer server.Close()
	evs := events(2)
	evs[0].Payloads = []string{"\xff"}
	if out := delivery.Send(t.Context(), receiver("otlp+"+server.URL, nil), delivery.Batch{ID: "m", Events: evs},
		time.Now()); !out.OK {
		t.Fatalf("%+v", out)
	}
	records := got.GetResourceLogs()[0].GetScopeLogs()[0].GetLogRecords()
	if len(records) != 2 || records[1].GetTimeUnixNano() != uint64(evs[1].Time.UnixNano()) {
		t.Fatalf("%v", records)
	}
	found := map[string]string{}
	for _, a := range records[1].GetAttributes() {
		found[a.GetKey()] = a.GetValue().GetStringValue()
	}
	if found["edgefleet.event.id"] != string(evs[1].ID) || found["client.address"] != "192.0.2.7" {
		t.Errorf("%v", found)
	}
}

func TestSend_ChatOmitsRequestContent(t *testing.T) {
	var bodies []string
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		bodies = append(bodies, string(b))
		_, _ = io.WriteString(w, "{}") // as ntfy does
	}))
	defer server.Close()
	evs := events(12)
	for i := range evs {
		evs[i].Path, evs[i].Payloads, evs[i].Parameter = "/<!channel>", []string{"<!channel>"}, "<!channel>"
	}
	host := strings.TrimPrefix(server.URL, "https://")
	for _, url := range []string{
		"mattermost://" + host + "/token", "ntfy://" + host + "/topic", "rocketchat://" + host + "/a/b",
	} {
		bodies = nil
		r := receiver(url, server)
		if err := delivery.CheckService(r); err != nil {
			t.Error(url, err)
		}
		if out := delivery.Send(t.Context(), r, delivery.Batch{ID: "m", Events: evs}, time.Now()); !out.OK {
			t.Errorf("%s: %+v", url, out)
		}
		if len(bodies) != 1 ||
			!strings.Contains(bodies[0], "shop.example.com: SQL injection 12; 12 of 12 blocked, from 1 addresses") ||
			strings.Contains(bodies[0], "channel>") {
			t.Errorf("%s: %q", url, bodies)
		}
	}
}

func TestCheckService(t *testing.T) {
	for url, ok := range map[string]bool{
		"slack://hook:WNA3PBYV6-F20DUQND3RQ-Webc4MAvoacrpPakR8phF0zi@webhook": true,
		"discord://token@1234567890":                                          true,
		"pagerduty://events.pagerduty.com/eb243592faa24ba2a5511afdf565c889":   true, "pushover://shoutrrr:token@user/": true,
		"slack://xoxb:123456789012-1234567890123-4mt0t4l1YL3g1T5L4cK70k3N@C001CH4NN3L": false, "slack://": false,
		"discord://x": false,
	} {
		err := delivery.CheckService(delivery.Receiver{Secret: fleet.IntegrationSecret{URL: url}})
		if (err == nil) != ok {
			t.Errorf("%s: %v", url, err)
		}
		if err != nil && strings.Contains(err.Error(), "xoxb") {
			t.Errorf("error %q leaks a secret", err)
		}
	}
}

func TestCheck(t *testing.T) {
	lookup := func(_ context.Context, _, host string) ([]netip.Addr, error) {
		if host == "gone.example.com" {
			return nil, &net.DNSError{IsNotFound: true}
		}
		return []netip.Addr{netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("10.0.0.1")}, nil
	}
	for url, want := range map[string]string{
		"https://203.0.113.7/hook": "", "https://10.0.0.1": "--allow-target 10.0.0.0/8",
		"https://[::ffff:127.0.0.1]": "not public", "https://half.example.com": "not public",
		"https://gone.example.com": "not in DNS", "syslog+tls://169.254.169.254": "never allowed",
		"https://198.51.100.9": "the edge itself", "slack://a": "",
	} {
		r := delivery.Receiver{
			Secret: fleet.IntegrationSecret{URL: url}, EdgeAddrs: []netip.Addr{netip.MustParseAddr("198.51.100.9")},
		}
		err := delivery.Check(t.Context(), r, lookup)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", url, err, want)
		}
	}
}

func TestSend_UntrustedCA(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	r := receiver(server.URL+"/secret-path", nil)
	out := delivery.Send(t.Context(), r, delivery.Batch{ID: "m", Events: events(1)}, time.Now())
	if out.OK || !strings.Contains(out.Reason, "untrusted CA") || strings.Contains(out.Reason, "secret-path") {
		t.Errorf("%+v", out)
	}
}

func TestMessage_Notices(t *testing.T) {
	trigger := fleet.Trigger{ID: "t1", Tenant: "acme", Spec: fleet.TriggerSpec{Count: fleet.CountHits, WindowSeconds: 60}}
	notice := func(last byte) fleet.Event {
		return trigger.Notice(fleet.Suspect{Address: fmt.Sprintf("192.0.2.%d", last), Count: 3}, fleet.Event{}, noon)
	}
	got := delivery.Message(delivery.Batch{Events: []fleet.Event{notice(1)}})
	if want := "Edgefleet: trigger t1, 192.0.2.1: 3 hits within 1m0s"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	incident := fleet.Incident{
		ID: "in-1", IncidentSpec: fleet.IncidentSpec{Title: "the shop is slow", Severity: fleet.FindingHigh},
		State: fleet.IncidentOpen,
	}
	got = delivery.Message(delivery.Batch{Events: []fleet.Event{incident.Notice("acme")}})
	if want := "Edgefleet: incident in-1: the shop is slow (open)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	b := delivery.Batch{Events: []fleet.Event{delivery.Sample("acme", noon)}}
	for i := range 7 {
		b.Events = append(b.Events, notice(byte(i)))
	}
	got = delivery.Message(b)
	if !strings.Contains(got, "192.0.2.4: 3 hits within 1m0s\nand 2 more notices\n1 malicious requests") {
		t.Errorf("%q", got)
	}
}
