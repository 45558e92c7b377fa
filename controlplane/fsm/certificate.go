package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// maxChain is the maximum size of a PEM certificate chain in bytes. Nodes reject longer chains.
const maxChain = 64 << 10

func (p *processor) certificateUpload(b *command.CertificateUpload) (any, error) {
	c := b.Certificate
	h, ok := p.tx.Host(c.Host)
	if !ok || h.Tenant != c.Tenant {
		return nil, fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", c.Host)
	}
	if err := checkNotDeleting(h); err != nil {
		return nil, err
	}
	before, exists := p.tx.Certificate(c.Host)
	if c.Generation != before.Generation+1 {
		return nil, fleet.NewError(fleet.ErrChanged, "certificate",
			"the certificate of host %s has changed to generation %d: check 'fleetctl cert show %[1]s' and retry",
			c.Host, before.Generation)
	}
	if h.Spec.Certificate == fleet.CertificateNone {
		return nil, fleet.NewError(fleet.ErrConflict, "certificate",
			"host %s is configured without a certificate: run 'fleetctl host set %[1]s --certificate uploaded' (or "+
				"acme), then upload", c.Host)
	}
	if c.Source != fleet.SourceUploaded || !c.RemovedAt.IsZero() || c.Revoke != "" || c.Chain == "" ||
		len(c.Chain) > maxChain || len(c.Key.Ciphertext) == 0 || c.SPKI == "" || c.Serial == "" {
		return nil, fleet.Invalid("certificate",
			"an uploaded certificate needs a chain of at most %d bytes and an encrypted key", maxChain)
	}
	if exists && before.SPKI == c.SPKI && (before.Revoke == fleet.RevokeKeyCompromise || p.isKeyExposed(before.Certificate)) {
		return nil, fleet.Invalid("key",
			"the current private key of host %s may be compromised: upload a certificate for a new key", c.Host)
	}
	c.Meta = p.meta(before.Meta)
	p.tx.PutCertificate(c)
	p.deleteOrders(c.Host)
	return c.Certificate, p.audit(b, "certificate/"+string(c.Host), c.Tenant, orNil(before.Certificate, exists),
		c.Certificate)
}

// isKeyExposed reports whether the private key of c may be compromised because it was on a stolen node.
func (p *processor) isKeyExposed(c fleet.Certificate) bool {
	tenant, _ := p.tx.Tenant(c.Tenant)
	return p.tx.Epoch(tenant.Spec.Group).NeedsRekey(c)
}

func (p *processor) deleteOrders(h fleet.HostName) {
	for _, o := range p.tx.OrdersOf(h) {
		p.tx.DeleteOrder(o.ID)
	}
}

// lookupCertificate returns a host and its certificate, which must have the given generation.
func (p *processor) lookupCertificate(
	host fleet.HostName, tenant fleet.TenantID, generation uint64,
) (fleet.CertificateRecord, fleet.Host, error) {
	h, ok := p.tx.Host(host)
	if !ok || h.Tenant != tenant {
		return fleet.CertificateRecord{}, h, fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", host)
	}
	c, ok := p.tx.Certificate(host)
	switch {
	case !ok:
		return c, h, fleet.NewError(fleet.ErrNotFound, "certificate", "host %s has no certificate", host)
	case c.Generation != generation:
		return c, h, fleet.NewError(fleet.ErrChanged, "certificate",
			"the certificate of host %s has changed to generation %d, expected %d: check 'fleetctl cert show %[1]s' "+
				"and retry if needed", host, c.Generation, generation)
	}
	return c, h, nil
}

func (p *processor) certificateRemove(b *command.CertificateRemove) (any, error) {
	c, h, err := p.lookupCertificate(b.Host, b.Tenant, b.Generation)
	if err != nil {
		return nil, err
	}
	before := c.Certificate
	switch {
	case !c.RemovedAt.IsZero():
		return nil, fleet.NewError(fleet.ErrConflict, "certificate",
			"the certificate of %s is already removed and is served only until its replacement is issued: see "+
				"'fleetctl cert show %[1]s'", b.Host)
	case h.Spec.Certificate != fleet.CertificateACME:
		p.tx.DeleteCertificate(b.Host)
		return before, p.audit(b, "certificate/"+string(b.Host), b.Tenant, before, nil)
	case c.Source != fleet.SourceUploaded:
		return nil, fleet.NewError(fleet.ErrConflict, "certificate",
			"the certificate of %s was not uploaded and cannot be removed: replace it with 'fleetctl cert renew "+
				"%[1]s' or 'fleetctl cert upload %[1]s'", b.Host)
	}
	// Keep the revision. It determines whether the key predates a rekey.
	c.RemovedAt = p.header.Time
	p.tx.PutCertificate(c)
	return c.Certificate, p.audit(b, "certificate/"+string(b.Host), b.Tenant, before, c.Certificate)
}

// requireACME returns an error unless the certificate is managed through ACME. The action appears in the error.
func requireACME(c fleet.Certificate, h fleet.Host, action string) error {
	switch {
	case h.Spec.Certificate != fleet.CertificateACME:
		return fleet.NewError(fleet.ErrConflict, "certificate",
			"host %s does not use ACME (certificate: %s), so its certificate cannot be %s: run 'fleetctl host "+
				"set %[1]s --certificate acme', or upload another with 'fleetctl cert upload %[1]s'", h.Name,
			h.Spec.Certificate, action)
	case c.Source == fleet.SourceUploaded:
		return fleet.NewError(fleet.ErrConflict, "certificate",
			"the certificate of %s was uploaded, so it cannot be %s here: replace it with 'fleetctl cert upload "+
				"%[1]s', or return to ACME with 'fleetctl cert remove %[1]s'", h.Name, action)
	}
	return nil
}

func (p *processor) certificateRenew(b *command.CertificateRenew) (any, error) {
	c, h, err := p.lookupCertificate(b.Host, b.Tenant, b.Generation)
	if err == nil {
		err = requireACME(c.Certificate, h, "renewed")
	}
	if err != nil {
		return nil, err
	}
	for _, o := range p.tx.OrdersOf(b.Host) {
		return nil, fleet.NewError(fleet.ErrConflict, "order",
			"the certificate of %s is already being renewed (attempt %d is due at %s): see 'fleetctl host show "+
				"%[1]s' for problems, and run 'fleetctl host check %[1]s' to retry immediately after fixing them", b.Host,
			o.Attempts+1, o.NextAttempt.UTC().Format("2006-01-02T15:04:05Z"))
	}
	before := c.Certificate
	c.Renewal = fleet.Renewal{At: p.header.Time, Source: fleet.RenewalRequested}
	p.tx.PutCertificate(c)
	return c.Certificate, p.audit(b, "certificate/"+string(b.Host), b.Tenant, before, c.Certificate)
}

func (p *processor) certificateRevoke(b *command.CertificateRevoke) (any, error) {
	if err := b.Reason.Validate(); err != nil {
		return nil, err
	}
	c, h, err := p.lookupCertificate(b.Host, b.Tenant, b.Generation)
	if err == nil && (c.Source == fleet.SourceUploaded || !b.Immediate) {
		err = requireACME(c.Certificate, h, "revoked")
	}
	if err != nil {
		return nil, err
	}
	before := c.Certificate
	if r := fleet.NewRevocation(before, b.Reason, b.Immediate); b.Immediate {
		if existing, ok := p.tx.Revocation(r.ID); ok && existing.State == fleet.RevocationDone {
			return nil, fleet.NewError(fleet.ErrConflict, "certificate",
				"the certificate of %s with serial %s is already revoked", b.Host, c.Serial)
		}
		p.putRevocation(r)
	}
	if c.Revoke = b.Reason; h.Spec.Certificate == fleet.CertificateACME {
		c.Renewal = fleet.Renewal{At: p.header.Time, Source: fleet.RenewalRequested}
	}
	p.tx.PutCertificate(c)
	return c.Certificate, p.audit(b, "certificate/"+string(b.Host), b.Tenant, before, c.Certificate)
}

func (p *processor) putRevocation(r fleet.RevocationRecord) {
	before, _ := p.tx.Revocation(r.ID)
	r.NextAttempt, r.Meta = p.header.Time, p.meta(before.Meta)
	p.tx.PutRevocation(r)
}

// revokeSuperseded queues the revocation of a replaced certificate if revocation was requested or its key may be
// compromised.
func (p *processor) revokeSuperseded(c fleet.Certificate) {
	reason := c.Revoke
	if reason == "" && p.isKeyExposed(c) {
		reason = fleet.RevokeKeyCompromise
	}
	if reason == "" || c.Source == fleet.SourceUploaded || !p.header.Time.Before(c.NotAfter) {
		return
	}
	r := fleet.NewRevocation(c, reason, false)
	if _, ok := p.tx.Revocation(r.ID); !ok {
		p.putRevocation(r)
	}
}

// revocationPut records a revocation attempt. Only a successful attempt is audited.
func (p *processor) revocationPut(b *command.RevocationPut) error {
	r, ok := p.tx.Revocation(b.ID)
	switch {
	case !ok:
		return fleet.NewError(fleet.ErrNotFound, "revocation", "revocation %s does not exist", b.ID)
	case b.Delete && p.header.Time.Before(r.NotAfter):
		return fleet.NewError(fleet.ErrConflict, "revocation",
			"cannot delete revocation %s: the certificate has not expired", b.ID)
	case b.Delete:
		p.tx.DeleteRevocation(b.ID)
		return nil
	case r.State == fleet.RevocationDone:
		return fleet.NewError(fleet.ErrConflict, "revocation", "%s is already revoked", b.ID)
	case len(b.Problem) > maxURL:
		return fleet.NewError(fleet.ErrTooLarge, "problem", "problem description has %d bytes; the limit is %d",
			len(b.Problem), maxURL)
	}
	before := r.Revocation
	r.Attempts, r.NextAttempt, r.Problem, r.Meta = b.Attempts, b.NextAttempt, b.Problem, p.meta(r.Meta)
	if !b.Revoked {
		p.tx.PutRevocation(r)
		return nil
	}
	r.State, r.RevokedAt, r.Chain = fleet.RevocationDone, p.header.Time, ""
	p.tx.PutRevocation(r)
	return p.audit(b, "certificate/"+string(r.Host), r.Tenant, before, r.Revocation)
}

// originCertPut stores the client certificate for an origin. The proposer validated the certificate and key before it
// encrypted the key.
func (p *processor) originCertPut(b *command.OriginCertPut) (any, error) {
	c := b.Certificate
	h, ok := p.tx.Host(c.Host)
	if !ok || h.Tenant != c.Tenant {
		return nil, fleet.NewError(fleet.ErrNotFound, "host", "host %s does not exist", c.Host)
	}
	if err := c.Validate(h); err != nil {
		return nil, err
	}
	if n := len(c.Key.Ciphertext); n == 0 || n > fleet.MaxOriginKeyBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "key", "encrypted key has %d bytes; it must have 1 to %d", n,
			fleet.MaxOriginKeyBytes)
	}
	before, exists := p.tx.OriginCert(c.Host, c.Origin)
	if c.Generation != before.Generation+1 {
		return nil, fleet.NewError(fleet.ErrChanged, "certificate",
			"the certificate for %s has changed to generation %d: try again", c.Origin, before.Generation)
	}
	size := len(c.Chain)
	for _, other := range p.tx.OriginCertsOfTenant(c.Tenant) {
		if other.Host != c.Host || other.Origin != c.Origin {
			size += len(other.Chain)
		}
	}
	if size > fleet.MaxTenantOriginCertBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "certificate",
			"tenant %s would have %d bytes of origin client certificates; the limit is %d: remove some, or use shorter chains",
			c.Tenant, size, fleet.MaxTenantOriginCertBytes)
	}
	c.Meta = p.meta(before.Meta)
	p.tx.PutOriginCert(c)
	return c.OriginCert, p.audit(b, "origin_certificate/"+string(c.Host), c.Tenant, orNil(before.OriginCert, exists),
		c.OriginCert)
}

func (p *processor) originCertDelete(b *command.OriginCertDelete) (any, error) {
	c, ok := p.tx.OriginCert(b.Host, b.Origin)
	if !ok || c.Tenant != b.Tenant {
		return nil, fleet.NewError(fleet.ErrNotFound, "origin",
			"origin %.200s has no client certificate: see 'fleetctl origin health %s'", b.Origin, b.Host)
	}
	p.tx.DeleteOriginCert(b.Host, b.Origin)
	return c.OriginCert, p.audit(b, "origin_certificate/"+string(b.Host), b.Tenant, c.OriginCert, nil)
}

// dropOriginCerts deletes the client certificates of origins that h no longer has.
func (p *processor) dropOriginCerts(h fleet.Host) {
	for _, c := range p.tx.OriginCertsOf(h.Name) {
		if !slices.ContainsFunc(h.Spec.Origins, func(o fleet.Origin) bool { return o.URL == c.Origin }) {
			p.tx.DeleteOriginCert(h.Name, c.Origin)
		}
	}
}
