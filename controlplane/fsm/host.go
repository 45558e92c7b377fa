package fsm

import (
	"net/netip"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) hostPut(b *command.HostPut) (any, error) {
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
	h := fleet.Host{
		Name: b.Name, Tenant: b.Tenant, Spec: b.Spec, Desired: before.Desired, Observed: before.Observed,
		Meta: p.meta(before.Meta),
	}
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
		return nil, fleet.Invalid("host", "%s is in the edge zone %s, which is reserved: use a name in your domain",
			h.Name, cluster.Zone)
	}
	servers := h
	if slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul) {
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
		return h, p.audit(b, "host/"+string(h.Name), h.Tenant, orNil(before, exists), h)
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
	return h, p.audit(b, "host/"+string(h.Name), h.Tenant, orNil(before, exists), h)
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
	if h.Unproven() && hoststate.IsOwnershipProven(h.Observed) {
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
		return fleet.Invalid("token", "challenge token has %d bytes and its response %d; each must have 1 to %d", n,
			len(c.Response), maxChallenge)
	}
	if o := c.Exclusion; o != nil {
		if n := len(o.Nodes); n == 0 || n > fleet.MaxChallengeExclusions ||
			o.Until.After(p.header.Time.Add(fleet.MaxChallengeExclusionTime)) {
			return fleet.Invalid("exclusion",
				"challenge excludes %d nodes from DNS until %s; it must exclude 1 to %d, for at most %s", n, o.Until,
				fleet.MaxChallengeExclusions, fleet.MaxChallengeExclusionTime)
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
		return nil, fleet.NewError(fleet.ErrConflict, "order",
			"order %s is for generation %d of %s: a different host, generation or key needs a new order", o.ID,
			before.Generation, before.Host)
	}
	for _, other := range p.tx.OrdersOf(o.Host) {
		if !ok && other.State == fleet.OrderQueued {
			return nil, fleet.NewError(fleet.ErrConflict, "order", "host %s already has order %s in progress",
				o.Host, other.ID)
		}
	}
	if len(o.FailedValidations) > fleet.MaxOrderFailures {
		return nil, fleet.NewError(fleet.ErrTooLarge, "failed_validations",
			"order has %d recorded failures; the limit is %d", len(o.FailedValidations), fleet.MaxOrderFailures)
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
		return nil, fleet.NewError(fleet.ErrConflict, "certificate", "certificate does not belong to order %s of %s",
			o.ID, o.Host)
	}
	before, exists := p.tx.Certificate(c.Host)
	if exists && before.Generation >= c.Generation {
		return nil, fleet.NewError(fleet.ErrStale, "certificate", "host %s already has certificate generation %d",
			c.Host, before.Generation)
	}
	c.Key, c.CA, c.Meta = o.Key, o.CA, p.meta(before.Meta)
	if exists {
		p.revokeSuperseded(before.Certificate)
	}
	p.tx.PutCertificate(c)
	p.deleteOrders(c.Host) // also deletes the finished order
	return c.Certificate, p.audit(b, "certificate/"+string(c.Host), c.Tenant, orNil(before.Certificate, exists),
		c.Certificate)
}

// hostRetire deletes a host's certificates, orders and challenges. The name stays reserved until the nodes have stopped
// serving it.
func (p *processor) hostRetire(b *command.HostRetire) (any, error) {
	before, waiting, ok := p.tx.TenantHost(b.Tenant, b.Name)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "host "+string(b.Name)); err != nil {
		return nil, err
	}
	if err := checkNotDeleting(before); err != nil {
		return nil, err
	}
	p.tx.PutLabel(fleet.Label{Label: before.Desired.Label, Host: b.Name, Tenant: b.Tenant, DeletedAt: p.header.Time})
	if waiting { // no node serves a waiting claim, so delete it in one step
		p.tx.DeleteClaim(b.Tenant, b.Name)
		return before, p.audit(b, "host/"+string(b.Name), b.Tenant, before, nil)
	}
	if c, ok := p.tx.Certificate(b.Name); ok {
		p.revokeSuperseded(c.Certificate)
	}
	p.tx.DeleteHost(b.Name)
	h := before
	h.Meta = p.meta(before.Meta)
	h.Desired.DeletingSince = p.header.Time
	unknown := fleet.Condition{State: fleet.ConditionUnknown, Message: "the host is being deleted", Since: p.header.Time}
	h.Observed = fleet.HostObserved{
		Phase: fleet.PhaseDeleting, Status: fleet.StatusSuspended, Ownership: unknown, Certificate: unknown, Routing: unknown,
	}
	p.tx.PutHost(h)
	return h, p.audit(b, "host/"+string(h.Name), h.Tenant, before, h)
}

// checkNotDeleting returns an error if h is being deleted.
func checkNotDeleting(h fleet.Host) error {
	if !h.Deleting() {
		return nil
	}
	return fleet.NewError(fleet.ErrConflict, "host",
		"host %s is being deleted: the name becomes available when all nodes have stopped serving it, "+
			"normally within seconds (see 'fleetctl host show %[1]s')", h.Name)
}

// restoreLabels clears the tombstones of labels whose hosts were brought back by a restore.
func (p *processor) restoreLabels() {
	for _, l := range p.tx.Labels() {
		if l.DeletedAt.IsZero() {
			continue
		}
		if h, _, ok := p.tx.TenantHost(l.Tenant, l.Host); ok && h.Desired.Label == l.Label && !h.Deleting() {
			p.tx.PutLabel(fleet.Label{Label: l.Label, Host: l.Host})
		}
	}
}

// checkCABytes limits the total size of the CA certificates of a tenant's hosts. An oversized bundle would block
// configuration updates for the whole group.
func (p *processor) checkCABytes(h fleet.Host) error {
	n := h.Spec.CABytes()
	if n == 0 {
		return nil
	}
	for _, other := range p.tx.TenantHosts(h.Tenant) {
		if other.Name != h.Name {
			n += other.Spec.CABytes()
		}
	}
	if n > fleet.MaxTenantCABytes {
		return fleet.NewError(fleet.ErrTooLarge, "tls",
			"the hosts of tenant %s would have %d bytes of CA certificates; the limit is %d: use fewer or smaller certificates",
			h.Tenant, n, fleet.MaxTenantCABytes)
	}
	return nil
}

// checkServices validates the Consul origins of h and returns a copy of h without them.
func (p *processor) checkServices(h fleet.Host) (fleet.Host, error) {
	servers := h
	servers.Spec.Origins = nil
	queries := map[string]bool{}
	for _, o := range h.Spec.Origins {
		if !o.IsConsul() {
			servers.Spec.Origins = append(servers.Spec.Origins, o)
			continue
		}
		c, err := o.ParseConsul()
		if err != nil {
			return h, err
		}
		queries[c.Query()] = true
	}
	for _, other := range append(p.tx.HostsWithServices(), p.tx.Claims()...) {
		for _, o := range other.Spec.Origins {
			if c, err := o.ParseConsul(); err == nil && (other.Name != h.Name || other.Tenant != h.Tenant) {
				queries[c.Query()] = true
			}
		}
	}
	if n := len(queries); n > fleet.MaxConsulServices {
		return h, fleet.NewError(fleet.ErrTooLarge, "origin",
			"hosts would use %d different Consul services; the limit is %d: use server addresses, or a service that "+
				"is already in use", n, fleet.MaxConsulServices)
	}
	return servers, nil
}

// originsResolve stores a batch of resolved origins. It skips entries that have become invalid because the host changed
// after the leader resolved them.
func (p *processor) originsResolve(b *command.OriginsResolve) error {
	cluster, _ := p.tx.Cluster()
	edgeAddrs := p.edgeAddresses()
	for _, next := range b.Hosts {
		h, ok := p.tx.Host(next.Host)
		tenant, known := p.tx.Tenant(h.Tenant)
		if !ok || !known || h.Deleting() || h.Tenant != next.Tenant || !isValidResolution(h, next, func(o fleet.Origin) bool {
			return h.CheckInstance(o, cluster.Zone, tenant.Spec.AllowedOrigins, edgeAddrs) == nil
		}) {
			continue
		}
		before, exists := p.tx.HostOrigins(next.Host)
		if len(next.Services) == 0 {
			p.tx.DeleteOrigins(next.Host)
			if exists {
				if err := p.audit(b, "origins/"+string(next.Host), next.Tenant, before, nil); err != nil {
					return err
				}
			}
			continue
		}
		p.tx.PutOrigins(next)
		if err := p.audit(b, "origins/"+string(next.Host), next.Tenant, orNil(before, exists), next); err != nil {
			return err
		}
	}
	return nil
}

// maxRejectedInstances is the maximum number of rejected instances that are stored per service.
const maxRejectedInstances = fleet.MaxInstances

// isValidResolution reports whether next contains only services of h and instances that are allowed.
func isValidResolution(h fleet.Host, next fleet.HostOrigins, allowed func(fleet.Origin) bool) bool {
	if len(next.Services) > len(h.Spec.Origins) {
		return false
	}
	for _, r := range next.Services {
		configured := slices.ContainsFunc(h.Spec.Origins, func(o fleet.Origin) bool { return o.URL == r.URL }) &&
			fleet.Origin{URL: r.URL}.IsConsul()
		if !configured || len(r.Instances) > fleet.MaxInstances || len(r.Rejected) > maxRejectedInstances {
			return false
		}
		for _, i := range r.Instances {
			if i.IsConsul() || !allowed(i) {
				return false
			}
		}
	}
	return true
}
