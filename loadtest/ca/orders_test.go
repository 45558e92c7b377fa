package ca_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/ca"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// Clients poll their orders continuously during issuance, the pattern that deadlocks plain Pebble.
func TestRun_NoDeadlockUnderConcurrentOrders(t *testing.T) {
	for name, value := range map[string]string{"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"} {
		t.Setenv(name, value)
	}
	cert, key, roots := certificate(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	listen, management := freeAddress(t), freeAddress(t)
	done := make(chan error, 1)
	go func() {
		done <- ca.Run(ctx, ca.Options{Listen: listen, Management: management, Cert: cert, Key: key, HTTPPort: 80, TLSPort: 443, Resolver: "127.0.0.1:1", Validity: time.Hour})
	}()
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", listen)
		if err == nil {
			_ = conn.Close()
			break
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	web := &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, MaxIdleConnsPerHost: 64}}
	var clients errgroup.Group
	for i := range 16 {
		clients.Go(func() error {
			c := &customer{client: &acme.Client{Directory: "https://" + listen + "/dir", HTTPClient: web}}
			if err := c.register(ctx); err != nil {
				return err
			}
			for j := range 10 {
				if err := c.order(ctx, fleet.HostName(fmt.Sprintf("www.order%d.client%d.example", j, i))); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := clients.Wait(); err != nil {
		t.Error(err)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// customer is an ACME client with an account.
type customer struct {
	client  *acme.Client
	account acme.Account
}

func (c *customer) register(ctx context.Context) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	c.account, err = c.client.NewAccount(ctx, acme.Account{PrivateKey: key, TermsOfServiceAgreed: true})
	return err
}

// order obtains a certificate while polling the order continuously.
func (c *customer) order(ctx context.Context, name fleet.HostName) error {
	_, csr, _, err := issuance.NewKeyAndCSR(name)
	if err != nil {
		return err
	}
	o, err := c.client.NewOrder(ctx, c.account, acme.Order{Profile: ca.Profile, Identifiers: []acme.Identifier{{Type: "dns", Value: string(name)}}})
	if err != nil {
		return fmt.Errorf("new order: %w", err)
	}
	authz, err := c.client.GetAuthorization(ctx, c.account, o.Authorizations[0])
	if err != nil {
		return fmt.Errorf("authorization: %w", err)
	}
	if _, err := c.client.InitiateChallenge(ctx, c.account, authz.Challenges[0]); err != nil {
		return fmt.Errorf("challenge: %w", err)
	}
	pollCtx, stop := context.WithCancel(ctx)
	var pollers errgroup.Group
	for range 2 {
		pollers.Go(func() error {
			for pollCtx.Err() == nil {
				if _, err := c.client.GetOrder(pollCtx, c.account, acme.Order{Location: o.Location}); err != nil && pollCtx.Err() == nil {
					return fmt.Errorf("poll order: %w", err)
				}
			}
			return nil
		})
	}
	_, err = c.client.PollAuthorization(ctx, c.account, authz)
	if err == nil {
		_, err = c.client.FinalizeOrder(ctx, c.account, o, csr)
	}
	stop()
	return errors.Join(err, pollers.Wait())
}

func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// certificate writes the httptest certificate, valid for 127.0.0.1, to files.
func certificate(t *testing.T) (cert, key string, roots *x509.CertPool) {
	t.Helper()
	s := httptest.NewTLSServer(http.NotFoundHandler())
	defer s.Close()
	pair := s.TLS.Certificates[0]
	private, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	roots = x509.NewCertPool()
	roots.AddCert(s.Certificate())
	cert, key = filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	for file, block := range map[string]*pem.Block{cert: {Type: "CERTIFICATE", Bytes: pair.Certificate[0]}, key: {Type: "PRIVATE KEY", Bytes: private}} {
		if err := os.WriteFile(file, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return cert, key, roots
}
