package fleet

import (
	"strings"
	"time"
)

// CertificatePolicy selects the source of a host's certificate.
type CertificatePolicy string

// Certificate policies.
const (
	// CertificateACME means that the control plane orders and renews the certificate unless one was uploaded.
	CertificateACME CertificatePolicy = ""
	// CertificateUploaded means that only uploaded certificates are used.
	CertificateUploaded CertificatePolicy = "uploaded"
	// CertificateNone means that a CDN in front of the edge terminates TLS. No certificate is ordered. Once DNS proves
	// ownership, the edge serves plain HTTP without a redirect.
	CertificateNone CertificatePolicy = "none"
)

// ParseCertificatePolicy parses acme, uploaded or none. The empty string means acme.
func ParseCertificatePolicy(s string) (CertificatePolicy, error) {
	switch p := CertificatePolicy(strings.TrimSpace(strings.ToLower(s))); p {
	case CertificateUploaded, CertificateNone, CertificateACME:
		return p, nil
	case "acme":
		return CertificateACME, nil
	}
	return "", Invalid("certificate", "invalid certificate policy %q: use acme (ordered and renewed automatically), uploaded, or none (another CDN terminates TLS)", s)
}

// String returns acme, uploaded or none.
func (p CertificatePolicy) String() string {
	if p == CertificateACME {
		return "acme"
	}
	return string(p)
}

// Validate returns an error unless p is the stored form of a policy.
func (p CertificatePolicy) Validate() error {
	if p != CertificateACME && p != CertificateUploaded && p != CertificateNone {
		return Invalid("certificate", "invalid certificate policy %q: use acme, uploaded or none", string(p))
	}
	return nil
}

// SourceUploaded is the Certificate.Source of an uploaded certificate.
const SourceUploaded = "uploaded"

// IsUploaded reports whether c was uploaded and has not been removed. The control plane never replaces such a
// certificate.
func (c Certificate) IsUploaded() bool { return c.Source == SourceUploaded && c.RemovedAt.IsZero() }

// ExpiryNotices lists how long before expiry users are warned about a certificate that cannot be renewed automatically.
var ExpiryNotices = []time.Duration{30 * 24 * time.Hour, 14 * 24 * time.Hour, 7 * 24 * time.Hour}
