package fsm

import (
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

// hostPut creates or updates a host. Consul origins are accepted only if allowConsul is set. They use a separate
// command because older members would otherwise reject an entry that newer members accept.
func (p *processor) hostPut(cmd command.Body, b *command.HostPut, allowConsul bool) (any, error) {
	before, waiting, exists := p.tx.TenantHost(b.Tenant, b.Name)
	if err := checkNotDeleting(before); err != nil {
		return nil, err
	}
	if err := checkPreconditions(b.Put, exists, before.Meta, "host "+string(b.Name)); err != nil {
		return nil, err
	}
	tenant, ok := p.tx.Tenant(b.Tenant)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	h := fleet.Host{Name: b.Name, Tenant: b.Tenant, Spec: b.Spec, Desired: before.Desired, Observed: before.Observed, Meta: p.meta(before.Meta)}
	if !exists {
		var err error
		if waiting, err = p.claim(&h, b); err != nil {
			return nil, err
		}
	}
	if err := h.Validate(); err != nil {
		return nil, err
	}
	if err := p.checkCABytes(h); err != nil {
		return nil, err
	}
	cluster, _ := p.tx.Cluster()
	if h.Name.Within(cluster.Zone) {
		return nil, fleet.Invalid("host", "%s is in the edge zone %s, which is reserved: use a name in your domain", h.Name, cluster.Zone)
	}
	servers := h
	if allowConsul {
		var err error
		if servers, err = p.checkServices(h); err != nil {
			return nil, err
		}
	}
	if err := servers.CheckOrigins(cluster.Zone, tenant.Spec.AllowedOrigins, p.edgeAddresses()); err != nil {
		return nil, err
	}
	switch {
	case waiting:
		p.tx.PutClaim(h)
		return h, p.audit(cmd, "host/"+string(h.Name), h.Tenant, orNil(before, exists), h)
	case exists:
		p.stageHost(before, h.Spec)
	default:
		p.unstageHost(h)
	}
	p.tx.PutHost(h)
	p.dropOriginCerts(h)
	if h.Spec.Certificate != fleet.CertificateACME {
		p.deleteOrders(h.Name)
	}
	return h, p.audit(cmd, "host/"+string(h.Name), h.Tenant, orNil(before, exists), h)
}

func (p *processor) edgeAddresses() []netip.Addr {
	var addrs []netip.Addr
	for _, n := range p.tx.Nodes() {
		if n.Identity.RevokedAt.IsZero() {
			addrs = append(addrs, n.Spec.Addresses...)
		}
	}
	return addrs
}

func (p *processor) hostDelete(b *command.HostDelete) error {
	before, ok := p.tx.Host(b.Name)
	ok = ok && before.Tenant == b.Tenant
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "host "+string(b.Name)); err != nil {
		return err
	}
	p.tx.DeleteHost(b.Name)
	p.promoteClaims(before)
	return p.audit(b, "host/"+string(b.Name), b.Tenant, before, nil)
}

func (p *processor) hostObserve(b *command.HostObserve) (any, error) {
	h, waiting, ok := p.tx.TenantHost(b.Tenant, b.Name)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", b.Name)
	}
	if err := checkNotDeleting(h); err != nil {
		return nil, err
	}
	h.Observed = b.Observed
	if h.Unproven() && hoststate.Proven(h.Observed) {
		h.Desired.ClaimExpiresAt = time.Time{}
		if err := p.evictRivals(h); err != nil {
			return nil, err
		}
	}
	if waiting {
		p.tx.PutClaim(h)
	} else {
		p.tx.PutHost(h)
	}
	return h, nil
}

// maxChallenge is the maximum size in bytes of a challenge token and of its response. Typical RFC 8555 values have
// about 40 and 90 bytes.
const maxChallenge = 512

func (p *processor) challengePut(b *command.ChallengePut) error {
	c := b.Challenge
	h, ok := p.tx.Host(c.Host)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", c.Host)
	}
	if err := checkNotDeleting(h); err != nil {
		return err
	}
	if c.Type != fleet.ChallengeDNS01 && c.Type != fleet.ChallengeHTTP01 && c.Type != fleet.ChallengeTLSALPN01 {
		return fleet.Invalid("type", "%q is not a challenge type: use dns-01, http-01 or tls-alpn-01", string(c.Type))
	}
	if n := len(c.Token); n == 0 || n > maxChallenge || len(c.Response) > maxChallenge {
		return fleet.Invalid("token", "challenge token has %d bytes and its response %d; each must have 1 to %d", n, len(c.Response), maxChallenge)
	}
	if o := c.Exclusion; o != nil {
		if n := len(o.Nodes); n == 0 || n > fleet.MaxChallengeExclusions || o.Until.After(p.header.Time.Add(fleet.MaxChallengeExclusionTime)) {
			return fleet.Invalid("out", "challenge excludes %d nodes from DNS until %s; it must exclude 1 to %d, for at most %s", n, o.Until, fleet.MaxChallengeExclusions, fleet.MaxChallengeExclusionTime)
		}
	}
	c.Tenant, c.CreatedAt = h.Tenant, p.header.Time
	p.tx.PutChallenge(c)
	return p.audit(b, "challenge/"+string(c.Host), c.Tenant, nil, nil)
}

func (p *processor) challengeDelete(b *command.ChallengeDelete) error {
	h, _ := p.tx.Host(b.Host)
	p.tx.DeleteChallenge(b.Host, b.Via, b.Token)
	return p.audit(b, "challenge/"+string(b.Host), h.Tenant, nil, nil)
}

func (p *processor) orderPut(b *command.OrderPut) (any, error) {
	o := b.Order
	if err := fleet.ValidateID("order", o.ID); err != nil {
		return nil, err
	}
	before, ok := p.tx.Order(o.ID)
	if err := checkPreconditions(b.Put, ok, before.Meta, "order "+string(o.ID)); err != nil {
		return nil, err
	}
	h, exists := p.tx.Host(o.Host)
	if !exists || h.Tenant != o.Tenant {
		return nil, fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", o.Host)
	}
	if err := checkNotDeleting(h); err != nil {
		return nil, err
	}
	if ok && (before.Host != o.Host || before.Generation != o.Generation || before.SPKI != o.SPKI) {
		return nil, fleet.NewError(fleet.ErrConflict, "order", "order %s is for generation %d of %s: a different host, generation or key needs a new order", o.ID, before.Generation, before.Host)
	}
	for _, other := range p.tx.OrdersOf(o.Host) {
		if !ok && other.State == fleet.OrderQueued {
			return nil, fleet.NewError(fleet.ErrConflict, "order", "host %s already has order %s in progress", o.Host, other.ID)
		}
	}
	if len(o.FailedValidations) > fleet.MaxOrderFailures {
		return nil, fleet.NewError(fleet.ErrTooLarge, "failed", "order has %d recorded failures; the limit is %d", len(o.FailedValidations), fleet.MaxOrderFailures)
	}
	if ok {
		o.Key = before.Key // the proposer's copy may predate re-encryption
	}
	o.Meta = p.meta(before.Meta)
	p.tx.PutOrder(o)
	return o.Order, p.audit(b, "order/"+string(o.ID), o.Tenant, orNil(before.Order, ok), o.Order)
}

func (p *processor) certificateCommit(b *command.CertificateCommit) (any, error) {
	o, ok := p.tx.Order(b.Order)
	if !ok || o.State != fleet.OrderQueued {
		return nil, fleet.NewError(fleet.ErrConflict, "order", "order %s is not in progress", b.Order)
	}
	c := b.Certificate
	if c.Host != o.Host || c.Tenant != o.Tenant || c.Generation != o.Generation || c.SPKI != o.SPKI {
		return nil, fleet.NewError(fleet.ErrConflict, "certificate", "certificate does not belong to order %s of %s", o.ID, o.Host)
	}
	before, exists := p.tx.Certificate(c.Host)
	if exists && before.Generation >= c.Generation {
		return nil, fleet.NewError(fleet.ErrStale, "certificate", "host %s already has certificate generation %d", c.Host, before.Generation)
	}
	c.Key, c.CA, c.Meta = o.Key, o.CA, p.meta(before.Meta)
	if exists {
		p.revokeSuperseded(before.Certificate)
	}
	p.tx.PutCertificate(c)
	p.deleteOrders(c.Host) // the certificate replaces the finished order
	return c.Certificate, p.audit(b, "certificate/"+string(c.Host), c.Tenant, orNil(before.Certificate, exists), c.Certificate)
}
