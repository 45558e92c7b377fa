package fleet

import (
	"strings"
	"time"
)

const (
	// MaxOriginChainBytes is the maximum size of the PEM chain of an origin client certificate.
	MaxOriginChainBytes = 16 << 10
	// MaxOriginKeyBytes is the maximum size of its private key.
	MaxOriginKeyBytes = 8 << 10
	// MaxTenantOriginCertBytes is the maximum total size of a tenant's chains, which must fit in MaxBundleBytes.
	MaxTenantOriginCertBytes = 2 << 20
)

// OriginCert is a client certificate that nodes present to an origin (mTLS).
type OriginCert struct {
	// Host is the hostname that the origin belongs to.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Origin is the origin's URL as written in the host's spec.
	Origin string `json:"origin"`
	// Generation is the sequence number of the origin's certificate, starting at 1.
	Generation uint64 `json:"generation"`
	// Chain is the PEM-encoded certificate chain, leaf first.
	Chain string `json:"chain"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// Serial is the serial number of the leaf certificate.
	Serial string `json:"serial"`
	// Subject is the subject of the leaf certificate.
	Subject string `json:"subject"`
	// Issuer is the name of the issuing CA.
	Issuer string `json:"issuer"`
	// NotBefore is the start of the validity period.
	NotBefore time.Time `json:"not_before"`
	// NotAfter is the end of the validity period.
	NotAfter time.Time `json:"not_after"`
	Meta
}

// OriginCertRecord is the stored form of an origin client certificate.
type OriginCertRecord struct {
	OriginCert
	// Key is the PKCS #8 DER private key, encrypted with the KEK.
	Key Sealed `json:"key"`
}

// BundleOriginCert is an origin client certificate as sent to nodes.
type BundleOriginCert struct {
	// Host is the hostname that the origin belongs to.
	Host HostName `json:"host"`
	// Origin is the origin's URL as written in the host's spec.
	Origin string `json:"origin"`
	// Servers is the list of instance URLs if the origin is a Consul service.
	Servers []string `json:"servers,omitempty"`
	// Generation is the sequence number of the origin's certificate.
	Generation uint64 `json:"generation"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// Chain is the PEM-encoded certificate chain, leaf first.
	Chain string `json:"chain"`
	// Key is the private key, encrypted with the group key.
	Key Sealed `json:"key"`
}

// HasTLS reports whether o may use TLS. For a Consul service, that depends on the instance.
func (o Origin) HasTLS() bool {
	return o.IsConsul() || strings.HasPrefix(strings.ToLower(o.URL), "https://")
}

// Validate checks the size limits of c and that its origin is a TLS origin of h.
func (c OriginCert) Validate(h Host) error {
	if len(c.Chain) > MaxOriginChainBytes {
		return NewError(ErrTooLarge, "certificate", "the chain has %d bytes; the limit is %d", len(c.Chain), MaxOriginChainBytes)
	}
	for _, text := range []string{c.SPKI, c.Serial, c.Subject, c.Issuer} {
		if len(text) > maxReason {
			return NewError(ErrTooLarge, "certificate", "a certificate name has %d bytes; the limit is %d", len(text), maxReason)
		}
	}
	for _, o := range h.Spec.Origins {
		if o.URL != c.Origin {
			continue
		}
		if !o.HasTLS() {
			return Invalid("origin", "%s does not use TLS and cannot receive a client certificate: use https", o.URL)
		}
		return nil
	}
	return NewError(ErrNotFound, "origin", "host %s has no origin %.200s: see 'fleetctl origin list %s'", h.Name, c.Origin, h.Name)
}

// ServersOf returns the URL of o or, for a Consul service, the URLs of its TLS instances.
func (o Origin) ServersOf(resolved HostOrigins) []string {
	if !o.IsConsul() {
		return []string{o.URL}
	}
	var urls []string
	for _, r := range resolved.Services {
		for _, i := range r.Instances {
			if r.URL == o.URL && i.HasTLS() {
				urls = append(urls, i.URL)
			}
		}
	}
	return urls
}
