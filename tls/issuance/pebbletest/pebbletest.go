// Package pebbletest runs Pebble, Let's Encrypt's test ACME server, as a subprocess on loopback. Its directory is
// served over HTTPS with a verifiable certificate. The process is stopped when the test ends.
package pebbletest

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
)

// startTimeout limits the time to build and start Pebble.
const startTimeout = 3 * time.Minute

// Options configure Pebble.
type Options struct {
	// Resolver is the host:port of the DNS server that Pebble queries over TCP. It is required.
	Resolver string
	// HTTPPort is the port for HTTP-01 validation.
	HTTPPort int
	// TLSPort is the port for TLS-ALPN-01 validation.
	TLSPort int
	// Slow delays each validation by up to a second.
	Slow bool
	// RejectNonces is the percentage of valid nonces to reject.
	RejectNonces int
	// ExternalAccounts maps key IDs to base64url MAC keys. If it is not empty, an external account binding is required.
	ExternalAccounts map[string]string
	// Validity is the certificate lifetime in seconds. Zero means 90 days.
	Validity int
}

// Pebble is a running CA.
type Pebble struct {
	// Directory is the URL of the ACME directory. Roots verifies its HTTPS server.
	Directory string
	Roots     *x509.CertPool

	management string
	log        *logCounter
}

// Orders returns the number of orders created.
func (p *Pebble) Orders() int { return int(p.log.orders.Load()) }

// Replaced returns the number of orders that specified a certificate to replace.
func (p *Pebble) Replaced() int { return int(p.log.replaced.Load()) }

// logCounter counts orders by parsing Pebble's log.
type logCounter struct {
	orders, replaced atomic.Int64
	rest             []byte // incomplete line; used only by the goroutine that copies the output
}

// Write implements io.Writer and processes complete lines.
func (c *logCounter) Write(b []byte) (int, error) {
	c.rest = append(c.rest, b...)
	for {
		line, rest, ok := bytes.Cut(c.rest, []byte("\n"))
		if !ok {
			return len(b), nil
		}
		c.rest = rest
		switch {
		case bytes.Contains(line, []byte("Added order ")):
			c.orders.Add(1)
		case bytes.Contains(line, []byte("is a replacement of")):
			c.replaced.Add(1)
		}
	}
}

// Start runs Pebble until the test ends.
func Start(t *testing.T, o Options) *Pebble {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	binary := build(ctx, t)
	// Pebble cannot report an ephemeral port, so pick free ports and retry if another process takes them.
	for range 5 {
		if p, ok := tryStart(ctx, t, binary, o); ok {
			return p
		}
	}
	t.Fatal("failed to start Pebble")
	return nil
}

// build returns the path of the Pebble binary declared as a tool in go.mod, using the build cache.
func build(ctx context.Context, t *testing.T) string {
	t.Helper()
	cmd := exec.CommandContext(ctx, "go", "tool", "-n", "pebble")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("build Pebble: %v\n%s", err, stderr.String())
	}
	return strings.TrimSpace(string(out))
}

func tryStart(ctx context.Context, t *testing.T, binary string, o Options) (*Pebble, bool) {
	t.Helper()
	dir := t.TempDir()
	roots := writeCertificate(t, dir)
	listen, management := freeAddr(t), freeAddr(t)
	if o.Validity == 0 {
		o.Validity = 90 * 24 * 3600
	}
	profile := map[string]any{"description": "test", "validityPeriod": o.Validity}
	config, err := json.Marshal(map[string]any{"pebble": map[string]any{
		"listenAddress": listen, "managementListenAddress": management, "httpPort": o.HTTPPort, "tlsPort": max(1, o.TLSPort),
		"certificate": filepath.Join(dir, "cert.pem"), "privateKey": filepath.Join(dir, "key.pem"),
		"retryAfter": map[string]int{"authz": 1, "order": 1}, "keyAlgorithm": "ecdsa", "profiles": map[string]any{"default": profile},
		"domainBlocklist":                []string{"blocked.example"},
		"externalAccountBindingRequired": len(o.ExternalAccounts) > 0, "externalAccountMACKeys": o.ExternalAccounts,
	}})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "config.json"), config, 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(binary, "-config", filepath.Join(dir, "config.json"), "-dnsserver", o.Resolver)
	sleep := "PEBBLE_VA_NOSLEEP=1"
	if o.Slow {
		sleep = "PEBBLE_VA_SLEEPTIME=1"
	}
	cmd.Env = append(os.Environ(), sleep, fmt.Sprintf("PEBBLE_WFE_NONCEREJECT=%d", o.RejectNonces), "PEBBLE_AUTHZREUSE=0")
	log := &logCounter{}
	cmd.Stdout = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	launcher := lifecycle.NewLauncher()
	t.Cleanup(launcher.Close)
	if err := launcher.Start(cmd); err != nil {
		t.Fatalf("start Pebble: %v", err)
	}
	exited := make(chan struct{})
	go func() { defer close(exited); _ = cmd.Wait() }()
	t.Cleanup(func() { _ = cmd.Process.Kill(); <-exited })
	p := &Pebble{Directory: "https://" + listen + "/dir", Roots: roots, management: "https://" + management, log: log}
	return p, p.waitReady(ctx, exited)
}

// waitReady waits until Pebble serves requests. It returns false if the process exits or ctx is done.
func (p *Pebble) waitReady(ctx context.Context, exited <-chan struct{}) bool {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		if _, err := p.get(ctx, p.Directory); err == nil {
			if _, err = p.get(ctx, p.management+"/roots/0"); err == nil {
				return true
			}
		}
		select {
		case <-exited:
			return false
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
	}
}

func (p *Pebble) get(ctx context.Context, url string) ([]byte, error) {
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: p.Roots}, DisableKeepAlives: true}
	client := http.Client{Transport: transport}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", url, resp.Status)
	}
	return io.ReadAll(resp.Body)
}

// IssuerRoots returns the roots that verify the certificates Pebble issues.
func (p *Pebble) IssuerRoots(t *testing.T) *x509.CertPool {
	t.Helper()
	b, err := p.get(t.Context(), p.management+"/roots/0")
	pool := x509.NewCertPool()
	if err != nil || !pool.AppendCertsFromPEM(b) {
		t.Fatalf("get the CA's root: %v", err)
	}
	return pool
}

// writeCertificate writes a self-signed loopback certificate to dir and returns a pool that trusts it.
func writeCertificate(t *testing.T, dir string) *x509.CertPool {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	c := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "pebble directory"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(24 * time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, DNSNames: []string{"localhost"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	for name, b := range map[string][]byte{"cert.pem": certPEM, "key.pem": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})} {
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(certPEM)
	return pool
}

func freeAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// Status returns the status of an issued certificate, "Valid" or "Revoked", and the RFC 5280 revocation reason.
func (p *Pebble) Status(t *testing.T, serial *big.Int) (status string, reason int) {
	t.Helper()
	b, err := p.get(t.Context(), p.management+"/cert-status-by-serial/"+serial.Text(16))
	if err != nil {
		t.Fatalf("get certificate status: %v", err)
	}
	var s struct {
		Status string
		Reason int
	}
	if err := json.Unmarshal(b, &s); err != nil {
		t.Fatalf("decode certificate status: %v: %s", err, b)
	}
	return s.Status, s.Reason
}
