// Package hosts implements the leader loops that manage a host from its creation to its deletion:
//
//   - [Loop] checks each host's DNS records, orders and renews its certificate, verifies the certificate on the nodes,
//     and maintains the host's conditions. Package hoststate makes the decisions.
//   - [OriginLoop] resolves origins that are Consul services.
//   - [RevocationLoop] revokes certificates at their CA.
//   - [DeletionLoop] releases a deleted host's name once the nodes no longer serve it.
//
// Deadlines, keys and CSRs are committed before they are used, so a new leader resumes an order with the same key. Only
// running jobs are kept in memory. If DNS or the CA is unavailable, hosts keep their certificates and report the
// reason. The loops exit when quorum is lost.
package hosts

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// loopName identifies the loop in audit entries and logs.
const loopName = "hosts"

// Resolver checks the DNS records of a host. It is implemented by check.Resolver.
type Resolver interface {
	// CheckHost checks the records of h against the addresses in edge, which the zone serves for h. It returns an error
	// only if ctx is done.
	CheckHost(ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr) (fleet.DNSFinding, error)
	// Preflight checks for problems that would make ca reject a challenge for h. It returns an error only if ctx is
	// done.
	Preflight(ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, via fleet.ChallengeType, ca fleet.CAIdentity) (fleet.DNSVerdict, error)
}

// Issuer obtains certificates. It is implemented by issuance.Issuer.
type Issuer interface {
	// Issue returns the PEM certificate chain. CA errors have the type *issuance.Problem.
	Issue(ctx context.Context, r issuance.Request) ([]byte, error)
	// Renewal returns the renewal window that the CA suggests. It reports false if the CA suggests none.
	Renewal(ctx context.Context, chain []byte) (w issuance.Window, ok bool, err error)
}

// Options configures a Loop.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	// Fetch returns a bundle blob by digest. The loop reads bundles to learn which certificates the nodes have
	// acknowledged.
	Fetch    bundle.Fetch
	Resolver Resolver
	// CAs lists the CAs in order of preference. Their directories must be distinct. If it is empty, orders are
	// deferred, but uploaded certificates are still deployed.
	CAs []CA
	// Challenges is the presenter that the issuers use.
	Challenges *Challenges
	// Sealer encrypts private keys with the key-encryption key.
	Sealer keyring.Sealer
	// Handshake verifies that the nodes serve the certificate with the given key for host. See NewHandshake.
	Handshake func(ctx context.Context, host fleet.HostName, spki string, edges []netip.Addr) error
	// Roots holds the roots that Handshake trusts. If it is nil, the system roots are used.
	Roots     *x509.CertPool
	Telemetry *observability.Telemetry
	// Workers limits concurrent orders. The default is 128, because an order mostly waits for the CA.
	Workers int
	// Lookups limits concurrent DNS checks and handshakes. The default is 64.
	Lookups int
	// Scale multiplies all delays except those that the CA requests. The default is 1. Smaller values speed up tests.
	Scale float64
	Now   func() time.Time
}

func (o *Options) validate() error {
	if o.State == nil || o.Proposer == nil || o.Fetch == nil || o.Resolver == nil || o.Challenges == nil ||
		o.Handshake == nil || o.Telemetry == nil {
		return fleet.Invalid("hosts", "a required option of the host loop is missing")
	}
	if o.Sealer == nil {
		return fleet.NewError(fleet.ErrSealed, "kek_file", "the host loop needs the key-encryption key: set kek_file")
	}
	known := map[string]bool{}
	for _, ca := range o.CAs {
		if ca.Directory == "" || ca.Issuer == nil || known[ca.Directory] {
			return fleet.Invalid("acme", "each CA needs an issuer and a distinct directory URL: %q is invalid", ca.Directory)
		}
		known[ca.Directory] = true
	}
	if o.Workers == 0 {
		o.Workers = 128
	}
	if o.Lookups == 0 {
		o.Lookups = 64
	}
	if o.Scale == 0 {
		o.Scale = 1
	}
	if o.Now == nil {
		o.Now = func() time.Time { return time.Now().UTC() }
	}
	if o.Workers < 1 || o.Lookups < 1 || o.Scale < 0 {
		return fleet.Invalid("hosts", "workers and lookups must be at least 1, and scale must be positive")
	}
	return nil
}

// Loop reconciles hosts and their certificates.
type Loop struct {
	o      Options
	s      schedule
	checks chan checkRequest

	// caMu serializes updates of CA state and order counts. It is held across a proposal.
	caMu sync.Mutex
	mu   sync.Mutex
	// probes is the set of CAs that an order is probing, by directory URL.
	probes map[string]bool
}

// New returns a Loop and registers its gauges.
func New(o Options) (*Loop, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	l := &Loop{o: o, s: newSchedule(o.Scale), checks: make(chan checkRequest, 256), probes: map[string]bool{}}
	o.Telemetry.Gauge("edgefleet_hosts", l.countHosts)
	o.Telemetry.Gauge("edgefleet_certificate_min_remaining_lifetime_seconds", l.minLifetime)
	o.Telemetry.Gauge("edgefleet_certificate_uploads_needed", l.uploadsNeeded)
	o.Telemetry.Gauge("edgefleet_certificate_revocations_pending", l.pendingRevocations)
	return l, nil
}

// checkRequest requests an immediate check of a host.
type checkRequest struct {
	host fleet.HostName
	// manual is set if a user requested the check, rather than client traffic.
	manual bool
}

// Check schedules an immediate DNS check of a host. It also retries a failed order immediately, unless the CA requested
// a delay. It never blocks and has no effect on a follower.
func (l *Loop) Check(h fleet.HostName) { l.requestCheck(checkRequest{h, true}) }

// CheckDNS schedules an immediate DNS check of a host that receives traffic but has no certificate. Any client can
// trigger it, so it never retries an order early.
func (l *Loop) CheckDNS(h fleet.HostName) { l.requestCheck(checkRequest{h, false}) }

func (l *Loop) requestCheck(p checkRequest) {
	select {
	case l.checks <- p:
	default: // the queue is full, so leave the host to its next scheduled check
	}
}

// Run runs the loop. It returns nil when ctx is canceled, or an error if a proposal fails because leadership or quorum
// was lost.
func (l *Loop) Run(ctx context.Context) error {
	if err := l.o.Challenges.sweep(ctx); err != nil {
		return ignoreCanceled(ctx, fmt.Errorf("sweep challenges: %w", err))
	}
	ctx, cancel := context.WithCancel(ctx)
	r := newRun(l)
	r.jobs.Go(func() { l.pollRenewals(ctx) })
	err := r.loop(ctx)
	cancel()
	r.jobs.Wait()
	return err
}

// ignoreCanceled returns nil if ctx is done and err otherwise.
func ignoreCanceled(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// propose commits b. It ignores errors from concurrent changes and deletions, which the next step handles.
func (l *Loop) propose(ctx context.Context, b command.Body) error {
	return l.proposeAs(ctx, leader.Header(loopName, l.o.Now()), b)
}

func (l *Loop) proposeAs(ctx context.Context, h command.Header, b command.Body) error {
	_, err := l.o.Proposer.Propose(ctx, h, b)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fleet.ErrNotFound), errors.Is(err, fleet.ErrConflict), errors.Is(err, fleet.ErrStale):
		l.o.Telemetry.Logger.DebugContext(ctx, "proposal skipped after concurrent change", "command",
			b.Type().String(), "err", err)
		return nil
	}
	return fmt.Errorf("propose %s: %w", b.Type(), err)
}

func (l *Loop) countHosts() []observability.Sample {
	type key struct{ phase, status string }
	n := map[key]float64{}
	for h := range l.o.State.Read().Hosts() {
		n[key{string(h.Observed.Phase), string(h.Observed.Status)}]++
	}
	var out []observability.Sample
	for k, v := range n {
		out = append(out, observability.Sample{
			Value: v, Attrs: []attribute.KeyValue{attribute.String("phase", k.phase), attribute.String("status", k.status)},
		})
	}
	return out
}

func (l *Loop) minLifetime() []observability.Sample {
	var earliestExpiry time.Time
	for c := range l.o.State.Read().Certificates() {
		if earliestExpiry.IsZero() || c.NotAfter.Before(earliestExpiry) {
			earliestExpiry = c.NotAfter
		}
	}
	if earliestExpiry.IsZero() {
		return nil
	}
	return []observability.Sample{{Value: earliestExpiry.Sub(l.o.Now()).Seconds()}}
}

// uploadsNeeded counts the hosts that need a certificate upload.
func (l *Loop) uploadsNeeded() []observability.Sample {
	n := 0.0
	for h := range l.o.State.Read().Hosts() {
		if h.Observed.Certificate.Reason == fleet.ReasonUploadNeeded {
			n++
		}
	}
	return []observability.Sample{{Value: n}}
}

// pendingRevocations counts the certificates that have yet to be revoked.
func (l *Loop) pendingRevocations() []observability.Sample {
	n := 0.0
	for _, r := range l.o.State.Read().Revocations() {
		if r.State == fleet.RevocationWaiting {
			n++
		}
	}
	return []observability.Sample{{Value: n}}
}
