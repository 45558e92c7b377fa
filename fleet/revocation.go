package fleet

import (
	"slices"
	"time"
)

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
		return Invalid("cause", "invalid revocation reason %q: use key_compromise, superseded, cessation_of_operation or unspecified", string(r))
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
		Issuer: c.Issuer, SPKI: c.SPKI, CA: c.CA, NotAfter: c.NotAfter, Reason: reason, Immediate: immediate, State: RevocationWaiting,
	}}
}

// CanProceed reports whether the certificate can be revoked now: the revocation is immediate, the host is gone, or a
// replacement is served.
func (r Revocation) CanProceed(h Host, exists bool) bool {
	return r.Immediate || !exists || h.Deleting() || h.Tenant != r.Tenant || h.Observed.VerifiedGeneration > r.Generation
}
