package hosts_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

const firstCA, secondCA = "https://first.example/dir", "https://second.example/dir"

// fakeCA is an in-memory CA for synctest bubbles. It signs requests or returns err.
type fakeCA struct {
	key *ecdsa.PrivateKey

	mu           sync.Mutex
	err          error
	requestTimes []time.Time
	hosts        []fleet.HostName
	// replaced lists the hosts whose requests named a certificate to replace.
	replaced []fleet.HostName
}

func newFakeCA(t *testing.T) *fakeCA {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return &fakeCA{key: key}
}

func (o *fakeCA) fail(err error) {
	o.mu.Lock()
	o.err = err
	o.mu.Unlock()
}

// setKey changes the signing key.
func (o *fakeCA) setKey(key *ecdsa.PrivateKey) {
	o.mu.Lock()
	o.key = key
	o.mu.Unlock()
}

func (o *fakeCA) requests() (at []time.Time, orderedHosts []fleet.HostName) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.requestTimes), slices.Clone(o.hosts)
}

// Issue implements hosts.Issuer.
func (o *fakeCA) Issue(ctx context.Context, r issuance.Request) ([]byte, error) {
	if r.URL == "" {
		if err := r.Save(ctx, true, ""); err != nil {
			return nil, err
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.requestTimes, o.hosts = append(o.requestTimes, time.Now()), append(o.hosts, r.Host)
	if r.Replaces != "" {
		o.replaced = append(o.replaced, r.Host)
	}
	if o.err != nil {
		return nil, o.err
	}
	csr, err := x509.ParseCertificateRequest(r.CSR)
	if err != nil {
		return nil, err
	}
	c := &x509.Certificate{
		SerialNumber: big.NewInt(int64(len(o.requestTimes))), Subject: pkix.Name{CommonName: "office"},
		DNSNames:  csr.DNSNames,
		NotBefore: time.Now(), NotAfter: time.Now().Add(90 * 24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, csr.PublicKey, o.key)
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), nil
}

// Renewal implements hosts.Issuer.
func (*fakeCA) Renewal(context.Context, []byte) (issuance.Window, bool, error) {
	return issuance.Window{}, false, nil
}

// caIdentity returns an Identity function for a CAA domain.
func caIdentity(domain string) func(context.Context) (fleet.CAIdentity, error) {
	return func(context.Context) (fleet.CAIdentity, error) {
		return fleet.CAIdentity{Domains: []string{domain}}, nil
	}
}

// caaResolver is a Resolver that reports correct records, except that CAA forbids some pairs of CA and host.
type caaResolver struct {
	staticResolver
	forbids map[string]bool
}

func (p caaResolver) Preflight(
	_ context.Context, h fleet.Host, _ fleet.HostName, _ []netip.Addr, _ fleet.ChallengeType, ca fleet.CAIdentity,
) (fleet.DNSVerdict, error) {
	if p.forbids[ca.Name()+" "+string(h.Name)] {
		return fleet.DNSVerdict{Reason: fleet.ReasonCAAForbidden, Message: "it allows another"}, nil
	}
	return fleet.DNSVerdict{OK: true}, nil
}

// caFixture is a loop with two fake CAs in a synctest bubble.
type caFixture struct {
	*machine
	first, second *fakeCA
	stop          func()
	t             *testing.T
	options       hosts.Options
}

// lead starts a new loop, as after a leader change.
func (w *caFixture) lead() {
	w.t.Helper()
	l, err := hosts.New(w.options)
	if err != nil {
		w.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	w.stop = func() {
		cancel()
		if err := <-done; err != nil {
			w.t.Error(err)
		}
	}
}

// advance advances the fake clock and waits for the loop to become idle.
func (w *caFixture) advance(d time.Duration) {
	time.Sleep(d) // fake clock
	synctest.Wait()
}

// renew makes a host's certificate due for renewal.
func (w *caFixture) renew(h fleet.HostName) {
	w.t.Helper()
	c, _ := w.state.Read().Certificate(h)
	w.must(w.t, command.RenewalPlan{
		Host: h, Generation: c.Generation, Renewal: fleet.Renewal{At: time.Now(), Source: fleet.RenewalRequested},
	})
}

// markVerified marks all certificates as verified, because the fixture has no nodes.
func (w *caFixture) markVerified() {
	w.t.Helper()
	for c := range w.state.Read().Certificates() {
		h, _ := w.state.Read().Host(c.Host)
		h.Observed.VerifiedGeneration = c.Generation
		w.must(w.t, command.HostObserve{Name: h.Name, Tenant: h.Tenant, Observed: h.Observed})
	}
	w.advance(time.Second)
}

func (w *caFixture) issuerOf(h fleet.HostName) string {
	c, _ := w.state.Read().Certificate(h)
	return c.CA
}

func withCAFixture(t *testing.T, limits hosts.Limits, forbids map[string]bool, test func(*testing.T, *caFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &caFixture{machine: newMachine(t), first: newFakeCA(t), second: newFakeCA(t), t: t}
		now := func() time.Time { return time.Now().UTC() }
		fetch := func(fleet.Digest) ([]byte, error) { return nil, fleet.ErrNotFound }
		w.options = hosts.Options{
			State: w.state, Proposer: w.machine, Fetch: fetch, Resolver: caaResolver{true, forbids}, Sealer: w.kek,
			Now: now, Telemetry: observability.Discard(),
			CAs: []hosts.CA{
				{Directory: firstCA, Issuer: w.first, Identity: caIdentity("first"), Limits: limits},
				{Directory: secondCA, Issuer: w.second, Identity: caIdentity("second")},
			},
			Challenges: &hosts.Challenges{State: w.state, Proposer: w.machine, Fetch: fetch, Now: now},
			Handshake:  func(context.Context, fleet.HostName, string, []netip.Addr) error { return nil },
		}
		w.tenant(t, "acme")
		w.tenant(t, "beta")
		w.lead()
		test(t, w)
		w.stop()
	})
}

var (
	errCAUnavailable = &issuance.Problem{Type: "serverInternal", Detail: "no service", Status: 503}
	errLimited       = &issuance.Problem{
		Type: "rateLimited", Detail: "too many requests", Status: 429, RetryAfter: 90 * time.Minute,
	}
)

// root returns a pool that trusts the CA's certificates.
func (o *fakeCA) root(t *testing.T) *x509.CertPool {
	t.Helper()
	c := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "office"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(10 * 365 * 24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, o.key.Public(), o.key)
	if err != nil {
		t.Fatal(err)
	}
	root, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(root)
	return pool
}

func TestRenewal_KeepsTrustedCertificate(t *testing.T) {
	withCAFixture(t, hosts.Limits{}, nil, func(t *testing.T, w *caFixture) {
		const h = "a.example.com"
		w.stop()
		w.options.Roots = w.first.root(t)
		w.lead()
		w.host(t, "acme", h, "l1")
		w.advance(time.Second)
		w.markVerified()
		trusted := w.first.key
		w.first.setKey(w.second.key)
		w.renew(h)
		w.advance(30 * time.Second)
		c, _ := w.state.Read().Certificate(h)
		got, _ := w.state.Read().Host(h)
		if o := got.Observed.Certificate; c.Generation != 1 || o.Reason != fleet.ReasonRenewalBlocked ||
			!strings.HasPrefix(o.Message, fleet.ReasonCAUntrusted) {
			t.Fatalf("generation %d, %+v", c.Generation, o)
		}
		w.first.setKey(trusted)
		w.advance(2 * time.Minute)
		if c, _ := w.state.Read().Certificate(h); c.Generation != 2 {
			t.Errorf("generation = %d after the CA recovered, want 2", c.Generation)
		}
	})
}

func TestCA_Fallback(t *testing.T) {
	withCAFixture(t, hosts.Limits{}, map[string]bool{"second only.example.com": true}, func(t *testing.T, w *caFixture) {
		w.first.fail(errCAUnavailable)
		w.host(t, "acme", "a.example.com", "l1")
		w.advance(time.Hour)
		requestTimes, _ := w.first.requests()
		if w.issuerOf("a.example.com") != secondCA || len(requestTimes) < 3 {
			t.Fatalf("certificate issued by %q after %d requests to the primary CA", w.issuerOf("a.example.com"),
				len(requestTimes))
		}
		if at, _ := w.second.requests(); len(at) != 1 || at[0].Before(requestTimes[2]) {
			t.Errorf("fallback CA called at %v, primary at %v", at, requestTimes)
		}
		if o := w.state.Read().CA(firstCA); !o.IsUnavailable() || o.Problem == "" || o.RetryAfter.IsZero() {
			t.Errorf("%+v", o)
		}
		// If CAA forbids the fallback, the order waits for the primary CA.
		w.host(t, "acme", "only.example.com", "l2")
		w.advance(time.Hour)
		if _, orderedHosts := w.second.requests(); slices.Contains(orderedHosts, "only.example.com") {
			t.Error("order was sent to a CA that CAA forbids")
		}
		// Orders return to the primary CA when it recovers.
		w.first.fail(nil)
		w.advance(time.Hour)
		w.host(t, "acme", "b.example.com", "l3")
		w.advance(time.Minute)
		if got := w.issuerOf("only.example.com") + " " + w.issuerOf("b.example.com"); got != firstCA+" "+firstCA {
			t.Errorf("certificates issued by %s, want the primary CA", got)
		}
		// The renewal goes to the primary CA and must not name the fallback's certificate as replaced.
		w.renew("a.example.com")
		w.renew("b.example.com")
		w.advance(time.Minute)
		if c, _ := w.state.Read().Certificate("a.example.com"); c.CA != firstCA || c.Generation != 2 {
			t.Errorf("generation %d by %s", c.Generation, c.CA)
		}
		if slices.Contains(w.first.replaced, "a.example.com") || !slices.Contains(w.first.replaced, "b.example.com") {
			t.Errorf("primary CA got replacements for %v, want only b.example.com", w.first.replaced)
		}
	})
}

func TestCA_ForbiddenByCAA(t *testing.T) {
	forbids := map[string]bool{"first a.example.com": true, "first b.example.com": true, "second b.example.com": true}
	withCAFixture(t, hosts.Limits{}, forbids, func(t *testing.T, w *caFixture) {
		w.host(t, "acme", "a.example.com", "l1")
		w.host(t, "acme", "b.example.com", "l2")
		w.advance(time.Hour)
		if _, orderedHosts := w.first.requests(); len(orderedHosts) != 0 || w.issuerOf("a.example.com") != secondCA {
			t.Errorf("primary CA got orders for %v; certificate issued by %q", orderedHosts, w.issuerOf("a.example.com"))
		}
		h, _ := w.state.Read().Host("b.example.com")
		if _, orderedHosts := w.second.requests(); slices.Contains(orderedHosts, "b.example.com") ||
			h.Observed.Certificate.Reason != fleet.ReasonCAAForbidden {
			t.Errorf("fallback CA got orders for %v; condition %+v", orderedHosts, h.Observed.Certificate)
		}
	})
}

func TestCA_AccountRateLimit(t *testing.T) {
	withCAFixture(t, hosts.Limits{}, nil, func(t *testing.T, w *caFixture) {
		w.first.fail(errLimited)
		w.host(t, "acme", "a.example.com", "l1")
		w.advance(time.Minute)
		at, _ := w.first.requests()
		if len(at) != 1 {
			t.Fatalf("got requests at %v, want one", at)
		}
		until := at[0].Add(errLimited.RetryAfter)
		w.stop()
		w.lead()
		w.first.fail(nil)
		w.host(t, "beta", "b.beta.example", "l2")
		w.advance(time.Until(until) - time.Second)
		if at, _ := w.first.requests(); len(at) != 1 {
			t.Fatalf("got requests at %v, want none before %s", at, until)
		}
		h, _ := w.state.Read().Host("b.beta.example")
		if c := h.Observed.Certificate; c.Reason != fleet.ReasonCARateLimited || !c.NextCheck.Equal(until) {
			t.Errorf("got %+v, want rate limited until %s", c, until)
		}
		w.advance(2 * time.Second)
		if w.issuerOf("a.example.com") != firstCA || w.issuerOf("b.beta.example") != firstCA {
			t.Errorf("orders did not resume when the limit ended: %v", w.state.Read().Orders())
		}
	})
}

func TestCA_DomainRateLimit(t *testing.T) {
	withCAFixture(t, hosts.Limits{}, nil, func(t *testing.T, w *caFixture) {
		w.first.fail(&issuance.Problem{
			Type: "rateLimited", Detail: `too many certificates (50) already issued for "example.com"`, Status: 429,
			RetryAfter: 24 * time.Hour,
		})
		w.host(t, "acme", "a.example.com", "l1")
		w.advance(time.Minute)
		w.first.fail(nil)
		w.host(t, "beta", "b.beta.example", "l2")
		w.advance(time.Minute)
		w.markVerified()
		if at, _ := w.first.requests(); len(at) != 2 || w.issuerOf("b.beta.example") != firstCA {
			t.Errorf("got %d requests, certificate issued by %q", len(at), w.issuerOf("b.beta.example"))
		}
		w.advance(24 * time.Hour)
		if w.issuerOf("a.example.com") != firstCA {
			t.Error("order was not retried after the limit ended")
		}
	})
}

func TestCA_Budgets(t *testing.T) {
	t.Run("account orders with renewal reserve", func(t *testing.T) {
		withCAFixture(t, hosts.Limits{Orders: 10}, nil, func(t *testing.T, w *caFixture) {
			for i := range 12 {
				w.host(t, []fleet.TenantID{"acme", "beta"}[i%2],
					fleet.HostName(fmt.Sprintf("h%d.site%d.example", i, i)), fmt.Sprintf("l%d", i))
			}
			w.advance(time.Minute)
			if at, _ := w.first.requests(); len(at) != 9 {
				t.Errorf("got %d orders for new hosts, want 9", len(at))
			}
			_, orderedHosts := w.first.requests()
			w.renew(orderedHosts[0])
			w.advance(time.Minute)
			if at, _ := w.first.requests(); len(at) != 10 {
				t.Errorf("got %d orders after a renewal, want 10", len(at))
			}
			waiting := 0
			for h := range w.state.Read().Hosts() {
				if c := h.Observed.Certificate; c.Reason == fleet.ReasonCARateLimited &&
					c.NextCheck.After(time.Now().Add(2*time.Hour)) && c.Message != "" {
					waiting++
				}
			}
			if waiting != 3 {
				t.Errorf("%d hosts report the rate limit, want 3", waiting)
			}
			if _, orderedHosts := w.second.requests(); len(orderedHosts) != 0 {
				t.Errorf("fallback CA got orders for %v, want none", orderedHosts)
			}
			w.markVerified()
			w.advance(3*time.Hour + 15*time.Minute)
			if n := len(slices.Collect(w.state.Read().Certificates())); n != 12 {
				t.Errorf("got %d certificates after the window, want 12", n)
			}
		})
	})
	t.Run("failures per name", func(t *testing.T) {
		withCAFixture(t, hosts.Limits{Failures: 2}, nil, func(t *testing.T, w *caFixture) {
			w.first.fail(&issuance.Problem{Type: "dns", Detail: "no TXT", Status: 400, OrderEnded: true})
			w.host(t, "acme", "a.example.com", "l1")
			w.advance(59 * time.Minute)
			if at, _ := w.first.requests(); len(at) != 2 {
				t.Errorf("got attempts at %v, want 2 within an hour", at)
			}
			w.advance(5 * time.Hour)
			if at, _ := w.first.requests(); len(at) < 3 {
				t.Errorf("got attempts at %v, want at least 3", at)
			}
		})
	})
	t.Run("certificates per domain", func(t *testing.T) {
		withCAFixture(t, hosts.Limits{Certificates: 2}, nil, func(t *testing.T, w *caFixture) {
			for i, h := range []fleet.HostName{"a.shop.example.co.uk", "b.example.co.uk", "c.example.co.uk", "other.co.uk"} {
				w.host(t, "acme", h, fmt.Sprintf("l%d", i))
				w.advance(time.Minute)
				w.markVerified()
			}
			if _, orderedHosts := w.first.requests(); !slices.Equal(orderedHosts,
				[]fleet.HostName{"a.shop.example.co.uk", "b.example.co.uk", "other.co.uk"}) {
				t.Errorf("got orders for %v", orderedHosts)
			}
			w.advance(7 * 24 * time.Hour)
			if w.issuerOf("c.example.co.uk") != firstCA {
				t.Error("no certificate after a week")
			}
			w.markVerified()
			w.renew("a.shop.example.co.uk")
			w.renew("b.example.co.uk")
			w.advance(time.Minute)
			w.host(t, "acme", "d.example.co.uk", "l9")
			w.advance(time.Minute)
			if w.issuerOf("d.example.co.uk") != firstCA {
				t.Error("renewals counted against the domain limit")
			}
		})
	})
}

func TestCA_LongOutage(t *testing.T) {
	withCAFixture(t, hosts.Limits{}, nil, func(t *testing.T, w *caFixture) {
		const names, days = 24, 2
		w.host(t, "acme", "old.example.com", "old")
		w.advance(time.Minute)
		w.markVerified()
		w.first.fail(errCAUnavailable)
		w.second.fail(errCAUnavailable)
		for i := range names {
			w.host(t, "acme", fleet.HostName(fmt.Sprintf("h%d.example.com", i)), fmt.Sprintf("l%d", i))
		}
		w.renew("old.example.com")
		w.advance(days * 24 * time.Hour)
		for _, o := range []*fakeCA{w.first, w.second} {
			// One probe per backoff period of 7 to 15 minutes.
			if at, _ := o.requests(); len(at) > days*24*60/7+names || len(at) < days*24*60/60 {
				t.Errorf("got %d requests in %d days", len(at), days)
			}
		}
		if c, ok := w.state.Read().Certificate("old.example.com"); !ok || c.Generation != 1 {
			t.Errorf("existing certificate = %+v, want generation 1", c)
		}
		if h, _ := w.state.Read().Host("h1.example.com"); h.Observed.Certificate.Reason != fleet.ReasonCAUnavailable ||
			h.Observed.Certificate.Message == "" {
			t.Errorf("%+v", h.Observed.Certificate)
		}
		recoveredAt := time.Now()
		w.first.fail(nil)
		w.advance(2 * time.Hour)
		at, _ := w.first.requests()
		at = slices.DeleteFunc(at, func(t time.Time) bool { return t.Before(recoveredAt) })
		if n := len(slices.Collect(w.state.Read().Certificates())); n != names+1 || len(at) == 0 {
			t.Fatalf("got %d certificates and %d requests after recovery", n, len(at))
		}
		for i := range at {
			if i >= names/3 && at[i].Sub(at[i-names/3]) < 5*time.Second {
				t.Fatalf("a third of all orders arrived within %s", at[i].Sub(at[i-names/3]))
			}
		}
		if a := w.state.Read().CA(firstCA); a.IsUnavailable() || !a.RetryAfter.IsZero() {
			t.Errorf("%+v", a)
		}
	})
}

// vanishingResolver reports correct records until gone is set.
type vanishingResolver struct {
	staticResolver
	gone *atomic.Bool
}

func (l vanishingResolver) CheckHost(
	ctx context.Context, h fleet.Host, z fleet.HostName, edge []netip.Addr,
) (fleet.DNSFinding, error) {
	return staticResolver(!l.gone.Load()).CheckHost(ctx, h, z, edge)
}

func TestOrder_BacksOffWithoutRecords(t *testing.T) {
	withCAFixture(t, hosts.Limits{}, nil, func(t *testing.T, w *caFixture) {
		const h = "a.example.com"
		gone := &atomic.Bool{}
		w.stop()
		w.options.Resolver = vanishingResolver{true, gone}
		w.lead()
		w.first.fail(&issuance.Problem{Type: "dns", Detail: "no", Status: 400})
		w.host(t, "acme", h, "l1")
		w.advance(time.Second)
		gone.Store(true)
		for _, tc := range []struct{ after, pause time.Duration }{
			{5 * time.Minute, 15 * time.Second}, {12 * time.Hour, 5 * time.Minute}, {3 * 24 * time.Hour, time.Hour},
		} {
			w.advance(tc.after)
			orders := w.state.Read().OrdersOf(h)
			if len(orders) != 1 || orders[0].NextAttempt.Sub(orders[0].UpdatedAt) != tc.pause ||
				!strings.HasPrefix(orders[0].Problem, fleet.ReasonDNSMissing) {
				t.Errorf("after %s: %+v", tc.after, orders)
			}
		}
		gone.Store(false)
		w.first.fail(nil)
		w.advance(time.Hour)
		if w.issuerOf(h) != firstCA {
			t.Error("no certificate after the records returned")
		}
	})
}
