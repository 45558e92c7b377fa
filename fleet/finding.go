package fleet

import "time"

// Reason codes for host conditions. They are stable, and the API, fleetctl and the console show them with a message.
const (
	ReasonDNSMissing      = "DNS_MISSING"
	ReasonDNSWrongTarget  = "DNS_WRONG_TARGET"
	ReasonDNSPartial      = "DNS_PARTIAL"
	ReasonDNSConflictAAAA = "DNS_CONFLICT_AAAA"
	// ReasonDNSProxied means that the name resolves to another CDN, which hides its target.
	ReasonDNSProxied      = "DNS_PROXIED"
	ReasonDNSServfail     = "DNS_SERVFAIL"
	ReasonDNSSECBogus     = "DNSSEC_BOGUS"
	ReasonCAAForbidden    = "CAA_FORBIDDEN"
	ReasonCAALookupFailed = "CAA_LOOKUP_FAILED"
	// ReasonHTTPUnreachable means that an edge port (80 or 443) that the CA needs for validation is unreachable.
	ReasonHTTPUnreachable = "HTTP_UNREACHABLE"
	// ReasonClaimedElsewhere means that another tenant owns the name. That tenant is never disclosed.
	ReasonClaimedElsewhere = "CLAIMED_ELSEWHERE"
	ReasonCARateLimited    = "CA_RATE_LIMITED"
	ReasonCARejectedName   = "CA_REJECTED_NAME"
	// ReasonCARejected means that the CA rejected the challenge response.
	ReasonCARejected = "CA_REJECTED"
	// ReasonCAUntrusted means that clients would reject the new certificate, unlike the certificate that it replaces.
	ReasonCAUntrusted    = "CA_UNTRUSTED"
	ReasonCAUnavailable  = "CA_UNAVAILABLE"
	ReasonRenewalBlocked = "RENEWAL_BLOCKED"
	ReasonDeployPartial  = "DEPLOY_PARTIAL"
	// ReasonUploadNeeded means that the host uses uploaded certificates and needs a new upload.
	ReasonUploadNeeded = "UPLOAD_NEEDED"
)

// Responsible is the party that must act on a condition.
type Responsible string

// Responsible parties.
const (
	ResponsibleCustomer Responsible = "customer"
	ResponsibleOperator Responsible = "operator"
	// ResponsibleNone means that the operation is retried automatically and no action is required yet.
	ResponsibleNone Responsible = "none"
)

// HostAdvice explains an unmet host condition to the user. It is derived from the condition and never stored.
type HostAdvice struct {
	// Condition is ownership, certificate or routing.
	Condition string `json:"condition"`
	// Reason is a stable code, such as DNS_MISSING.
	Reason string `json:"reason"`
	// Observation is a description of the current situation.
	Observation string `json:"observation"`
	// RequiredAction is the step that resolves the condition.
	RequiredAction string `json:"required_action"`
	// Responsible is the party that must act: customer, operator or none.
	Responsible Responsible `json:"responsible"`
	// NextCheck is the time of the next check. It is omitted if the check depends on another event.
	NextCheck time.Time `json:"next_check,omitzero"`
}

// CAIdentity identifies a CA in CAA records (RFC 8659).
type CAIdentity struct {
	// Domains lists the issuer domain names of the CA. It is empty if they are unknown.
	Domains []string
	// Account is the URI of the cluster's ACME account (RFC 8657), or empty if unknown.
	Account string
}

// Name returns the issuer domain name for a CAA record, or a placeholder if it is unknown.
func (c CAIdentity) Name() string {
	if len(c.Domains) == 0 {
		return "the certificate authority"
	}
	return c.Domains[0]
}

// DNSVerdict is the result of checking one DNS record of a host.
type DNSVerdict struct {
	// OK reports whether the record is correct. If so, the other fields are empty.
	OK bool `json:"ok"`
	// Reason is a stable code, such as DNS_MISSING or DNS_WRONG_TARGET.
	Reason string `json:"reason,omitempty"`
	// Message is a description of the lookup result.
	Message string `json:"message,omitempty"`
	// Action is the DNS change that the customer must make.
	Action string `json:"action,omitempty"`
}

// DNSFinding is the result of checking the DNS records of a host.
type DNSFinding struct {
	// Certificate is the result for _acme-challenge.<host>. OK means that DNS-01 challenges can be served.
	Certificate DNSVerdict `json:"certificate"`
	// DNSOnly reports whether the host is a wildcard, for which only DNS-01 proves control.
	DNSOnly bool `json:"dns_only,omitempty"`
	// Traffic is the result for <host>. OK means that client requests and HTTP-01 challenges reach the edge.
	Traffic DNSVerdict `json:"traffic"`
	// OwnershipProven reports whether the host's CNAME or TXT proof contains its unique label. Address records prove
	// nothing, because all tenants share the edge addresses.
	OwnershipProven bool `json:"ownership_proven,omitempty"`
}
