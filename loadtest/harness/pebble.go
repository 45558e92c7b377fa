package harness

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// CA ports.
const (
	portACME        = "14000"
	portACMEControl = "15000"
)

// pebbleStartTimeout limits the start of the CA.
const pebbleStartTimeout = 20 * time.Second

// Pebble is a process that runs Let's Encrypt's test CA (see package ca).
type Pebble struct {
	*Process
	// Directory is the URL of the ACME directory. CAFile is the path of the CA that signed its server certificate.
	Directory, CAFile string
	// Roots verifies the certificates that Pebble issues. RootsFile contains the same roots as PEM.
	Roots     *x509.CertPool
	RootsFile string
	// HTTP is a client that trusts the ACME server.
	HTTP *http.Client
}

// StartPebble starts the CA, which validates challenges through the given DNS server. Pebble's validation delay, random
// nonce rejection and authorization reuse are disabled.
func (e *Env) StartPebble(ctx context.Context, resolver *DNSServer) (*Pebble, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	host, err := e.AllocateIP()
	if err != nil {
		return nil, err
	}
	certs, err := e.Certificates("pebble", host)
	if err != nil {
		return nil, err
	}
	control := net.JoinHostPort(host, portACMEControl)
	p := &Pebble{Directory: "https://" + net.JoinHostPort(host, portACME) + "/dir", CAFile: certs.CA}
	serverRoots, err := loadPool(certs.CA)
	if err != nil {
		return nil, err
	}
	p.HTTP = &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: serverRoots, MinVersion: tls.VersionTLS12}, MaxIdleConnsPerHost: 64}}
	p.Process, err = e.Start(Command{
		Name: "ca", Path: self, Args: []string{
			"ca", "--listen", net.JoinHostPort(host, portACME), "--management", control, "--cert", certs.Cert, "--key", certs.Key,
			"--resolver", resolver.Address(), "--http-port", strconv.Itoa(PortHTTP), "--tls-port", strconv.Itoa(PortHTTPS),
		},
		Env: []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0"},
	})
	if err != nil {
		return nil, err
	}
	return p, p.waitReady(ctx, e, "https://"+control+"/roots/0")
}

// waitReady waits until the CA responds, and stores its root certificate.
func (p *Pebble) waitReady(ctx context.Context, e *Env, url string) error {
	return Until(ctx, pebbleStartTimeout, 50*time.Millisecond, func(ctx context.Context) error {
		if err := p.Alive(); err != nil {
			return err
		}
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
		if err != nil {
			return err
		}
		res, err := p.HTTP.Do(req)
		if err != nil {
			return err
		}
		defer func() { _ = res.Body.Close() }()
		root, err := io.ReadAll(io.LimitReader(res.Body, 64<<10))
		if err != nil {
			return err
		}
		p.Roots = x509.NewCertPool()
		if res.StatusCode != http.StatusOK || !p.Roots.AppendCertsFromPEM(root) {
			return fleet.NewError(fleet.ErrUnavailable, "pebble", "CA returned %s and no certificate for %s", res.Status, url)
		}
		p.RootsFile, err = e.WriteFile("pebble/roots.pem", root)
		return err
	})
}

// loadPool reads the certificates in a PEM file.
func loadPool(file string) (*x509.CertPool, error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read certificates: %w", err)
	}
	p := x509.NewCertPool()
	if !p.AppendCertsFromPEM(b) {
		return nil, fleet.Invalid("certificates", "no certificates found in %s", file)
	}
	return p, nil
}
