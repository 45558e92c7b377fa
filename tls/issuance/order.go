package issuance

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// cleanUpTimeout limits challenge cleanup, which runs even if the order's context is done.
	cleanUpTimeout = 10 * time.Second
	// orderPollInterval is how often an order is polled while the CA is processing it.
	orderPollInterval = time.Second
)

// flow is the state of a single call to Issue.
type flow struct {
	issuer        *Issuer
	request       Request
	csr           *x509.CertificateRequest
	challengeType fleet.ChallengeType
	// localErr is the first error that did not originate at the CA.
	localErr error
	// orderEnded reports that the CA's order is unusable, so the next attempt must create a new order.
	orderEnded bool
	acct       acme.Account

	mu         sync.Mutex
	retryAfter time.Duration
	capturing  bool
	captured   rawResponse
}

type flowKey struct{}

// fail records err as a local error and returns it.
func (f *flow) fail(err error) error {
	if f.localErr == nil {
		f.localErr = err
	}
	return err
}

// run advances the order from its current status and returns the certificate chain.
func (f *flow) run(ctx context.Context) ([]byte, error) {
	var err error
	if f.acct, err = f.account(ctx); err != nil {
		return nil, err
	}
	d, err := f.issuer.getDirectory(ctx)
	if err != nil {
		return nil, err
	}
	o, err := f.order(ctx, d)
	var p acme.Problem
	if errors.As(err, &p) && p.Type == acme.ProblemTypeAccountDoesNotExist {
		// The CA lost the account, as test CAs do on restart. Register it again with the same key.
		if f.acct, err = f.register(ctx, f.acct.PrivateKey); err == nil {
			err = f.storeAccount(ctx, f.acct)
		}
		if err != nil {
			return nil, err
		}
		o, err = f.order(ctx, d)
	}
	if err != nil {
		return nil, err
	}
	if o.Status == acme.StatusPending {
		if err := f.solve(ctx, o); err != nil {
			return nil, err
		}
	}
	if o, err = f.finalize(ctx, o); err != nil {
		return nil, err
	}
	return f.download(ctx, o)
}

// order returns the ACME order for the request. It resumes the stored order, recovers an order whose URL was never
// stored, or creates a new order.
func (f *flow) order(ctx context.Context, d acme.Directory) (acme.Order, error) {
	r := f.request
	if r.URL != "" {
		o, err := f.issuer.client.GetOrder(ctx, f.acct, acme.Order{Location: r.URL})
		if err == nil && o.Status != acme.StatusInvalid {
			return o, nil
		}
		if err != nil && !isOrderGone(err) {
			return o, err
		}
	} else if r.Submitted {
		o, ok, err := f.findLostOrder(ctx)
		if err != nil {
			return o, err
		}
		if ok {
			return o, f.saveProgress(ctx, o.Location)
		}
	}
	return f.newOrder(ctx, d)
}

func (f *flow) newOrder(ctx context.Context, d acme.Directory) (acme.Order, error) {
	r := f.request
	profile, err := f.issuer.profile(d)
	if err != nil {
		return acme.Order{}, f.fail(err)
	}
	want := acme.Order{Profile: profile, Identifiers: []acme.Identifier{{Type: "dns", Value: f.csr.DNSNames[0]}}}
	if r.Replaces != "" && d.RenewalInfo != "" {
		if leaf, err := parseLeaf([]byte(r.Replaces)); err == nil {
			want.Replaces, _ = acme.ARIUniqueIdentifier(leaf) // without an ARI identifier, renew with an ordinary order
		}
	}
	if err := f.saveProgress(ctx, ""); err != nil {
		return want, err
	}
	o, err := f.issuer.client.NewOrder(ctx, f.acct, want)
	var p acme.Problem
	if want.Replaces != "" && errors.As(err, &p) && isReplacesRejected(p) {
		want.Replaces = ""
		o, err = f.issuer.client.NewOrder(ctx, f.acct, want)
	}
	if err != nil {
		return o, fmt.Errorf("create order: %w", err)
	}
	if o.Location == "" {
		return o, errors.New("create order: the CA returned no order URL")
	}
	return o, f.saveProgress(ctx, o.Location)
}

// isReplacesRejected reports whether the order might succeed without its replaces field, because the certificate was
// already replaced or is unknown to the CA.
func isReplacesRejected(p acme.Problem) bool {
	return p.Type == acme.ProblemTypeAlreadyReplaced || p.Type == acme.ProblemTypeMalformed ||
		p.Type == acme.ProblemTypeServerInternal || p.Type == acme.ProblemTypeUnauthorized
}

func (f *flow) saveProgress(ctx context.Context, url string) error {
	if err := f.request.Save(ctx, true, url); err != nil {
		return f.fail(fmt.Errorf("store order of %s: %w", f.request.Host, err))
	}
	return nil
}

// isOrderGone reports whether err means that the order no longer exists at the CA.
func isOrderGone(err error) bool {
	var p acme.Problem
	return errors.As(err, &p) && (p.Status == http.StatusNotFound || p.Status == http.StatusGone ||
		p.Type == acme.ProblemTypeMalformed)
}

// solve completes the order's authorization.
func (f *flow) solve(ctx context.Context, o acme.Order) error {
	if len(o.Authorizations) != 1 {
		return fmt.Errorf("the CA returned %d authorizations for a single name", len(o.Authorizations))
	}
	c := f.issuer.client
	a, err := c.GetAuthorization(ctx, f.acct, o.Authorizations[0])
	if err != nil || a.Status == acme.StatusValid {
		return err
	}
	challenge, cleanUp, err := f.present(ctx, a)
	if err != nil {
		return err
	}
	defer cleanUp()
	if challenge.Status == "" || challenge.Status == acme.StatusPending {
		if _, err := c.InitiateChallenge(ctx, f.acct, challenge); err != nil {
			return fmt.Errorf("initiate challenge: %w", err)
		}
	}
	if _, err = c.PollAuthorization(ctx, f.acct, a); err != nil {
		return fmt.Errorf("validate challenge: %w", err)
	}
	return nil
}

// present publishes the response to the most preferred challenge that the CA offers. If publishing times out, it tries
// the next challenge type. It returns the challenge and a cleanup function.
func (f *flow) present(ctx context.Context, a acme.Authorization) (acme.Challenge, func(), error) {
	var timeoutErr error
	for _, via := range f.request.ChallengeTypes {
		for _, c := range a.Challenges {
			if c.Type != string(via) {
				continue
			}
			cleanUp, err := f.presentChallenge(ctx, via, c)
			if errors.Is(err, fleet.ErrTimeout) {
				timeoutErr = err
				continue
			}
			return c, cleanUp, err
		}
	}
	if timeoutErr != nil {
		return acme.Challenge{}, nil, f.fail(timeoutErr)
	}
	f.orderEnded = true
	return acme.Challenge{}, nil, fmt.Errorf("the CA offers none of the challenges %v for %s", f.request.ChallengeTypes,
		f.request.Host)
}

func (f *flow) presentChallenge(ctx context.Context, via fleet.ChallengeType, c acme.Challenge) (cleanUp func(), err error) {
	f.challengeType = via
	response := c.KeyAuthorization
	if via == fleet.ChallengeDNS01 {
		response = c.DNS01KeyAuthorization()
	}
	p := f.issuer.opts.Challenges
	answer := fleet.Challenge{
		Type: via, Host: f.request.Host, Tenant: f.request.Tenant, Token: c.Token, Response: response,
		CreatedAt: time.Now().UTC(),
	}
	cleanUp = func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanUpTimeout)
		defer cancel()
		if err := p.CleanUp(ctx, answer); err != nil {
			f.issuer.opts.Telemetry.Logger.WarnContext(ctx, "failed to clean up challenge", "host",
				string(f.request.Host), "err", err)
		}
	}
	if err := p.Present(ctx, answer); err != nil {
		cleanUp()
		err = fmt.Errorf("present %s challenge: %w", via, err)
		if !errors.Is(err, fleet.ErrTimeout) {
			f.fail(err) //nolint:errcheck // recorded here and returned below
		}
		return nil, err
	}
	return cleanUp, nil
}

// finalize submits the CSR if necessary and waits until the certificate is issued.
func (f *flow) finalize(ctx context.Context, o acme.Order) (acme.Order, error) {
	c := f.issuer.client
	for {
		switch o.Status {
		case acme.StatusValid:
			return o, nil
		case acme.StatusInvalid:
			f.orderEnded = true
			if o.Error != nil {
				return o, fmt.Errorf("the order is invalid: %w", *o.Error)
			}
			return o, errors.New("the CA marked the order invalid without giving a reason")
		case acme.StatusProcessing:
			if !retry.Sleep(ctx, orderPollInterval) {
				return o, context.Cause(ctx)
			}
		default:
			done, err := c.FinalizeOrder(ctx, f.acct, o, f.csr.Raw)
			if err != nil {
				return o, fmt.Errorf("finalize order: %w", err)
			}
			o = done
			continue
		}
		var err error
		if o, err = c.GetOrder(ctx, f.acct, o); err != nil {
			return o, fmt.Errorf("poll order: %w", err)
		}
	}
}

func (f *flow) download(ctx context.Context, o acme.Order) ([]byte, error) {
	chains, err := f.issuer.client.GetCertificateChain(ctx, f.acct, o.Certificate)
	if err != nil {
		return nil, fmt.Errorf("download certificate: %w", err)
	}
	if len(chains) == 0 {
		return nil, errors.New("the CA returned no certificate for the order")
	}
	if err := checkChainMatchesCSR(chains[0].ChainPEM, f.csr); err != nil {
		f.orderEnded = true
		return nil, err
	}
	return chains[0].ChainPEM, nil
}

// recordRetryAfter records the Retry-After header of an error response.
func (f *flow) recordRetryAfter(status int, h http.Header) {
	if status < http.StatusBadRequest {
		return
	}
	after := h.Get("Retry-After")
	d := time.Duration(0)
	if seconds, err := strconv.ParseUint(after, 10, 31); err == nil {
		d = time.Duration(seconds) * time.Second
	} else if at, err := http.ParseTime(after); err == nil {
		d = max(0, time.Until(at))
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.retryAfter = d
}
