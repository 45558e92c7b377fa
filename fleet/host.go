package fleet

import (
	"errors"
	"net/netip"
	"slices"
	"time"
)

// Mode is a filtering mode. It determines how the edge handles malicious requests.
type Mode string

// Filtering modes.
const (
	// ModeOff disables inspection.
	ModeOff Mode = "off"
	// ModeMonitoring inspects and reports requests without blocking them.
	ModeMonitoring Mode = "monitoring"
	// ModeSafeBlocking inspects and reports requests, and blocks malicious requests from graylisted addresses.
	ModeSafeBlocking Mode = "safe_blocking"
	// ModeBlock inspects requests, and reports and blocks those that are malicious.
	ModeBlock Mode = "block"
	// ModeInherit is valid only for hosts. It selects the mode of the tenant's unconditional mode rule, or monitoring
	// if there is none.
	ModeInherit Mode = "inherit"
)

// Modes lists the filtering modes from least to most strict.
var Modes = []Mode{ModeOff, ModeMonitoring, ModeSafeBlocking, ModeBlock}

// Validate returns an error unless m is in Modes.
func (m Mode) Validate() error {
	if !slices.Contains(Modes, m) {
		return Invalid("mode", "%q is not a mode: use off, monitoring, safe_blocking or block", string(m))
	}
	return nil
}

// Host is a customer hostname that the edge protects.
type Host struct {
	// Name is the canonical hostname, or a wildcard such as *.example.com.
	Name HostName `json:"name"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Spec is the user-defined configuration.
	Spec HostSpec `json:"spec"`
	// Desired is the state assigned by the control plane.
	Desired HostDesired `json:"desired"`
	// Observed is the status derived from DNS, the CA and the nodes.
	Observed HostObserved `json:"observed"`
	Meta
}

// HostSpec is the user-defined configuration of a host.
type HostSpec struct {
	// Origins is the list of 1 to 16 servers that requests are forwarded to.
	Origins []Origin `json:"origins"`
	// Mode is the filtering mode: off, monitoring, safe_blocking, block or inherit.
	Mode Mode `json:"mode"`
	// Regions is the list of regions whose nodes serve the host. Empty means all nodes of the tenant's group.
	Regions []RegionName `json:"regions,omitempty"`
	// TLS is the configuration of client-facing TLS.
	TLS HostTLS `json:"tls,omitzero"`
	// Forwarding is the configuration of load balancing, health checks and proxy limits.
	Forwarding Forwarding `json:"forwarding,omitzero"`
	// Certificate is the certificate policy: empty for ACME, uploaded or none.
	Certificate CertificatePolicy `json:"certificate,omitempty"`
	// FailPolicy is the handling of requests that could not be fully inspected.
	FailPolicy FailPolicy `json:"fail_policy,omitzero"`
	// Sensitivity is the sensitivity of the managed rules.
	Sensitivity Sensitivity `json:"sensitivity,omitzero"`
	// Instance is the name of the application that the host belongs to. Rule conditions use it to match several hosts.
	Instance string `json:"instance,omitempty"`
}

// HostDesired is the state that the control plane assigns to a host.
type HostDesired struct {
	// Label is the host's unguessable DNS label in the edge zone. It is never reused.
	Label string `json:"label"`
	// DCVLabel is the label for the certificate record if it differs from the host's label. A name and its wildcard
	// share one _acme-challenge record, which can have only one CNAME target.
	DCVLabel string `json:"dcv_label,omitempty"`
	// ClaimExpiresAt is when the host is deleted unless its tenant proves ownership. The first proof clears it
	// permanently.
	ClaimExpiresAt time.Time `json:"claim_expires_at,omitzero"`
	// DeletingSince is when deletion was requested. The name becomes available once no node serves the host.
	DeletingSince time.Time `json:"deleting_since,omitzero"`
}

// HostPhase is a stage in the lifecycle of a host.
type HostPhase string

// Host phases, in order. Package hoststate defines the transitions.
const (
	PhaseClaimed    HostPhase = "claimed"
	PhasePendingDNS HostPhase = "pending_dns"
	// PhasePreflight means that DNS is ready and the order is being checked for problems that the CA would reject.
	PhasePreflight  HostPhase = "preflight"
	PhaseOrdering   HostPhase = "ordering"
	PhaseValidating HostPhase = "validating"
	PhaseIssuing    HostPhase = "issuing"
	PhaseDeploying  HostPhase = "deploying"
	PhaseActive     HostPhase = "active"
	// PhaseRenewing means that a replacement for the served certificate is being ordered or deployed.
	PhaseRenewing HostPhase = "renewing"
	// PhaseMoved means that DNS used to point to the edge and now points elsewhere.
	PhaseMoved HostPhase = "moved"
	// PhaseDetached means that DNS has pointed elsewhere for so long that renewals have stopped.
	PhaseDetached HostPhase = "detached"
	// PhaseDeleting means that the certificate, orders and DNS records are deleted and the nodes are removing the host.
	PhaseDeleting HostPhase = "deleting"
	// PhaseTombstone means that the host is deleted. Only its label remains, to prevent reuse.
	PhaseTombstone HostPhase = "tombstone"
)

// HostStatus summarizes the three conditions of a host.
type HostStatus string

// Host statuses.
const (
	StatusPending   HostStatus = "pending"
	StatusActive    HostStatus = "active"
	StatusAttention HostStatus = "attention"
	StatusFailed    HostStatus = "failed"
	// StatusSuspended means that the host is inactive until its DNS points to the edge again.
	StatusSuspended HostStatus = "suspended"
)

// ConditionState is the state of a condition.
type ConditionState string

// Condition states.
const (
	ConditionUnknown ConditionState = "unknown"
	ConditionWaiting ConditionState = "waiting"
	ConditionTrue    ConditionState = "true"
	ConditionFalse   ConditionState = "false"
)

// Condition is the status of one aspect of a host, with the next step if it is unmet.
type Condition struct {
	// State is unknown, waiting, true or false.
	State ConditionState `json:"state"`
	// Reason is a stable code, such as DNS_MISSING. It is empty if the state is true.
	Reason string `json:"reason,omitempty"`
	// Message is a description of the observed and expected state.
	Message string `json:"message,omitempty"`
	// Action is the next step and the party that must take it.
	Action string `json:"action,omitempty"`
	// Since is when the condition entered its state.
	Since time.Time `json:"since"`
	// NextCheck is the time of the next check, if one is scheduled.
	NextCheck time.Time `json:"next_check,omitzero"`
}

// HostObserved is the status of a host, derived from DNS, the CA and the nodes.
type HostObserved struct {
	// Phase is the lifecycle stage, such as pending_dns, ordering or active.
	Phase HostPhase `json:"phase"`
	// Status is the summary of the conditions: pending, active, attention, failed or suspended.
	Status HostStatus `json:"status"`
	// Ownership is the condition that the tenant has proved control of the name.
	Ownership Condition `json:"ownership"`
	// Certificate is the condition that a valid certificate is deployed.
	Certificate Condition `json:"certificate"`
	// Routing is the condition that DNS routes the host's traffic to the edge.
	Routing Condition `json:"routing"`
	// Challenge is the ACME challenge type that the DNS records allow: dns-01 or http-01.
	Challenge ChallengeType `json:"challenge,omitempty"`
	// VerifiedGeneration is the certificate generation that was last verified by a TLS handshake with the edge.
	VerifiedGeneration uint64 `json:"verified_generation,omitempty"`
	// PlainHTTP reports that certificates are disabled for the host and all nodes have acknowledged serving it.
	PlainHTTP bool `json:"plain_http,omitempty"`
}

// Record is a DNS record that the customer must create.
type Record struct {
	// Purpose is certificate, traffic or proof. A proof record establishes ownership if the traffic records are A or
	// AAAA records.
	Purpose string `json:"purpose"`
	// Name is the owner name of the record.
	Name string `json:"name"`
	// Type is the record type, such as CNAME.
	Type string `json:"type"`
	// Value is the record data.
	Value string `json:"value"`
}

// Deleting reports whether h was deleted but may still be served by some nodes.
func (h Host) Deleting() bool { return !h.Desired.DeletingSince.IsZero() }

// Records returns the CNAME records that point h to the edge zone, certificate record first. For a zone apex, use
// hostname.Records.
func (h Host) Records(zone HostName) []Record {
	return []Record{
		{Purpose: "certificate", Name: h.Name.ChallengeName(), Type: "CNAME", Value: h.DCVName(zone)},
		{Purpose: "traffic", Name: string(h.Name), Type: "CNAME", Value: h.TrafficName(zone)},
	}
}

// DCVName returns the target of the _acme-challenge CNAME of h, used for domain control validation (DCV).
func (h Host) DCVName(zone HostName) string { return h.Desired.DCV() + ".dcv." + string(zone) }

// DCV returns the label of the certificate record.
func (d HostDesired) DCV() string {
	if d.DCVLabel != "" {
		return d.DCVLabel
	}
	return d.Label
}

// TrafficName returns the target of the traffic CNAME of h.
func (h Host) TrafficName(zone HostName) string { return h.Desired.Label + "." + string(zone) }

// Validate checks the invariants of h that do not depend on other state.
func (h Host) Validate() error {
	if name, err := ParseHost(string(h.Name)); err != nil || name != h.Name {
		return err
	}
	if err := ValidateID("tenant", h.Tenant); err != nil {
		return err
	}
	if h.Spec.Mode != ModeInherit {
		if err := h.Spec.Mode.Validate(); err != nil {
			return err
		}
	}
	if h.Spec.Instance != "" {
		if err := ValidateID("instance", h.Spec.Instance); err != nil {
			return err
		}
	}
	if err := errors.Join(h.Spec.FailPolicy.Validate(), h.Spec.Sensitivity.Validate()); err != nil {
		return err
	}
	if n := len(h.Spec.Origins); n == 0 || n > MaxOriginsPerHost {
		return Invalid("origins", "host %s has %d origins: specify 1 to %d, for example --origin https://203.0.113.10",
			h.Name, n, MaxOriginsPerHost)
	}
	if n := len(h.Spec.Regions); n > MaxRegionsPerHost {
		return Invalid("regions", "host %s has %d regions; the limit is %d", h.Name, n, MaxRegionsPerHost)
	}
	for _, r := range h.Spec.Regions {
		if err := ValidateID("region", r); err != nil {
			return err
		}
	}
	if err := h.Spec.Certificate.Validate(); err != nil {
		return err
	}
	if h.Spec.Certificate == CertificateNone && (h.Spec.TLS.ClientAuth != ClientAuthNone || h.Spec.TLS.HSTS.MaxAge > 0) {
		return Invalid("certificate",
			"host %s does not terminate TLS at the edge, so it cannot use client certificates or HSTS: remove "+
				"client_auth and hsts, or set certificate to uploaded", h.Name)
	}
	return h.Spec.validateEdge()
}

// CheckOrigins rejects origins that are in the edge zone, that name the host itself, or whose literal address fails
// CheckOriginAddr.
func (h Host) CheckOrigins(zone HostName, allowed []netip.Prefix, edgeAddrs []netip.Addr) error {
	for _, o := range h.Spec.Origins {
		e, err := o.Parse()
		if err != nil {
			return err
		}
		if a, err := netip.ParseAddr(e.Host); err == nil {
			if err := CheckOriginAddr(a, allowed, edgeAddrs); err != nil {
				return err
			}
			continue
		}
		if n := HostName(e.Host); n.Within(zone) || n == h.Name {
			return Invalid("origin", "origin %s points back to the edge: use the name or address of your own server", o.URL)
		}
	}
	return nil
}

// ClaimLifetime is how long a tenant has to prove ownership of a host before the host is deleted.
const ClaimLifetime = 14 * 24 * time.Hour

// Unproven reports whether h's tenant has never proved ownership of the name. An unproven host does not prevent other
// tenants from claiming the name.
func (h Host) Unproven() bool { return !h.Desired.ClaimExpiresAt.IsZero() }

// ClaimExpired reports whether h is unproven and its deadline has passed.
func (h Host) ClaimExpired(now time.Time) bool {
	return h.Unproven() && !now.Before(h.Desired.ClaimExpiresAt)
}

// Base returns h without its wildcard label. Two names overlap if their bases are equal or one is below the other.
func (h HostName) Base() HostName {
	base, _ := h.Wildcard()
	return base
}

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
	// ReasonCAUntrusted means that clients would not trust the new certificate, although they trust the current
	// certificate.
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
