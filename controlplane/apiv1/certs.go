package apiv1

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
		Immediate bool                   `json:"immediate,omitempty" doc:"Revoke immediately instead of after the replacement is deployed. Clients may see TLS errors in the meantime."`
	}
)

type (
	// CertBudget is the cluster's usage of the certificate authorities' rate limits.
	CertBudget struct {
		// CAs is the list of certificate authorities, in order of preference.
		CAs []CABudget `json:"cas"`
		// Waiting is the number of orders delayed by a budget or a CA rate limit.
		Waiting int `json:"waiting"`
	}

	// CABudget is the status and rate limit usage of a certificate authority.
	CABudget struct {
		// Directory is the CA's ACME directory URL.
		Directory string `json:"directory"`
		// State is the CA's status: ok, limited (by a rate limit) or unavailable.
		State string `json:"state" enum:"ok,limited,unavailable"`
		// Since is the time at which the CA became unreachable.
		Since time.Time `json:"since,omitzero"`
		// Until is the time of the next attempt.
		Until time.Time `json:"until,omitzero"`
		// Problem is the last error from the CA.
		Problem string `json:"problem,omitempty"`
		// Orders is the account's order usage over the last three hours.
		Orders Budget `json:"orders"`
		// Reserved is the part of the order limit that is reserved for renewals.
		Reserved int `json:"reserved,omitempty"`
		// Domains is the list of registered domains with the most certificates in the last week.
		Domains []NamedBudget `json:"domains,omitempty"`
		// Names is the list of names with failed validations in the last hour.
		Names []NamedBudget `json:"names,omitempty"`
	}

	// Budget is the usage of a rate limit.
	Budget struct {
		// Used is the amount used in the current window.
		Used int `json:"used"`
		// Limit is the maximum per window. Zero means unlimited.
		Limit int `json:"limit,omitempty"`
		// AvailableAt is the time at which an exhausted budget has capacity again.
		AvailableAt time.Time `json:"available_at,omitzero"`
	}

	// NamedBudget is the budget of a DNS name.
	NamedBudget struct {
		// Name is the DNS name.
		Name fleet.HostName `json:"name"`
		Budget
	}
)
