package hosts_test

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func TestTryEdges_SkipsUnroutable(t *testing.T) {
	refused := errors.New("refused")
	four, six := []string{
		"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5",
	}, []string{"2001:db8::1", "2001:db8::2"}
	for _, tc := range []struct {
		name  string
		edges []string
		fail  string
		want  error
		tried int
	}{
		{name: "dual stack", edges: []string{six[0], four[0], four[1], six[1]}, tried: 4},
		{name: "reachable node fails", edges: []string{six[0], four[0], four[1]}, fail: four[1], want: refused, tried: 3},
		{name: "no routable address", edges: six, want: syscall.ENETUNREACH, tried: 2},
		{name: "stops after four successes", edges: append([]string{six[0]}, four...), tried: 5},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var edges []netip.Addr
			for _, e := range tc.edges {
				edges = append(edges, netip.MustParseAddr(e))
			}
			tried := 0
			err := hosts.TryEdges(edges, func(a netip.Addr) error {
				tried++
				switch {
				case a.Is6():
					return fmt.Errorf("dial: %w",
						&net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ENETUNREACH)})
				case a.String() == tc.fail:
					return refused
				}
				return nil
			})
			if d := cmp.Diff(tc.tried, tried); !errors.Is(err, tc.want) || d != "" {
				t.Errorf("%v, tried %s", err, d)
			}
		})
	}
}

// upload commits an uploaded certificate for h and returns a pool that trusts it.
func (w *fixture) upload(h fleet.HostName, lifetime time.Duration) *x509.CertPool {
	w.t.Helper()
	key, err := mtls.NewKey()
	if err != nil {
		w.t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: string(h)}, DNSNames: []string{string(h)},
		NotBefore: w.now().Add(-time.Hour), NotAfter: w.now().Add(lifetime),
		IsCA: true, BasicConstraintsValid: true, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		w.t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		w.t.Fatal(err)
	}
	chain := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	leaf, err := issuance.Describe(chain)
	if err != nil {
		w.t.Fatal(err)
	}
	encrypted, err := w.kek.Seal(private, keyring.CertKeyAAD("acme", h, leaf.SPKI, 1))
	if err != nil {
		w.t.Fatal(err)
	}
	w.must(w.t, command.CertificateUpload{Certificate: fleet.CertificateRecord{Key: encrypted, Certificate: fleet.Certificate{
		Host: h, Tenant: "acme", Generation: 1, Chain: string(chain), SPKI: leaf.SPKI, Serial: leaf.Serial,
		Issuer:    leaf.Issuer,
		NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter, Source: fleet.SourceUploaded,
	}}})
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(chain)
	return pool
}

func TestLoop_UploadedCertificateWithoutCA(t *testing.T) {
	w := newFixture(t)
	const name, bare = fleet.HostName("own.example.com"), fleet.HostName("bare.example.com")
	h, other := w.host(t, "acme", name, "l1"), w.host(t, "acme", bare, "l2")
	roots := w.upload(name, 60*24*time.Hour)
	tel := observability.Discard()
	l := w.loop(func(o *hosts.Options) {
		o.CAs, o.Telemetry, o.Handshake = nil, tel, hosts.NewHandshake(roots, w.tlsPort)
	})
	w.background(l.Run)
	w.setRecords(h.Records(zone)[1], other.Records(zone)[1])
	w.wait(t, name, "active", isActive)
	got := w.wait(t, bare, "CA unavailable", func(_ *state.View, h fleet.Host) bool {
		return h.Observed.Certificate.Reason == fleet.ReasonCAUnavailable
	})
	if c := got.Observed.Certificate; !strings.Contains(c.Message, "no certificate authority is configured") ||
		!strings.Contains(c.Action, "acme.directory") ||
		!strings.Contains(c.Action, "fleetctl cert upload bare.example.com") {
		t.Errorf("certificate %+v", c)
	}
	needed := func() bool {
		rec := httptest.NewRecorder()
		tel.Handler().ServeHTTP(rec, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		return strings.Contains(rec.Body.String(), "edgefleet_certificate_uploads_needed 1\n")
	}
	if needed() {
		t.Error("upload is reported as needed 60 days before expiry")
	}
	w.mu.Lock()
	w.skew = 35 * 24 * time.Hour
	w.mu.Unlock()
	l.Check(name)
	got = w.wait(t, name, "upload needed", func(_ *state.View, h fleet.Host) bool {
		return h.Observed.Certificate.Reason == fleet.ReasonUploadNeeded
	})
	if c := got.Observed.Certificate; !strings.Contains(c.Message,
		"in less than 30 days, and is not renewed automatically") || got.Observed.Status != fleet.StatusAttention ||
		!needed() {
		t.Errorf("got %+v, gauge set: %v", got.Observed, needed())
	}
	if u := tel.Undeclared(); len(u) > 0 {
		t.Error(u)
	}
}
