// Package issuance obtains certificates from an ACME CA (RFC 8555) for keys that the caller generates and stores. It
// also validates uploaded certificates. The leader's hosts loop decides when to order and retry, a Presenter publishes
// challenge responses, and a certmagic.Storage stores the ACME account.
//
// Orders are resumable. The order URL is passed to Request.Save before it is used, and a Request with a URL continues
// that order, even in another process. If the CA is unreachable or rejects a request, Issue returns a *Problem. The
// only durable state is the account and the progress stored by Request.Save. See DESIGN.md for details.
package issuance

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/mholt/acmez/v3/acme"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

const (
	// orderTimeout limits a call to Issue, including challenge validation.
	orderTimeout = 5 * time.Minute
	// requestTimeout limits a single request to the CA.
	requestTimeout = 30 * time.Second
	// defaultProfile is the minimal TLS server profile, which is ordered if the CA offers it.
	defaultProfile = "tlsserver"
)

// Presenter publishes challenge responses.
type Presenter interface {
	// Present publishes the response to c and returns once the CA can validate it. For HTTP-01, every node in DNS must
	// have acknowledged it. If Present returns fleet.ErrTimeout, the request's next challenge type is tried. Any other
	// error aborts the attempt and is returned from Issue.
	Present(ctx context.Context, c fleet.Challenge) error
	// CleanUp removes the response. It is called once per call to Present, even after a failure or cancellation.
	CleanUp(ctx context.Context, c fleet.Challenge) error
}

// ExternalAccount binds the ACME account to the operator's existing account with the CA (RFC 8555 section 7.3.4).
type ExternalAccount struct {
	KeyID  string
	MACKey string // base64url-encoded, as issued by the CA
}

// Options configures an Issuer.
type Options struct {
	// Directory is the URL of the CA's ACME directory. It is required.
	Directory string
	// Email is the optional contact address of the account.
	Email string
	// Roots verifies the CA's HTTPS server. If it is nil, the system roots are used.
	Roots *x509.CertPool
	// Storage stores the ACME account. It is required.
	Storage certmagic.Storage
	// Challenges publishes challenge responses. It is required.
	Challenges Presenter
	// Profile is the certificate profile to order. If it is empty, tlsserver is used if offered, and otherwise the CA's
	// default.
	Profile string
	// CAA lists the CA's issuer domains for CAA records. It is used if the directory lists none.
	CAA []string
	// ExternalAccount is the external account binding, for CAs that require it.
	ExternalAccount *ExternalAccount
	// Wrap optionally wraps the HTTP transport to the CA.
	Wrap      func(http.RoundTripper) http.RoundTripper
	Telemetry *observability.Telemetry
}

// Issuer orders certificates. It is safe for concurrent use.
type Issuer struct {
	opts    Options
	client  *acme.Client
	orders  metric.Int64Counter
	seconds metric.Float64Histogram

	mu        sync.Mutex
	directory *acme.Directory
	// accountURL is the URL of the ACME account, or empty if it is not known yet.
	accountURL string
}

// New returns an Issuer. It does not contact the CA.
func New(o Options) (*Issuer, error) {
	if o.Directory == "" || o.Storage == nil || o.Challenges == nil || o.Telemetry == nil {
		return nil, fleet.Invalid("acme",
			"certificate issuance requires the CA's directory URL (acme.directory), storage, a presenter and telemetry")
	}
	var transport http.RoundTripper = &http.Transport{
		Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: o.Roots, MinVersion: tls.VersionTLS12},
		MaxIdleConnsPerHost: 16, IdleConnTimeout: time.Minute, ForceAttemptHTTP2: true,
	}
	if o.Wrap != nil {
		transport = o.Wrap(transport)
	}
	return &Issuer{
		opts: o,
		client: &acme.Client{
			Directory:  o.Directory,
			HTTPClient: &http.Client{Transport: captureTransport{transport}, Timeout: requestTimeout}, UserAgent: "edgefleet",
		},
		orders:  o.Telemetry.Counter("edgefleet_acme_orders_total"),
		seconds: o.Telemetry.Histogram("edgefleet_acme_order_seconds"),
	}, nil
}

// Request describes a certificate to issue and the progress of any earlier attempt.
type Request struct {
	Host   fleet.HostName
	Tenant fleet.TenantID
	// CSR is the DER-encoded signing request. Its key must not change during an order.
	CSR []byte
	// ChallengeTypes lists the challenge types to use, in order of preference.
	ChallengeTypes []fleet.ChallengeType
	// URL is the order URL, or empty if none has been stored.
	URL string
	// Submitted reports that an order may exist at the CA even if URL is empty.
	Submitted bool
	// Replaces is the PEM chain of the certificate being renewed, if the same CA issued it (RFC 9773).
	Replaces string
	// Save durably stores the order's progress. It is called with an empty url before the order is submitted, and again
	// as soon as the URL is known. An error aborts the attempt.
	Save func(ctx context.Context, submitted bool, url string) error
}

// Issue orders a certificate for the request's key, completes a challenge, and returns the PEM chain, leaf first. CA
// and network errors are a *Problem. Errors from the Presenter, Storage, Save and context cancellation are wrapped
// without conversion. To resume a failed call, pass the progress that Save stored.
func (i *Issuer) Issue(ctx context.Context, r Request) ([]byte, error) {
	csr, err := r.validate()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()
	f := &flow{issuer: i, request: r, csr: csr}
	ctx = context.WithValue(ctx, flowKey{}, f)
	started := time.Now()
	chain, err := f.run(ctx)
	outcome := "issued"
	if err != nil {
		err = f.classifyError(ctx, err)
		outcome = reasonOf(err)
	}
	i.orders.Add(ctx, 1, metric.WithAttributes(attribute.String("challenge", string(f.challengeType)),
		attribute.String("outcome", outcome)))
	i.seconds.Record(ctx, time.Since(started).Seconds(),
		metric.WithAttributes(attribute.String("challenge", string(f.challengeType))))
	if err != nil {
		return nil, fmt.Errorf("issue certificate for %s: %w", r.Host, err)
	}
	return chain, nil
}

func (r Request) validate() (*x509.CertificateRequest, error) {
	csr, err := parseCSR(r.Host, r.CSR)
	if err != nil {
		return nil, err
	}
	if len(r.ChallengeTypes) == 0 || r.Save == nil {
		return nil, fleet.Invalid("challenge",
			"an order for %s requires a challenge type and a function to save its progress", r.Host)
	}
	for _, via := range r.ChallengeTypes {
		if via != fleet.ChallengeDNS01 && via != fleet.ChallengeHTTP01 && via != fleet.ChallengeTLSALPN01 {
			return nil, fleet.Invalid("challenge", "unsupported challenge type %q", string(via))
		}
	}
	return csr, nil
}

// getDirectory returns the CA's directory, fetching it on first use. The client must not be used concurrently with that
// first fetch.
func (i *Issuer) getDirectory(ctx context.Context) (acme.Directory, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.directory != nil {
		return *i.directory, nil
	}
	d, err := i.client.GetDirectory(ctx)
	if err != nil {
		return acme.Directory{}, err
	}
	i.directory = &d
	return d, nil
}

// profile returns the certificate profile to request, or "" for the CA's default.
func (i *Issuer) profile(d acme.Directory) (string, error) {
	var offered map[string]string
	if d.Meta != nil {
		offered = d.Meta.Profiles
	}
	if i.opts.Profile == "" {
		if _, ok := offered[defaultProfile]; ok {
			return defaultProfile, nil
		}
		return "", nil
	}
	if _, ok := offered[i.opts.Profile]; !ok {
		return "", fleet.Invalid("acme.profile",
			"the CA at %s does not offer profile %q: leave acme.profile empty, or choose a profile from its directory",
			i.opts.Directory, i.opts.Profile)
	}
	return i.opts.Profile, nil
}

// checkChainMatchesCSR verifies that the issued leaf has the requested key and name.
func checkChainMatchesCSR(chain []byte, csr *x509.CertificateRequest) error {
	leaf, err := parseLeaf(chain)
	if err != nil {
		return err
	}
	if !bytes.Equal(leaf.RawSubjectPublicKeyInfo, csr.RawSubjectPublicKeyInfo) {
		return errors.New("the CA issued a certificate for a different key than requested")
	}
	if len(leaf.DNSNames) != 1 || leaf.DNSNames[0] != csr.DNSNames[0] {
		return fmt.Errorf("the CA issued a certificate for %q instead of %s", leaf.DNSNames, csr.DNSNames[0])
	}
	return nil
}
