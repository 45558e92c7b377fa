package fleet

import (
	"hash/fnv"
	"slices"
	"strings"
	"time"
)

// Sealed is a secret encrypted with AES-256-GCM by package keyring. The additional data is not stored. It is derived
// from the object that owns the secret, so a ciphertext that is moved to another object fails to decrypt.
type Sealed struct {
	// Key is the name of the encryption key: "kek" or "group/<name>/<epoch>".
	Key string `json:"key"`
	// Nonce is the GCM nonce.
	Nonce []byte `json:"nonce"`
	// Ciphertext is the encrypted secret with its authentication tag.
	Ciphertext []byte `json:"ciphertext"`
}

// ChallengeType is an ACME challenge type (RFC 8555 section 8).
type ChallengeType string

// Challenge types that the control plane can solve.
const (
	// ChallengeDNS01 is served by the members' DNS servers through the host's delegated CNAME.
	ChallengeDNS01 ChallengeType = "dns-01"
	// ChallengeHTTP01 is served by the edge nodes.
	ChallengeHTTP01 ChallengeType = "http-01"
	// ChallengeTLSALPN01 is served by the edge nodes in a TLS handshake (RFC 8737). It is the fallback if port 80 is
	// closed.
	ChallengeTLSALPN01 ChallengeType = "tls-alpn-01"
)

// Challenge is an ACME challenge that must be served while an order is validated.
type Challenge struct {
	// Type is dns-01, http-01 or tls-alpn-01.
	Type ChallengeType `json:"type"`
	// Host is the hostname being validated.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Token is the last path element of the HTTP-01 request.
	Token string `json:"token"`
	// Response is the key authorization for HTTP-01, or the TXT value for DNS-01.
	Response string `json:"response"`
	// CreatedAt is when the challenge was stored.
	CreatedAt time.Time `json:"created_at"`
	// Exclusion is the set of nodes that did not acknowledge the challenge in time. They are temporarily omitted from
	// the host's DNS answers.
	Exclusion *ChallengeExclusion `json:"exclusion,omitempty"`
}

// ChallengeExclusion omits nodes from the DNS answers for a host until the challenge completes or the exclusion
// expires.
type ChallengeExclusion struct {
	// Nodes is the list of excluded nodes.
	Nodes []NodeID `json:"nodes"`
	// Until is when the exclusion expires, even if the challenge was never cleaned up.
	Until time.Time `json:"until"`
}

// ExcludedNodes returns the nodes that c excludes from DNS at now.
func (c Challenge) ExcludedNodes(now time.Time) []NodeID {
	if c.Exclusion == nil || !now.Before(c.Exclusion.Until) {
		return nil
	}
	return c.Exclusion.Nodes
}

// Maximum number of nodes and maximum duration of a ChallengeExclusion.
const (
	MaxChallengeExclusions    = 1024
	MaxChallengeExclusionTime = 15 * time.Minute
)

// OrderState is the state of a certificate order.
type OrderState string

// Order states.
const (
	// OrderQueued means that the order is processed at NextAttempt.
	OrderQueued OrderState = "queued"
	// OrderIssued means that the certificate is committed.
	OrderIssued OrderState = "issued"
)

// Order is a durable certificate order. Its key and CSR are committed before the CA is contacted, so a new leader
// continues with the same key.
type Order struct {
	// ID is the identifier of the order.
	ID OrderID `json:"id"`
	// Host is the hostname to certify.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Generation is the sequence number of the host's certificate, starting at 1.
	Generation uint64 `json:"generation"`
	// Challenge is the ACME challenge type: dns-01, http-01 or tls-alpn-01.
	Challenge ChallengeType `json:"challenge"`
	// State is queued or issued.
	State OrderState `json:"state"`
	// Attempts is the number of failed attempts.
	Attempts int `json:"attempts"`
	// NextAttempt is the earliest time of the next attempt.
	NextAttempt time.Time `json:"next_attempt"`
	// Problem is the last error returned by the CA.
	Problem string `json:"problem,omitempty"`
	// Submitted reports whether the order may exist at the CA. It is stored before the CA is contacted.
	Submitted bool `json:"submitted,omitempty"`
	// URL is the CA's order URL. It is stored before it is used.
	URL string `json:"url,omitempty"`
	// CA is the directory URL of the last CA that was contacted. It is empty before the first attempt.
	CA string `json:"ca,omitempty"`
	// FailedValidations is the list of times of recent failed validations, which CAs rate limit per name.
	FailedValidations []time.Time `json:"failed_validations,omitempty"`
	Meta
}

// Certificate is the TLS certificate of a host. It does not include the private key.
type Certificate struct {
	// Host is the hostname that the certificate is served for.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Generation is the sequence number of the host's certificate, starting at 1.
	Generation uint64 `json:"generation"`
	// Chain is the PEM-encoded certificate chain, leaf first.
	Chain string `json:"chain"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// Serial is the serial number of the leaf certificate.
	Serial string `json:"serial"`
	// Issuer is the name of the issuing CA.
	Issuer string `json:"issuer"`
	// NotBefore is the start of the validity period.
	NotBefore time.Time `json:"not_before"`
	// NotAfter is the end of the validity period.
	NotAfter time.Time `json:"not_after"`
	// Renewal is the renewal schedule. The leader sets it shortly after issuance.
	Renewal Renewal `json:"renewal,omitzero"`
	// CA is the directory URL of the issuing CA, if known.
	CA string `json:"ca,omitempty"`
	// Source is "uploaded" for an uploaded certificate and empty for an ACME certificate.
	Source string `json:"source,omitempty"`
	// RemovedAt is when the owner removed an uploaded certificate. The certificate is still served until a replacement
	// is available.
	RemovedAt time.Time `json:"removed_at,omitzero"`
	// Revoke is the reason for a requested revocation, which happens once the replacement is served.
	Revoke RevocationReason `json:"revoke,omitempty"`
	Meta
}

// Values of Renewal.Source.
const (
	// RenewalCA means that the CA suggested a renewal window (ARI, RFC 9773).
	RenewalCA = "ca"
	// RenewalLifetime means that renewal is due when a third of the lifetime remains, plus jitter.
	RenewalLifetime = "lifetime"
	// RenewalRequested means that a user requested the renewal.
	RenewalRequested = "requested"
)

// Renewal is the scheduled renewal of a certificate.
type Renewal struct {
	// At is the time of the renewal.
	At time.Time `json:"at"`
	// Source is the basis of the schedule: ca, lifetime or requested.
	Source string `json:"source"`
	// Start is the start of the CA's suggested renewal window.
	Start time.Time `json:"start,omitzero"`
	// End is the end of the CA's suggested renewal window.
	End time.Time `json:"end,omitzero"`
	// Explanation is the URL of the CA's explanation for the window.
	Explanation string `json:"explanation,omitempty"`
}

// RenewAt returns when the certificate is due for renewal: at its removal, at the scheduled time, or by default when a
// third of its lifetime remains.
func (c Certificate) RenewAt() time.Time {
	if !c.RemovedAt.IsZero() {
		return c.RemovedAt
	}
	if !c.Renewal.At.IsZero() {
		return c.Renewal.At
	}
	return c.NotAfter.Add(-c.NotAfter.Sub(c.NotBefore) / 3)
}

// jitterFraction returns a value in [0, 1) derived from the hostname. It spreads out work that is due for many hosts at
// once.
func (c Certificate) jitterFraction() float64 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(c.Host)) // hash writes never fail
	// The low bits of the hash depend on the whole name.
	return float64(h.Sum32()&0xffff) / (1 << 16)
}

// Jitter returns a duration in [0, d) that is stable for the host.
func (c Certificate) Jitter(d time.Duration) time.Duration {
	return time.Duration(c.jitterFraction() * float64(d))
}

// PlanRenewal schedules a renewal within the CA's window from start to end, or from the certificate's lifetime if the
// window is empty. The result is deterministic.
func (c Certificate) PlanRenewal(start, end time.Time, explanation string) Renewal {
	if end.After(start) {
		at := start.Add(c.Jitter(end.Sub(start))).UTC().Truncate(time.Second)
		return Renewal{At: at, Source: RenewalCA, Start: start.UTC(), End: end.UTC(), Explanation: explanation}
	}
	// Renew when a third of the lifetime remains. The jitter is up to 1/60 of the lifetime (36 hours for 90 days).
	lifetime := c.NotAfter.Sub(c.NotBefore)
	at := c.NotAfter.Add(-lifetime / 3).Add(c.Jitter(lifetime / 60)).UTC().Truncate(time.Second)
	return Renewal{At: at, Source: RenewalLifetime}
}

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
	return "", Invalid("certificate",
		"invalid certificate policy %q: use acme (ordered and renewed automatically), uploaded, or none (another CDN "+
			"terminates TLS)", s)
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

// ExpiryNotices lists the times before expiry at which users are warned about a certificate that cannot be renewed
// automatically.
var ExpiryNotices = []time.Duration{30 * 24 * time.Hour, 14 * 24 * time.Hour, 7 * 24 * time.Hour}

// RevocationReason is a certificate revocation reason (RFC 5280 section 5.3.1).
type RevocationReason string

// Revocation reasons that CAs accept from subscribers.
const (
	RevokeKeyCompromise RevocationReason = "key_compromise"
	RevokeSuperseded    RevocationReason = "superseded"
	RevokeCessation     RevocationReason = "cessation_of_operation"
	RevokeUnspecified   RevocationReason = "unspecified"
)

// RevocationReasons lists the accepted reasons.
var RevocationReasons = []RevocationReason{RevokeKeyCompromise, RevokeSuperseded, RevokeCessation, RevokeUnspecified}

// Validate returns an error unless r is in RevocationReasons.
func (r RevocationReason) Validate() error {
	if !slices.Contains(RevocationReasons, r) {
		return Invalid("cause",
			"invalid revocation reason %q: use key_compromise, superseded, cessation_of_operation or unspecified", string(r))
	}
	return nil
}

// Code returns the RFC 5280 reason code of r.
func (r RevocationReason) Code() int {
	switch r {
	case RevokeKeyCompromise:
		return 1
	case RevokeSuperseded:
		return 4
	case RevokeCessation:
		return 5
	case RevokeUnspecified:
	}
	return 0
}

// RevocationState is the state of a revocation.
type RevocationState string

// Revocation states.
const (
	// RevocationWaiting means that the revocation is waiting for the replacement to be served, or for the CA.
	RevocationWaiting RevocationState = "waiting"
	// RevocationDone means that the CA revoked the certificate.
	RevocationDone RevocationState = "revoked"
)

// Revocation is a pending or completed certificate revocation. It is retained until the certificate expires.
type Revocation struct {
	// ID is the hostname and serial number, separated by a slash.
	ID string `json:"id"`
	// Host is the hostname of the certificate.
	Host HostName `json:"host"`
	// Tenant is the tenant that owned the host.
	Tenant TenantID `json:"tenant"`
	// Generation is the sequence number of the host's certificate.
	Generation uint64 `json:"generation"`
	// Serial is the serial number of the certificate.
	Serial string `json:"serial"`
	// Issuer is the name of the issuing CA.
	Issuer string `json:"issuer"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// CA is the directory URL of the issuing CA, if known.
	CA string `json:"ca,omitempty"`
	// NotAfter is when the certificate expires.
	NotAfter time.Time `json:"not_after"`
	// Reason is key_compromise, superseded, cessation_of_operation or unspecified.
	Reason RevocationReason `json:"reason"`
	// Immediate reports whether the certificate is revoked without waiting for a replacement.
	Immediate bool `json:"immediate,omitempty"`

	// State is waiting or revoked.
	State RevocationState `json:"state"`
	// Attempts is the number of failed attempts.
	Attempts int `json:"attempts,omitempty"`
	// NextAttempt is the earliest time of the next attempt.
	NextAttempt time.Time `json:"next_attempt,omitzero"`
	// Problem is the last error returned by the CA.
	Problem string `json:"problem,omitempty"`
	// RevokedAt is when the CA revoked the certificate.
	RevokedAt time.Time `json:"revoked_at,omitzero"`
	Meta
}

// RevocationRecord is the stored form of a revocation.
type RevocationRecord struct {
	Revocation
	// Chain is the PEM-encoded certificate chain to submit to the CA.
	Chain string `json:"chain"`
}

// NewRevocation returns a pending revocation of c.
func NewRevocation(c Certificate, reason RevocationReason, immediate bool) RevocationRecord {
	return RevocationRecord{Chain: c.Chain, Revocation: Revocation{
		ID: string(c.Host) + "/" + c.Serial, Host: c.Host, Tenant: c.Tenant, Generation: c.Generation, Serial: c.Serial,
		Issuer: c.Issuer, SPKI: c.SPKI, CA: c.CA, NotAfter: c.NotAfter, Reason: reason, Immediate: immediate,
		State: RevocationWaiting,
	}}
}

// CanProceed reports whether the certificate can be revoked now: the revocation is immediate, the host is gone, or a
// replacement is served.
func (r Revocation) CanProceed(h Host, exists bool) bool {
	return r.Immediate || !exists || h.Deleting() || h.Tenant != r.Tenant || h.Observed.VerifiedGeneration > r.Generation
}
