package hosts

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// bareClients is the number of concurrent orders. The CA makes each wait one second for validation.
const bareClients = 64

// bareOrdersTimeout limits the whole measurement, and bareAccountsTimeout the creation of the accounts.
const (
	bareOrdersTimeout   = time.Minute
	bareAccountsTimeout = 20 * time.Second
)

// bareOrders measures the CA's maximum rate of orders per second.
func (r *run) bareOrders(ctx context.Context, w *localfleet.Fleet) (float64, error) {
	r.env.Logf("measuring the CA with plain ACME clients")
	ctx, cancel := context.WithTimeout(ctx, bareOrdersTimeout)
	defer cancel()
	registerCtx, cancelRegister := context.WithTimeout(ctx, bareAccountsTimeout)
	defer cancelRegister()
	clients := make([]*orderer, bench.Pick(r.env, bareClients, 16, 2))
	for i := range clients {
		var err error
		if clients[i], err = newOrderer(registerCtx, w); err != nil {
			return 0, err
		}
	}
	var mu sync.Mutex
	next := 0
	out, err := bench.Load{
		Workers: len(clients), Warm: bench.Pick(r.env, 3*time.Second, time.Second, time.Second),
		For: bench.Pick(r.env, 15*time.Second, 3*time.Second, 3*time.Second),
		Do: func(ctx context.Context, worker, _ int) error {
			mu.Lock()
			next++
			name := fmt.Sprintf("www.order%06d.example", next)
			mu.Unlock()
			return clients[worker].order(ctx, w, fleet.HostName(name))
		},
	}.Run(ctx)
	if err != nil {
		return 0, err
	}
	if out.Count == 0 {
		return 0, errors.Join(fleet.NewError(fleet.ErrUnavailable, "orders", "no order succeeded, %d failed",
			out.Errors), out.FirstError)
	}
	return out.Rate(), nil
}

// orderer is a plain ACME client with an account.
type orderer struct {
	client  *acme.Client
	account acme.Account
}

func newOrderer(ctx context.Context, w *localfleet.Fleet) (*orderer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate account key: %w", err)
	}
	o := &orderer{client: &acme.Client{Directory: w.CA.Directory(), HTTPClient: w.CA.HTTP, UserAgent: "loadtest"}}
	o.account, err = o.client.NewAccount(ctx, acme.Account{PrivateKey: key, TermsOfServiceAgreed: true})
	if err != nil {
		return nil, fmt.Errorf("create account: %w", err)
	}
	return o, nil
}

// order obtains a certificate for host using DNS-01.
func (o *orderer) order(ctx context.Context, w *localfleet.Fleet, host fleet.HostName) error {
	_, csr, _, err := issuance.NewKeyAndCSR(host)
	if err != nil {
		return err
	}
	order, err := o.client.NewOrder(ctx, o.account,
		acme.Order{Profile: "tlsserver", Identifiers: []acme.Identifier{{Type: "dns", Value: string(host)}}})
	if err != nil {
		return fmt.Errorf("new order: %w", err)
	}
	for _, url := range order.Authorizations {
		a, err := o.client.GetAuthorization(ctx, o.account, url)
		if err != nil {
			return fmt.Errorf("authorization: %w", err)
		}
		for _, c := range a.Challenges {
			if c.Type != acme.ChallengeTypeDNS01 {
				continue
			}
			if err := w.DNS.Set("_acme-challenge."+string(host), "TXT", c.DNS01KeyAuthorization()); err != nil {
				return err
			}
			if _, err := o.client.InitiateChallenge(ctx, o.account, c); err != nil {
				return fmt.Errorf("challenge: %w", err)
			}
		}
		if _, err := o.client.PollAuthorization(ctx, o.account, a); err != nil {
			return fmt.Errorf("validation: %w", err)
		}
	}
	if order, err = o.client.FinalizeOrder(ctx, o.account, order, csr); err != nil {
		return fmt.Errorf("finalize: %w", err)
	}
	if _, err := o.client.GetCertificateChain(ctx, o.account, order.Certificate); err != nil {
		return fmt.Errorf("download: %w", err)
	}
	return nil
}
