package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// CertificateUpload replaces a host's certificate with an uploaded certificate and its encrypted key, and cancels
	// the host's orders. The result is a fleet.Certificate.
	CertificateUpload struct {
		Certificate fleet.CertificateRecord `json:"certificate"`
	}
	// CertificateRemove removes an uploaded certificate. A host that uses ACME keeps serving it until a replacement is
	// issued. Otherwise it is deleted immediately. The result is a fleet.Certificate.
	CertificateRemove struct {
		Host       fleet.HostName `json:"host"`
		Tenant     fleet.TenantID `json:"tenant"`
		Generation uint64         `json:"generation"`
	}
	// CertificateRenew makes a certificate due for immediate renewal. The result is a fleet.Certificate.
	CertificateRenew struct {
		Host       fleet.HostName `json:"host"`
		Tenant     fleet.TenantID `json:"tenant"`
		Generation uint64         `json:"generation"`
	}
	// CertificateRevoke schedules a certificate for revocation by its CA after it has been replaced, or immediately if
	// Now is set. The result is a fleet.Certificate.
	CertificateRevoke struct {
		Host       fleet.HostName         `json:"host"`
		Tenant     fleet.TenantID         `json:"tenant"`
		Generation uint64                 `json:"generation"`
		Reason     fleet.RevocationReason `json:"reason"`
		Immediate  bool                   `json:"now,omitempty"`
	}
	// RevocationPut records the outcome of a revocation attempt. If Delete is set, it deletes the record of an expired
	// certificate instead.
	RevocationPut struct {
		ID          string    `json:"id"`
		Revoked     bool      `json:"revoked,omitempty"`
		Attempts    int       `json:"attempts,omitempty"`
		NextAttempt time.Time `json:"next_attempt,omitzero"`
		Problem     string    `json:"problem,omitempty"`
		Delete      bool      `json:"delete_key,omitempty"`
	}
)

// Type implements Body.
func (CertificateUpload) Type() Type { return TypeCertificateUpload }

// Type implements Body.
func (CertificateRemove) Type() Type { return TypeCertificateRemove }

// Type implements Body.
func (CertificateRenew) Type() Type { return TypeCertificateRenew }

// Type implements Body.
func (CertificateRevoke) Type() Type { return TypeCertificateRevoke }

// Type implements Body.
func (RevocationPut) Type() Type { return TypeRevocationPut }
