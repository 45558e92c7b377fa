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
	// CertificateRemove removes an uploaded certificate. A host that uses ACME keeps serving the certificate until a
	// replacement is issued. For any other host, the certificate is deleted immediately. The result is a
	// fleet.Certificate.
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
	// CertificateRevoke schedules the revocation of a certificate at its CA. The revocation waits until the certificate
	// has been replaced, unless Immediate is set. The result is a fleet.Certificate.
	CertificateRevoke struct {
		Host       fleet.HostName         `json:"host"`
		Tenant     fleet.TenantID         `json:"tenant"`
		Generation uint64                 `json:"generation"`
		Reason     fleet.RevocationReason `json:"reason"`
		Immediate  bool                   `json:"immediate,omitempty"`
	}
	// RevocationPut records the outcome of a revocation attempt. If Delete is set, it deletes the record of an expired
	// certificate instead.
	RevocationPut struct {
		ID          string    `json:"id"`
		Revoked     bool      `json:"revoked,omitempty"`
		Attempts    int       `json:"attempts,omitempty"`
		NextAttempt time.Time `json:"next_attempt,omitzero"`
		Problem     string    `json:"problem,omitempty"`
		Delete      bool      `json:"delete,omitempty"`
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

type (
	// OrderProgress checkpoints an ACME order before the next request to the CA. The result is a fleet.Order.
	OrderProgress struct {
		ID        fleet.OrderID `json:"id"`
		Submitted bool          `json:"submitted,omitempty"`
		URL       string        `json:"url,omitempty"`
		// CA is the directory URL of the CA. If CA and Submitted are set and URL is empty, the order is counted against
		// that CA.
		CA string `json:"ca,omitempty"`
	}
	// RenewalPlan stores the renewal schedule of a certificate.
	RenewalPlan struct {
		Host       fleet.HostName `json:"host"`
		Generation uint64         `json:"generation"`
		Renewal    fleet.Renewal  `json:"renewal"`
	}
)

// Type implements Body.
func (OrderProgress) Type() Type { return TypeOrderProgress }

// Type implements Body.
func (RenewalPlan) Type() Type { return TypeRenewalPlan }

// CAObserve records the availability of a CA. It preserves the order counts, which OrderProgress maintains. The result
// is the stored CA record.
type CAObserve struct {
	CA fleet.CAState `json:"ca"`
}

// Type implements Body.
func (CAObserve) Type() Type { return TypeCAObserve }

type (
	// OriginCertPut creates or replaces the client certificate that nodes present to an origin of a host. The
	// generation must be the next in sequence.
	OriginCertPut struct {
		Certificate fleet.OriginCertRecord `json:"certificate"`
	}
	// OriginCertDelete deletes the client certificate for an origin.
	OriginCertDelete struct {
		Host   fleet.HostName `json:"host"`
		Tenant fleet.TenantID `json:"tenant"`
		Origin string         `json:"origin"`
	}
	// OriginCertReencrypt holds the re-encrypted private key of an origin client certificate.
	OriginCertReencrypt struct {
		Host       fleet.HostName `json:"host"`
		Origin     string         `json:"origin"`
		Generation uint64         `json:"generation"`
		Key        fleet.Sealed   `json:"key"`
	}
)

// Type implements Body.
func (OriginCertPut) Type() Type { return TypeOriginCertPut }

// Type implements Body.
func (OriginCertDelete) Type() Type { return TypeOriginCertDelete }

type (
	// LockAcquire acquires a lock in the ACME client's storage or extends the holder's lease. It is rejected if another
	// holder's lease is valid at the time in the header.
	LockAcquire struct {
		Name   string    `json:"name"`
		Holder string    `json:"holder"`
		Until  time.Time `json:"until"`
	}
	// LockRelease releases a lock. It is rejected unless Holder holds the lock.
	LockRelease struct {
		Name   string `json:"name"`
		Holder string `json:"holder"`
	}
)

// Type implements Body.
func (LockAcquire) Type() Type { return TypeLockAcquire }

// Type implements Body.
func (LockRelease) Type() Type { return TypeLockRelease }
