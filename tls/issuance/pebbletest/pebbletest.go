// Package pebbletest serves Pebble, Let's Encrypt's test CA, over HTTPS on loopback until the test ends.
package pebbletest

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log"
	"math/big"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
)

// Pebble is a running CA.
type Pebble struct {
	// Directory is the URL of the ACME directory. Roots verifies its HTTPS server.
	Directory string
	Roots     *x509.CertPool

	management http.Handler
	log        logCounter
}

// Start runs a CA until the test ends. The CA offers the profile "default" and rejects orders for blocked.example.
// o.Profile, o.BlockedDomains and o.Log are ignored.
func Start(t *testing.T, o pebble.Options) *Pebble {
	t.Helper()
	p := &Pebble{Roots: x509.NewCertPool()}
	o.Profile, o.BlockedDomains, o.Log = "default", []string{"blocked.example"}, &p.log
	ca, err := pebble.New(o)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewUnstartedServer(ca.ACME)
	server.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // tests abort connections on purpose
	server.StartTLS()
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	p.Directory, p.management = server.URL+pebble.DirectoryPath, ca.Management
	p.Roots.AddCert(server.Certificate())
	return p
}

// Orders returns the number of orders created.
func (p *Pebble) Orders() int { return int(p.log.orders.Load()) }

// Replaced returns the number of orders that specified a certificate to replace.
func (p *Pebble) Replaced() int { return int(p.log.replaced.Load()) }

// logCounter counts orders by parsing Pebble's log.
type logCounter struct{ orders, replaced atomic.Int64 }

// Write implements io.Writer.
func (c *logCounter) Write(line []byte) (int, error) {
	switch {
	case bytes.Contains(line, []byte("Added order ")):
		c.orders.Add(1)
	case bytes.Contains(line, []byte("is a replacement of")):
		c.replaced.Add(1)
	}
	return len(line), nil
}

// IssuerRoots returns the roots that verify the certificates Pebble issues.
func (p *Pebble) IssuerRoots(t *testing.T) *x509.CertPool {
	t.Helper()
	pool := x509.NewCertPool()
	if b := p.get(t, pebble.RootPath); !pool.AppendCertsFromPEM(b) {
		t.Fatalf("root certificate is not PEM: %q", b)
	}
	return pool
}

// Status returns the status of an issued certificate, "Valid" or "Revoked", and the RFC 5280 revocation reason.
func (p *Pebble) Status(t *testing.T, serial *big.Int) (status string, reason int) {
	t.Helper()
	b := p.get(t, "/cert-status-by-serial/"+serial.Text(16))
	var s struct {
		Status string
		Reason int
	}
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatalf("decode certificate status: %v: %s", err, b)
	}
	return s.Status, s.Reason
}

// get returns the response of the management API for path.
func (p *Pebble) get(t *testing.T, path string) []byte {
	t.Helper()
	w := httptest.NewRecorder()
	p.management.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, http.NoBody))
	if w.Code != http.StatusOK {
		t.Fatalf("GET %s: got status %d, want 200", path, w.Code)
	}
	return w.Body.Bytes()
}
