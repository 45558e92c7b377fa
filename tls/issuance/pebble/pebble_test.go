package pebble_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
)

func TestCA_ConcurrentOrders(t *testing.T) {
	t.Setenv("PEBBLE_VA_ALWAYS_VALID", "1")
	ca, err := pebble.New(pebble.Options{HTTPPort: 80, TLSPort: 443, Resolver: "127.0.0.1:1", Validity: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewTLSServer(ca.ACME)
	defer server.Close()
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 64}
	ctx, web := t.Context(), &http.Client{Timeout: time.Minute, Transport: transport}
	var clients errgroup.Group
	for i := range 16 {
		clients.Go(func() error {
			c := &customer{client: &acme.Client{Directory: server.URL + pebble.DirectoryPath, HTTPClient: web}}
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

// order obtains a certificate.
func (c *customer) order(ctx context.Context, name fleet.HostName) error {
	_, csr, _, err := issuance.NewKeyAndCSR(name)
	if err != nil {
		return err
	}
	o, err := c.client.NewOrder(ctx, c.account,
		acme.Order{Profile: pebble.DefaultProfile, Identifiers: []acme.Identifier{{Type: "dns", Value: string(name)}}})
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
				if _, err := c.client.GetOrder(pollCtx, c.account, acme.Order{Location: o.Location}); err != nil &&
					pollCtx.Err() == nil {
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
