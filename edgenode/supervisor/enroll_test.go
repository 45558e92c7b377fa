package supervisor_test

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/releases/releasetest"
	"github.com/edgefleet/edgefleet/edgenode/supervisor"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// fakeControlPlane implements enrollment and renewal with real certificates.
type fakeControlPlane struct {
	t                     *testing.T
	members, nodes, apiCA *mtls.CA
	manifestPub           ed25519.PublicKey
	manifestKey           ed25519.PrivateKey

	mu sync.Mutex
	// status and problem, if set, are the response to every request. unavailable is the number of initial 503
	// responses.
	status      int
	problem     string
	unavailable int
	// issued is the issuance time of enrollment certificates. Zero means now.
	issued time.Time
	// lost is the number of renewal responses to drop.
	lost   int
	keys   []string
	renews int
	// publisher serves releases, and assignment is the response to supervisor reports. If down is set, neither is
	// served.
	publisher  *releasetest.Publisher
	assignment fleet.ManifestSet
	reports    int
	down       bool
}

func newFakeControlPlane(t *testing.T) *fakeControlPlane {
	t.Helper()
	p := &fakeControlPlane{t: t}
	for _, ca := range []**mtls.CA{&p.members, &p.nodes, &p.apiCA} {
		var err error
		if *ca, err = mtls.NewCA("test", time.Now().Add(-48*time.Hour), 72*time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	var err error
	if p.manifestPub, p.manifestKey, err = ed25519.GenerateKey(rand.Reader); err != nil {
		t.Fatal(err)
	}
	return p
}

// certify returns an enrollment response for a node's key.
func (p *fakeControlPlane) certify(pub crypto.PublicKey, now time.Time) fleet.EnrollResponse {
	cert, err := p.nodes.SignNode("c1", "edge-1", pub, now)
	if err != nil {
		p.t.Error(err)
	}
	return fleet.EnrollResponse{
		Node: "edge-1", Group: "default", Region: "default", Cluster: "c1", Incarnation: 1, Certificate: string(cert),
		MemberCA: string(p.members.CertPEM()), APICA: string(p.apiCA.CertPEM()), ManifestKeys: [][]byte{p.manifestPub},
	}
}

func (p *fakeControlPlane) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.publisher != nil {
		p.serveUpdates(rw, r)
		return
	}
	if p.unavailable > 0 {
		p.unavailable--
		rw.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	if p.status != 0 {
		rw.WriteHeader(p.status)
		_, _ = rw.Write([]byte(p.problem))
		return
	}
	var in struct {
		fleet.RenewRequest
		HPKE []byte `json:"hpke"`
	}
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		p.t.Error(err)
	}
	pub, err := mtls.ParseCSR([]byte(in.CSR))
	if err != nil {
		p.t.Error(err)
	}
	spki, err := mtls.SPKI(pub)
	if err != nil {
		p.t.Error(err)
	}
	p.keys = append(p.keys, spki)
	issued := time.Now()
	switch r.URL.Path {
	case "/v1/edge/enroll":
		if err := keyring.ValidateHPKEKey(in.HPKE); err != nil {
			p.t.Error(err)
		}
		if !p.issued.IsZero() {
			issued = p.issued
		}
	case "/v1/edge/renew":
		p.renews++
		if _, err := mtls.VerifyRenewal("c1", string(p.nodes.CertPEM()), in.RenewRequest); err != nil {
			p.t.Errorf("renewal: %v", err)
		}
		if len(r.TLS.PeerCertificates) > 0 {
			p.t.Error("renewal presented the possibly expired client certificate")
		}
		if p.lost > 0 {
			p.lost--
			panic(http.ErrAbortHandler)
		}
	}
	_ = json.NewEncoder(rw).Encode(p.certify(pub, issued))
}

// serveUpdates serves assignments and releases to an enrolled node.
func (p *fakeControlPlane) serveUpdates(rw http.ResponseWriter, r *http.Request) {
	switch {
	case p.down, len(r.TLS.PeerCertificates) == 0:
		rw.WriteHeader(http.StatusServiceUnavailable)
	case r.URL.Path == "/v1/edge/supervisor":
		var report fleet.SupervisorReport
		if err := json.NewDecoder(r.Body).Decode(&report); err != nil || report.Platform == "" {
			p.t.Errorf("report %+v, %v", report, err)
		}
		p.reports++
		_ = json.NewEncoder(rw).Encode(p.assignment)
	default:
		p.publisher.ServeHTTP(rw, r)
	}
}

// start serves the API and returns its address.
func (p *fakeControlPlane) start() string {
	p.t.Helper()
	key, err := mtls.NewKey()
	if err != nil {
		p.t.Fatal(err)
	}
	leaf, err := p.apiCA.SignServer([]string{"127.0.0.1"}, key.Public(), time.Now())
	if err != nil {
		p.t.Fatal(err)
	}
	keyPEM, err := mtls.EncodeKey(key)
	if err != nil {
		p.t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(mtls.ServerChain(leaf, p.apiCA.CertPEM()), keyPEM)
	if err != nil {
		p.t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(p)
	s.TLS = &tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: p.nodes.Pool(),
	}
	s.StartTLS()
	p.t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

func (p *fakeControlPlane) token() string { return "efn1.tok1.c2VjcmV0." + p.apiCA.Fingerprint() }

func publicKey(t *testing.T, keyPEM []byte) crypto.PublicKey {
	t.Helper()
	block, _ := pem.Decode(keyPEM)
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return key.(crypto.Signer).Public()
}

// run runs the supervisor in the test process.
func (h *testNode) run(ctx context.Context, token string) error {
	h.t.Helper()
	s, err := config.Load(h.cfg)
	if err != nil {
		h.t.Fatal(err)
	}
	return supervisor.Run(ctx, supervisor.Options{
		Config: s, ConfigPath: h.cfg, Token: token, Telemetry: observability.Discard(),
	})
}

func (h *testNode) identityDir() string { return filepath.Join(h.dir, "data", "identity") }

func TestEnroll_ThenRenewsAtHalfLifetime(t *testing.T) {
	p := newFakeControlPlane(t)
	p.unavailable, p.issued = 1, time.Now().Add(-15*time.Hour) // past half the lifetime plus the maximum jitter
	h := newTestNode(t, p.start())
	t.Setenv(roleEnv, "worker")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- h.run(ctx, p.token()) }()
	h.pid()
	eventually(t, "certificate renewal", func() bool {
		id, err := identity.Open(h.identityDir())
		return err == nil && time.Until(id.Source.Certificate().Leaf.NotAfter) > 23*time.Hour
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	id, err := identity.Open(h.identityDir())
	if err != nil {
		t.Fatal(err)
	}
	if id.Trust.Node != "edge-1" || id.Trust.Certificate != "" || len(id.ManifestKeys) != 1 || len(id.HPKE) == 0 {
		t.Errorf("identity %+v", id.Trust)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.renews != 1 || len(p.keys) != 2 || p.keys[0] == p.keys[1] {
		t.Errorf("%d renewals, keys %v", p.renews, p.keys)
	}
	entries, err := os.ReadDir(h.identityDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if info, err := e.Info(); err != nil || info.Mode().Perm() != 0o600 || e.Name() == "enroll.key" {
			t.Errorf("%s has mode %v, %v", e.Name(), info.Mode(), err)
		}
	}
}

func TestRenew_ExpiredCertificate(t *testing.T) {
	p := newFakeControlPlane(t)
	p.issued, p.lost = time.Now().Add(-5*24*time.Hour), 1
	h := newTestNode(t, p.start())
	t.Setenv(roleEnv, "worker")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- h.run(ctx, p.token()) }()
	h.pid() // the node serves despite the expired certificate
	eventually(t, "first renewal request", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.renews == 1
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	// The response was lost. The retry from a new process must use the same key.
	ctx, cancel = context.WithCancel(t.Context())
	go func() { done <- h.run(ctx, "") }()
	eventually(t, "certificate renewal", func() bool {
		id, err := identity.Open(h.identityDir())
		return err == nil && time.Until(id.Source.Certificate().Leaf.NotAfter) > 23*time.Hour
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.renews != 2 || len(p.keys) != 3 || p.keys[0] == p.keys[1] || p.keys[1] != p.keys[2] {
		t.Errorf("%d renewals, keys %v", p.renews, p.keys)
	}
	if _, err := os.Stat(filepath.Join(h.identityDir(), "next.key")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("next.key after renewal: got %v, want ErrNotExist", err)
	}
}

func TestEnroll_Rejected(t *testing.T) {
	tests := []struct {
		name, problem, want string
		status              int
	}{
		{"used token", `{"kind":"conflict","detail":"join token tok1 was used by edge-7"}`, "was used by edge-7", 409},
		{"expired token", `{"kind":"denied","detail":"join token tok1 ended"}`, "ended", 403},
		{"wrong secret", `{"kind":"unauthenticated","detail":"unknown join token"}`, "unknown join token", 401},
		{"clock skew", `{"kind":"invalid","field":"sent","detail":"the node's clock is 3h off"}`, "3h off", 422},
		{"no problem body", "", "401", 401},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p := newFakeControlPlane(t)
			p.status, p.problem = tt.status, tt.problem
			h := newTestNode(t, p.start())
			err := h.run(t.Context(), p.token())
			if err == nil || !strings.Contains(err.Error(), tt.want) ||
				!strings.Contains(err.Error(), "fleetctl node join-token") {
				t.Errorf("got %v", err)
			}
			if _, err := identity.Open(h.identityDir()); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("identity: %v", err)
			}
		})
	}
}

func TestEnroll_PinMismatch(t *testing.T) {
	p, other := newFakeControlPlane(t), newFakeControlPlane(t)
	h := newTestNode(t, p.start())
	err := h.run(t.Context(), other.token())
	if err == nil || !strings.Contains(err.Error(), "join token") || fleet.KindOf(err).Name != "denied" {
		t.Errorf("got %v", err)
	}
	if len(p.keys) != 0 {
		t.Error("token was sent to an unpinned server")
	}
}

func TestEnroll_MalformedToken(t *testing.T) {
	for _, token := range []string{"", "efm1.a.b.c", "efn1.a.b", "efn1.a.b.zz", "hunter2-hunter2", strings.Repeat(".", 100)} {
		h := newTestNode(t, "127.0.0.1:1")
		err := h.run(t.Context(), token)
		if err == nil || !strings.Contains(err.Error(), "join") ||
			!strings.Contains(err.Error(), "fleetctl node join-token") {
			t.Errorf("%q: got %v", token, err)
		}
		if token != "" && len(token) > 5 && strings.Contains(err.Error(), token) {
			t.Errorf("error contains the token: %v", err)
		}
	}
}

func TestEnroll_RetryReusesKey(t *testing.T) {
	p := newFakeControlPlane(t)
	p.status, p.problem = 409, `{"kind":"conflict","detail":"later"}`
	h := newTestNode(t, p.start())
	if err := h.run(t.Context(), p.token()); err == nil {
		t.Fatal("Run succeeded, want rejection")
	}
	first, err := identity.NewKeys(h.identityDir())
	if err != nil {
		t.Fatal(err)
	}
	again, err := identity.NewKeys(h.identityDir())
	if err != nil || string(first.KeyPEM) != string(again.KeyPEM) {
		t.Errorf("NewKeys returned a different key, %v", err)
	}
}

func TestRun_CorruptIdentity(t *testing.T) {
	for _, file := range []string{"trust.json", "node.crt", "node.key", "hpke.key"} {
		h := newTestNode(t, "127.0.0.1:1").enrolled()
		path := filepath.Join(h.identityDir(), file)
		if file == "hpke.key" {
			if err := os.Remove(path); err != nil {
				t.Fatal(err)
			}
		} else if err := os.WriteFile(path, []byte("{"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := h.run(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "enroll again") {
			t.Errorf("%s: got %v", file, err)
		}
	}
}

func TestSleepUntil_FollowsClockCorrection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		wrong := func() time.Time {
			if time.Since(start) < time.Hour {
				return start.AddDate(-50, 0, 0)
			}
			return time.Now()
		}
		if !supervisor.SleepUntil(t.Context(), wrong, start.Add(30*time.Minute)) {
			t.Fatal("SleepUntil() = false, want true")
		}
		if waited := time.Since(start); waited < time.Hour || waited > 90*time.Minute {
			t.Errorf("waited %s, want 60 to 90 minutes", waited)
		}
	})
}
