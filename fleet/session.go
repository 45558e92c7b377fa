package fleet

import (
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"time"
)

// ManifestSubject and the subjects below are the NATS subjects of a node's session. A node may publish and subscribe on its own only; the members' authenticator
// maps the certificate's SPIFFE ID to exactly these.
func (n NodeID) ManifestSubject() string { return "hd.node." + string(n) }

// ManifestSubject carries the heads that all nodes of a group share.
func (g GroupName) ManifestSubject() string { return "hd.group." + string(g) }

// ReportSubject carries a node's Report.
func (n NodeID) ReportSubject() string { return "st." + string(n) }

// PollSubject is a request for the node's HeadSet.
func (n NodeID) PollSubject() string { return "poll." + string(n) }

// EventSubject is in the JetStream stream of events.
func (n NodeID) EventSubject() string { return "ev." + string(n) }

// AckSubject carries EventAck from members to the node.
func (n NodeID) AckSubject() string { return "ack." + string(n) }

// InboxPrefix is the prefix of the node's reply subjects.
func (n NodeID) InboxPrefix() string { return "_INBOX_" + string(n) }

// BlobSubject is a request for a chunk of a blob, answered by any one member.
func BlobSubject(d Digest) string { return "blob." + d.Hex() }

// BlobChunkBytes is the largest chunk of a blob in one NATS message.
const BlobChunkBytes = 256 << 10

// BlobRequest asks for one chunk.
type BlobRequest struct {
	Offset int64 `json:"offset"`
}

// BlobHeader names the headers of a blob reply: total size, or an error kind.
const (
	BlobSizeHeader  = "Blob-Size"
	BlobErrorHeader = "Blob-Error"
)

// SignedManifest is an encoded head and its signature; package head makes and checks it.
type SignedManifest struct {
	// Manifest is the exact JSON that was signed.
	Manifest json.RawMessage `json:"manifest"`
	// KeyID is the first 8 bytes of the SHA-256 of the public key, hex.
	KeyID     string `json:"key_id"`
	Signature []byte `json:"signature"`
}

// KeyEnvelope is a group key sealed to one node with HPKE (RFC 9180). Info is "edgefleet group key" and the
// node, group and epoch, so that an envelope opens for its node only.
type KeyEnvelope struct {
	Group GroupName `json:"group"`
	Epoch uint64    `json:"epoch"`
	// Enc is the encapsulated key, Ciphertext the sealed 32-byte group key.
	Enc        []byte `json:"enc"`
	Ciphertext []byte `json:"ciphertext"`
}

// ManifestSet answers a poll: all heads of the node, the group key, and where the members are now.
type ManifestSet struct {
	Manifests []SignedManifest `json:"manifests"`
	// Blobs are contents that came with these heads, when they are few bytes: who has them need not fetch them.
	Blobs [][]byte `json:"blobs,omitempty"`
	// Incarnation is the statement of the cluster's incarnation; nil in the first.
	Incarnation *SignedIncarnation `json:"incarnation,omitempty"`
	Envelope    *KeyEnvelope       `json:"envelope,omitempty"`
	Members     []Endpoints        `json:"members,omitempty"`
	// Assignment is what the host is to do with a release of its programs; nil if there never was one.
	Assignment *SignedAssignment `json:"assignment,omitempty"`
}

// Endpoints are the addresses of one member that a node uses.
type Endpoints struct {
	Member MemberID `json:"member"`
	API    string   `json:"api"`
	NATS   string   `json:"nats"`
}

// Report is a node's heartbeat, with its ACKs and NACKs. It carries no request data.
type Report struct {
	Node NodeID `json:"node"`
	// Boot names this life of the worker.
	Boot string `json:"boot"`
	// Instance names this life of the supervisor: workers that follow each other have the same, two machines never.
	Instance string `json:"instance,omitempty"`
	// Sent is the node's clock.
	Sent     time.Time `json:"sent"`
	Software string    `json:"software"`
	Serving  bool      `json:"serving"`
	// Manifests are all in a heartbeat. Those that a report between two leaves out are as they were in this boot.
	Manifests []ManifestReport `json:"manifests"`
	// Counters are totals since boot, by tenant: MaxCounters at most, the other tenants' follow in the next reports.
	Counters []TenantCounters `json:"counters,omitempty"`
	// MissingCertificates are hosts of the node's configuration that clients came for with TLS since the last report although they
	// have no certificate: their DNS is worth a look. One that is lost is told again while clients come.
	MissingCertificates []HostName `json:"missing_certificates,omitempty"`
	// EjectedOrigins are the origins that the node passes over.
	EjectedOrigins []EjectedOrigin `json:"ejected_origins,omitempty"`
	// Uninspected are the totals of hosts with recent requests that got no inspection slot, MaxUninspected at most.
	Uninspected []HostUninspected `json:"uninspected,omitempty"`
	// Spooled counts the hits of tenants with events that a majority of members does not hold yet.
	Spooled []SpoolTotal `json:"spooled,omitempty"`
	// Rejected are tenants' bundles that the node does not run, MaxRefused at most: it runs what those tenants had before.
	Rejected []BundleRejection `json:"refused,omitempty"`
	// Supervisor is what the supervisor says of the host's programs, and Vitals how the worker does.
	Supervisor    *SupervisorReport `json:"host,omitempty"`
	HealthMetrics *HealthMetrics    `json:"health_metrics,omitempty"`
	// Format is the newest format of bundles that the node understands.
	Format int `json:"format,omitempty"`
}

// MergeKnown is r with the heads that it leaves out, if the known ones are of its boot.
func (r Report) MergeKnown(boot string, known []ManifestReport) Report {
	if boot == r.Boot {
		r.Manifests = MergeManifestReports(known, r.Manifests)
	}
	return r
}

// MergeManifestReports returns known with newer in place of those of their kinds; new kinds come last.
func MergeManifestReports(known, newer []ManifestReport) []ManifestReport {
	all := slices.Clone(known)
	for _, h := range newer {
		if i := slices.IndexFunc(all, func(o ManifestReport) bool { return o.Kind == h.Kind }); i >= 0 {
			all[i] = h
		} else {
			all = append(all, h)
		}
	}
	return all
}

// BundleRejection is one tenant's bundle that a node does not run. The other tenants' are not touched by it.
type BundleRejection struct {
	Tenant TenantID     `json:"tenant"`
	Kind   ManifestKind `json:"kind"`
	Digest Digest       `json:"digest"`
	Reason string       `json:"reason"`
	// RequiredFormat is the format of the bundle where the node is too old for it.
	RequiredFormat int `json:"required_format,omitempty"`
}

// MaxCounters bounds Report.Counters, so that a report fits into a message.
const MaxCounters = 1000

// MaxRejectedBundles bounds Report.Refused.
const MaxRejectedBundles = 16

// MaxMissingCertificates bounds Report.Uncertified.
const MaxMissingCertificates = 16

// maxReportText bounds the short texts of a report, maxReason what it says of a head that was refused, in bytes: such
// a head may be anything, its root included.
const (
	maxReportText = 128
	maxReason     = 4 << 10
)

// Validate checks the parts of r that are kept in the replicated state: a node that is not what it should be must not
// fill the log. Counters are not kept.
func (r Report) Validate() error {
	if err := ValidateID("node", r.Node); err != nil {
		return err
	}
	if len(r.Boot) > maxReportText || len(r.Instance) > maxReportText || len(r.Software) > maxReportText {
		return NewError(ErrTooLarge, "report", "boot of %d, instance of %d and software of %d bytes; the limit is %d", len(r.Boot), len(r.Instance), len(r.Software), maxReportText)
	}
	if r.Supervisor != nil {
		if err := r.Supervisor.Validate(); err != nil {
			return err
		}
	}
	if err := r.validateEjectedOrigins(); err != nil {
		return err
	}
	if err := errors.Join(r.validateSpooled(), r.validateRejected(), r.validateUninspected()); err != nil {
		return err
	}
	if len(r.MissingCertificates) > MaxMissingCertificates {
		return NewError(ErrTooLarge, "uncertified", "%d hosts without a certificate are reported; the limit is %d", len(r.MissingCertificates), MaxMissingCertificates)
	}
	for _, h := range r.MissingCertificates {
		if _, err := ParseHost(string(h)); err != nil {
			return err
		}
	}
	if len(r.Manifests) > len(ManifestKinds) {
		return NewError(ErrTooLarge, "heads", "%d heads are reported; there are %d kinds", len(r.Manifests), len(ManifestKinds))
	}
	for i, h := range r.Manifests {
		if err := h.Kind.Validate(); err != nil {
			return err
		}
		if slices.ContainsFunc(r.Manifests[:i], func(o ManifestReport) bool { return o.Kind == h.Kind }) {
			return Invalid("heads", "two heads of kind %s are reported", h.Kind)
		}
		if len(h.Root) > maxReason || len(h.Reason) > maxReason {
			return NewError(ErrTooLarge, "reason", "a root of %d and a reason of %d bytes; the limit is %d", len(h.Root), len(h.Reason), maxReason)
		}
	}
	return nil
}

func (r Report) validateRejected() error {
	if len(r.Rejected) > MaxRejectedBundles {
		return NewError(ErrTooLarge, "refused", "%d refused bundles are reported; the limit is %d", len(r.Rejected), MaxRejectedBundles)
	}
	for _, b := range r.Rejected {
		if err := errors.Join(ValidateID("tenant", b.Tenant), b.Kind.Validate(), b.Digest.Validate()); err != nil {
			return err
		}
		if len(b.Reason) > maxReason/8 {
			return NewError(ErrTooLarge, "reason", "a reason of %d bytes; the limit is %d", len(b.Reason), maxReason/8)
		}
	}
	return nil
}

// TenantCounters is the traffic of one tenant on one node since its boot.
type TenantCounters struct {
	Tenant   TenantID `json:"tenant"`
	Requests uint64   `json:"requests"`
	Detected uint64   `json:"detected"`
	Blocked  uint64   `json:"blocked"`
	Dropped  uint64   `json:"dropped"`
	// Errors are requests that were answered with a status of 500 and up, Panics those of which the tenant's rules or the
	// handling panicked.
	Errors uint64 `json:"errors,omitempty"`
	Panics uint64 `json:"panics,omitempty"`
	// LockedOutHost is a host to which nobody gets through since the tenant's last change, which this node runs before the others.
	// LockedOut are its clients of which a request was blocked in which nothing was found before the change.
	LockedOutHost    HostName `json:"closed,omitempty"`
	LockedOutClients int      `json:"locked_out,omitempty"`
}

// EventAck says that one member holds all events of a node's boot up to Through in its synced store. A node
// releases an event when a majority of Voters said so.
type EventAck struct {
	Member  MemberID `json:"member"`
	Voters  int      `json:"voters"`
	Boot    string   `json:"boot"`
	Through uint64   `json:"through"`
}

// EnrollRequest exchanges a join token for an identity.
type EnrollRequest struct {
	Token string `json:"token"`
	// Node is the id that the node would like; empty lets the control plane choose.
	Node NodeID `json:"node,omitempty"`
	// CSR is PEM; only its public key is used.
	CSR string `json:"csr"`
	// HPKE is the node's public HPKE key.
	HPKE      []byte       `json:"hpke"`
	Addresses []netip.Addr `json:"addresses"`
	// Software is the version of the supervisor.
	Software string `json:"software,omitempty"`
	// Sent is the node's clock; a difference over MaxClockSkew is refused.
	Sent time.Time `json:"sent"`
}

// EnrollResponse is a node's identity and what it must trust.
type EnrollResponse struct {
	Node    NodeID     `json:"node"`
	Group   GroupName  `json:"group"`
	Region  RegionName `json:"region"`
	Cluster ClusterID  `json:"cluster"`
	// Incarnation is the cluster's at enrolment.
	Incarnation uint64 `json:"incarnation"`
	// Certificate is PEM, valid for 24 hours.
	Certificate string `json:"certificate"`
	// MemberCA verifies members' NATS servers, APICA their API, PEM.
	MemberCA string `json:"member_ca"`
	APICA    string `json:"api_ca"`
	// ManifestKeys verify heads; RecoveryKey is pinned for a later incarnation.
	ManifestKeys [][]byte    `json:"manifest_keys"`
	RecoveryKey  []byte      `json:"recovery_key"`
	Members      []Endpoints `json:"members"`
}

// ConfigBundle is one tenant's hosts as nodes need them.
type ConfigBundle struct {
	Tenant         TenantID       `json:"tenant"`
	AllowedOrigins []netip.Prefix `json:"allowed_origins,omitempty"`
	Hosts          []HostConfig   `json:"hosts"`
	// Format is the first that has all settings of the hosts.
	Format int `json:"format,omitempty"`
}

// HostConfig is one host as nodes need it.
type HostConfig struct {
	Name    HostName     `json:"name"`
	Origins []Origin     `json:"origins"`
	Mode    Mode         `json:"mode"`
	Regions []RegionName `json:"regions,omitempty"`
	// TLS and Forwarding are as in the host's spec.
	TLS        HostTLS    `json:"tls,omitzero"`
	Forwarding Forwarding `json:"forwarding,omitzero"`
	// PlainHTTP: visitors come by another CDN that has their TLS, so that plain HTTP is served and not redirected.
	PlainHTTP bool `json:"plain,omitempty"`
	// Contested reports that the host is unproven and that another tenant claims an overlapping name.
	Contested bool `json:"contested,omitempty"`
	// FailPolicy is as in the host's spec.
	FailPolicy FailPolicy `json:"fail_policy,omitzero"`
	// Sensitivity and Instance are as in the host's spec.
	Sensitivity Sensitivity `json:"sensitivity,omitzero"`
	Instance    string      `json:"instance,omitempty"`
}

// RulesetBundle is one tenant's rules.
type RulesetBundle struct {
	Tenant TenantID     `json:"tenant"`
	Rules  []BundleRule `json:"rules"`
	// Format is the first that has all settings of the rules.
	Format int `json:"format,omitempty"`
}

// BundleRule is one rule in a bundle.
type BundleRule struct {
	ID   RuleID   `json:"id"`
	Spec RuleSpec `json:"spec"`
}

// CertsBundle is one tenant's certificates and pending HTTP-01 answers.
type CertsBundle struct {
	Tenant       TenantID          `json:"tenant"`
	Certificates []BundleCert      `json:"certificates,omitempty"`
	Challenges   []BundleChallenge `json:"challenges,omitempty"`
	// Origins are the certificates that nodes show to origins.
	Origins []BundleOriginCert `json:"origins,omitempty"`
}

// BundleCert is one certificate whose key is sealed by the group key.
type BundleCert struct {
	Host       HostName `json:"host"`
	Generation uint64   `json:"generation"`
	SPKI       string   `json:"spki"`
	Chain      string   `json:"chain"`
	Key        Sealed   `json:"key"`
}

// BundleChallenge is one HTTP-01 answer.
type BundleChallenge struct {
	Host     HostName `json:"host"`
	Token    string   `json:"token"`
	Response string   `json:"response"`
	// Type is empty for HTTP-01, and tls-alpn-01 for an answer that is shown in a handshake.
	Type ChallengeType `json:"type,omitempty"`
}
