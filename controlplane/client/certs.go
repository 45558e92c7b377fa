package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// CertificateView is a host's certificate and its deployment status. It never includes the private key.
	CertificateView struct {
		fleet.Certificate
		Source      string             `json:"source" enum:"acme,uploaded" doc:"Source of the certificate."`
		KeyType     string             `json:"key_type" doc:"Key algorithm, such as ECDSA P-256."`
		Names       []string           `json:"names" doc:"DNS names that the certificate covers."`
		RenewAt     time.Time          `json:"renew_at,omitzero" doc:"Scheduled renewal time. Omitted if the certificate is not renewed automatically."`
		Blocked     string             `json:"blocked,omitempty" doc:"Reason why the certificate is not renewed, or not served by every node."`
		Order       *fleet.Order       `json:"order,omitempty" doc:"Renewal order in progress, if any."`
		Served      int                `json:"served" doc:"Number of nodes that have acknowledged the certificate."`
		Edges       int                `json:"edges" doc:"Number of nodes that are up and serve the host."`
		Verified    bool               `json:"verified" doc:"Whether a TLS handshake through the edge presented this certificate."`
		Revocations []fleet.Revocation `json:"revocations,omitempty" doc:"Completed and pending revocations of the host's unexpired certificates."`
		Warnings    []string           `json:"warnings,omitempty" doc:"Reasons why clients may reject an uploaded certificate."`
	}
	// CertificateUpload is the request to upload a customer-provided certificate.
	CertificateUpload struct {
		Certificate string `json:"certificate" writeOnly:"true" doc:"PEM-encoded certificate and intermediates, in any order. May also contain the private key."`
		Key         string `json:"key,omitempty" writeOnly:"true" doc:"Unencrypted PEM private key (PKCS #8, PKCS #1 or SEC 1), unless certificate contains it. It is stored encrypted and never returned."`
	}
	// CertificateRevoke is the request to revoke a certificate at its CA.
	CertificateRevoke struct {
		Cause     fleet.RevocationReason `json:"cause,omitempty" enum:"key_compromise,superseded,cessation_of_operation,unspecified" doc:"Revocation reason that the CA publishes. Defaults to key_compromise."`
		Immediate bool                   `json:"now,omitempty" doc:"Revoke immediately instead of after the replacement is deployed. Clients may see TLS errors in the meantime."`
	}
)
