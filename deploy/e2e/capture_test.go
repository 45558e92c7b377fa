package e2e_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// dialerFrom returns a dialer with the given source address.
func dialerFrom(ip string) *net.Dialer {
	return &net.Dialer{Timeout: 5 * time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(ip)}}
}

// collector records raw OTLP/HTTP exports.
type collector struct {
	url string
	mu  sync.Mutex
	// bodies holds the request bodies by URL path.
	bodies map[string]*bytes.Buffer
}

func newCollector(t *testing.T) *collector {
	t.Helper()
	c := &collector{bodies: map[string]*bytes.Buffer{}}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		in := io.Reader(r.Body)
		if r.Header.Get("Content-Encoding") == "gzip" {
			packed, err := gzip.NewReader(r.Body)
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			in = packed
		}
		b, err := io.ReadAll(in)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.bodies[r.URL.Path] == nil {
			c.bodies[r.URL.Path] = &bytes.Buffer{}
		}
		_, _ = c.bodies[r.URL.Path].Write(b) // never fails
		w.Header().Set("Content-Type", "application/x-protobuf")
	}))
	c.url = srv.URL
	t.Cleanup(srv.Close)
	return c
}

// all returns a copy of the bodies by URL path.
func (c *collector) all() map[string][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := map[string][]byte{}
	for path, b := range c.bodies {
		out[path] = bytes.Clone(b.Bytes())
	}
	return out
}

// has reports whether the bodies sent to path contain all of the words.
func (c *collector) has(path string, words ...string) bool {
	b := c.all()[path]
	for _, w := range words {
		if !bytes.Contains(b, []byte(w)) {
			return false
		}
	}
	return len(b) > 0
}

// tap records every NATS message. It is a NATS server without streams that joins the members' cluster with a member's
// certificate.
type tap struct {
	mu       sync.Mutex
	messages bytes.Buffer
	subjects map[string]int
}

func newTap(t *testing.T, f *devFleet, data string, cluster fleet.ClusterID) *tap {
	t.Helper()
	source, err := mtls.OpenSource(data+"/identity/member.crt", data+"/identity/member.key")
	if err != nil {
		t.Fatal(err)
	}
	roots, err := mtls.PoolFromPEM(read(t, data+"/member-ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	allow := mtls.MembersOnly(cluster)
	tc := mtls.ServerTLS(source, roots, allow)
	clientTLS := mtls.ClientTLS(source, roots, mtls.MemberServerName(cluster), allow)
	tc.RootCAs, tc.ServerName, tc.GetClientCertificate = clientTLS.RootCAs, clientTLS.ServerName,
		clientTLS.GetClientCertificate
	account := server.NewAccount("FLEET")
	o := &server.Options{
		ServerName: "tap", Host: "127.0.0.1", Port: server.RANDOM_PORT, NoSigs: true, NoLog: true, SystemAccount: "$SYS",
		Accounts:   []*server.Account{account, server.NewAccount("$SYS")},
		Users:      []*server.User{{Username: "tap", Password: "tap", Account: account}},
		MaxPayload: 1 << 20,
		Cluster: server.ClusterOpts{
			Name: string(cluster), Host: "127.0.0.1", Port: server.RANDOM_PORT, TLSConfig: tc, TLSTimeout: 5,
			NoAdvertise: true, PoolSize: -1,
		},
	}
	for _, m := range f.Members {
		o.Routes = append(o.Routes, &url.URL{Scheme: "nats", Host: strings.Replace(m.API, ":8440", ":8443", 1)})
	}
	srv, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	go srv.Start()
	t.Cleanup(func() { srv.Shutdown(); srv.WaitForShutdown() })
	if !srv.ReadyForConnections(waitTimeout) {
		t.Fatal("tap server did not start")
	}
	conn, err := nats.Connect("", nats.InProcessServer(srv), nats.UserInfo("tap", "tap"), nats.MaxReconnects(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	p := &tap{subjects: map[string]int{}}
	sub, err := conn.Subscribe(">", p.record)
	if err != nil {
		t.Fatal(err)
	}
	if err := sub.SetPendingLimits(-1, -1); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the tap is connected to every member", func() bool { return srv.NumRoutes() >= len(f.Members) })
	return p
}

func (p *tap) record(m *nats.Msg) {
	p.mu.Lock()
	defer p.mu.Unlock()
	kind, _, _ := strings.Cut(m.Subject, ".")
	if strings.HasPrefix(kind, "_INBOX") {
		kind = "_INBOX"
	}
	p.subjects[kind]++
	_, _ = fmt.Fprintf(&p.messages, "%s %v\n", m.Subject, m.Header) // never fails
	_, _ = p.messages.Write(append(m.Data, '\n'))
}

// captured returns the messages so far and their counts by subject prefix.
func (p *tap) captured() ([]byte, map[string]int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return bytes.Clone(p.messages.Bytes()), maps.Clone(p.subjects)
}

// rawGet returns the status of an API GET, and its body followed by its headers.
func (f *devFleet) rawGet(ctx context.Context, t *testing.T, c *http.Client, token, path string) (status int, body []byte) {
	t.Helper()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, f.API+path, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	res, err := c.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatalf("GET %s: %v", path, err)
	}
	return res.StatusCode, fmt.Appendf(b, "\n%v\n", res.Header)
}

// receiver is a customer's webhook endpoint.
type receiver struct {
	*httptest.Server
	t *testing.T

	mu     sync.Mutex
	verify *standardwebhooks.Webhook
	bodies []byte
	events map[fleet.EventID]int
}

func newReceiver(t *testing.T) *receiver {
	r := &receiver{t: t, events: map[fleet.EventID]int{}}
	r.Server = httptest.NewTLSServer(r)
	t.Cleanup(r.Close)
	return r
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body, err := io.ReadAll(req.Body)
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil || r.verify == nil {
		w.WriteHeader(http.StatusServiceUnavailable) // the secret is not known yet
		return
	}
	var evs []fleet.Event
	if err := r.verify.Verify(body, req.Header); err != nil {
		r.t.Errorf("verify webhook signature: %v", err)
	}
	if err := json.Unmarshal(body, &evs); err != nil {
		r.t.Errorf("decode webhook body: %v", err)
	}
	r.bodies = append(r.bodies, body...)
	for _, e := range evs {
		r.events[e.ID]++
	}
}

// received reports whether an event with the given ID prefix has arrived. IDs start with a node ID or a notice's
// subject.
func (r *receiver) received(prefix string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for id := range r.events {
		if strings.HasPrefix(string(id), prefix) {
			return true
		}
	}
	return false
}

// addWebhook sends the tenant's events to a receiver whose URL and headers contain secrets.
func (s *secrets) addWebhook() {
	s.t.Helper()
	ctx := s.t.Context()
	s.receiver = newReceiver(s.t)
	targets := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	if err := s.operator(s.t).Do(ctx, http.MethodPatch, "/v1/tenants/"+string(s.Tenant), nil,
		apiv1.TenantUpdate{AllowedTargets: &targets}, nil, client.IfMatchAny()); err != nil {
		s.t.Fatal(err)
	}
	const address, header = "tok-in-address-5b1d0c7e9a42", "bearer-of-header-c3f7e2a98d10"
	in := apiv1.IntegrationCreate{
		ID: "siem", URL: s.receiver.URL + "/" + address, Headers: map[string]string{"Authorization": "Bearer " + header},
		Spec: &fleet.IntegrationSpec{
			CA: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.receiver.Certificate().Raw})),
		},
	}
	created, err := s.tenant(s.t).CreateIntegration(ctx, s.Tenant, in)
	if err != nil {
		s.t.Fatal(err)
	}
	verify, err := standardwebhooks.NewWebhook(created.Secret)
	if err != nil {
		s.t.Fatal(err)
	}
	s.receiver.mu.Lock()
	s.receiver.verify = verify
	s.receiver.mu.Unlock()
	s.addValue(classReceiver, "address", []byte(address))
	s.addValue(classReceiver, "header", []byte(header))
	s.addValue(classReceiver, "signing secret", []byte(strings.TrimPrefix(created.Secret, "whsec_")))
}
