package fleet

import (
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"time"
)

// ManifestSubject returns the NATS subject for manifests addressed to the node. Members authorize subjects by the
// node's SPIFFE ID, so a node cannot use another node's subjects.
func (n NodeID) ManifestSubject() string { return "mf.node." + string(n) }

// ManifestSubject returns the NATS subject for manifests shared by all nodes of the group.
func (g GroupName) ManifestSubject() string { return "mf.group." + string(g) }

// ReportSubject returns the NATS subject on which the node publishes its Report.
func (n NodeID) ReportSubject() string { return "st." + string(n) }

// PollSubject returns the NATS subject on which the node requests its ManifestSet.
func (n NodeID) PollSubject() string { return "poll." + string(n) }

// EventSubject returns the JetStream subject on which the node publishes events.
func (n NodeID) EventSubject() string { return "ev." + string(n) }

// AckSubject returns the NATS subject on which members send the node an EventAck.
func (n NodeID) AckSubject() string { return "ack." + string(n) }

// InboxPrefix returns the prefix of the node's NATS reply subjects.
func (n NodeID) InboxPrefix() string { return "_INBOX_" + string(n) }

// BlobSubject returns the NATS subject for requesting chunks of a blob. Any one member replies.
func BlobSubject(d Digest) string { return "blob." + d.Hex() }

// BlobChunkBytes is the maximum size of a blob chunk in one NATS message.
const BlobChunkBytes = 256 << 10

// BlobRequest requests one chunk of a blob.
type BlobRequest struct {
	// Offset is the position of the chunk in bytes.
	Offset int64 `json:"offset"`
}

// Headers of a blob reply. BlobSizeHeader has the blob's total size, and BlobErrorHeader has the kind of an error.
const (
	BlobSizeHeader  = "Blob-Size"
	BlobErrorHeader = "Blob-Error"
)

// SignedManifest is an encoded manifest with its signature. Package manifest signs and verifies it.
type SignedManifest struct {
	// Manifest is the exact JSON that was signed.
	Manifest json.RawMessage `json:"manifest"`
	// KeyID is the first 8 bytes of the SHA-256 of the public key, hex-encoded.
	KeyID string `json:"key_id"`
	// Signature is the manifest key's Ed25519 signature.
	Signature []byte `json:"signature"`
}

// KeyEnvelope is a group key encrypted to one node with HPKE (RFC 9180). The HPKE info is "edgefleet group key" with
// the node, group and epoch, so the envelope cannot be used in another context.
type KeyEnvelope struct {
	// Group is the node group that the key belongs to.
	Group GroupName `json:"group"`
	// Epoch is the epoch of the key.
	Epoch uint64 `json:"epoch"`
	// Enc is the HPKE encapsulated key.
	Enc []byte `json:"enc"`
	// Ciphertext is the encrypted 32-byte group key.
	Ciphertext []byte `json:"ciphertext"`
}

// ManifestSet is the response to a node's poll.
type ManifestSet struct {
	// Manifests is the list of the node's current manifests.
	Manifests []SignedManifest `json:"manifests"`
	// Blobs is a list of small blobs that the manifests refer to, included to save a round trip.
	Blobs [][]byte `json:"blobs,omitempty"`
	// Incarnation is the signed statement of the current incarnation. It is omitted in the first incarnation.
	Incarnation *SignedIncarnation `json:"incarnation,omitempty"`
	// Envelope is the current group key, encrypted to the node.
	Envelope *KeyEnvelope `json:"envelope,omitempty"`
	// Members is the list of current member addresses.
	Members []Endpoints `json:"members,omitempty"`
	// Assignment is the node's latest assignment, if it has ever had one.
	Assignment *SignedAssignment `json:"assignment,omitempty"`
}

// Endpoints is the set of addresses at which nodes reach a member.
type Endpoints struct {
	// Member is the ID of the member.
	Member MemberID `json:"member"`
	// API is the host:port of the member's API.
	API string `json:"api"`
	// NATS is the host:port of the member's NATS server.
	NATS string `json:"nats"`
}

// Report is a node's heartbeat, including its manifest ACKs and NACKs. It contains no request data.
type Report struct {
	// Node is the ID of the reporting node.
	Node NodeID `json:"node"`
	// Boot is the ID of the current worker process.
	Boot string `json:"boot"`
	// Instance is the ID of the current supervisor process. Successive workers share it, but two machines never do.
	Instance string `json:"instance,omitempty"`
	// Sent is the time on the node's clock.
	Sent time.Time `json:"sent"`
	// Software is the version of the worker.
	Software string `json:"software"`
	// Serving reports whether the worker is serving requests.
	Serving bool `json:"serving"`
	// Manifests is the status of each manifest kind. Periodic heartbeats include all kinds. Other reports may omit the
	// kinds that are unchanged since the worker's previous report.
	Manifests []ManifestReport `json:"manifests"`
	// Counters is the list of per-tenant totals since boot, at most 1,000 (MaxCounters). Further tenants follow in
	// later reports.
	Counters []TenantCounters `json:"counters,omitempty"`
	// MissingCertificates is the list of configured hosts without a certificate that clients tried to reach over TLS
	// since the last report. It prompts a DNS check. A host is reported again as long as clients keep connecting.
	MissingCertificates []HostName `json:"missing_certificates,omitempty"`
	// EjectedOrigins is the list of origins that the node skips as unhealthy.
	EjectedOrigins []EjectedOrigin `json:"ejected_origins,omitempty"`
	// Uninspected is the list of totals for hosts with recent requests that got no inspection slot, at most 128
	// (MaxUninspected).
	Uninspected []HostUninspected `json:"uninspected,omitempty"`
	// Spooled is the list of hit totals for tenants with events that a majority of members has not stored yet.
	Spooled []SpoolTotal `json:"spooled,omitempty"`
	// Rejected is the list of tenant bundles that the node rejected, at most 16 (MaxRejectedBundles). Those tenants
	// keep their previous bundles.
	Rejected []BundleRejection `json:"rejected,omitempty"`
	// Supervisor is the supervisor's report on binaries and the operating system.
	Supervisor *SupervisorReport `json:"supervisor,omitempty"`
	// HealthMetrics is the worker's counters and resource usage.
	HealthMetrics *HealthMetrics `json:"health_metrics,omitempty"`
	// Format is the newest bundle format that the node supports.
	Format int `json:"format,omitempty"`
}

// MergeKnown returns r with the manifest kinds that it omits copied from known. boot identifies the worker process that
// reported known. If r comes from another process, it is returned unchanged.
func (r Report) MergeKnown(boot string, known []ManifestReport) Report {
	if boot == r.Boot {
		r.Manifests = MergeManifestReports(known, r.Manifests)
	}
	return r
}

// MergeManifestReports returns known with each report replaced by the newer report of the same kind. New kinds are
// appended.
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

// BundleRejection is a tenant bundle that a node rejected. Other tenants are not affected.
type BundleRejection struct {
	// Tenant is the tenant that owns the bundle.
	Tenant TenantID `json:"tenant"`
	// Kind is the manifest kind of the bundle.
	Kind ManifestKind `json:"kind"`
	// Digest is the digest of the bundle.
	Digest Digest `json:"digest"`
	// Reason is the cause of the rejection.
	Reason string `json:"reason"`
	// RequiredFormat is the bundle's format if the node is too old to support it.
	RequiredFormat int `json:"required_format,omitempty"`
}

// MaxCounters is the maximum length of Report.Counters, so that a report fits in one message.
const MaxCounters = 1000

// MaxRejectedBundles is the maximum length of Report.Rejected.
const MaxRejectedBundles = 16

// MaxMissingCertificates is the maximum length of Report.MissingCertificates.
const MaxMissingCertificates = 16

// Limits on the strings of a report, in bytes. maxReportText applies to IDs and versions. maxReason applies to reasons
// and to the root of a manifest. The root of a rejected manifest can be any string.
const (
	maxReportText = 128
	maxReason     = 4 << 10
)

// Validate checks the fields of r that are stored in the replicated state, so that a faulty or compromised node cannot
// flood the log. Counters are not stored.
func (r Report) Validate() error {
	if err := ValidateID("node", r.Node); err != nil {
		return err
	}
	if len(r.Boot) > maxReportText || len(r.Instance) > maxReportText || len(r.Software) > maxReportText {
		return NewError(ErrTooLarge, "report", "boot has %d bytes, instance %d and software %d; the limit is %d",
			len(r.Boot), len(r.Instance), len(r.Software), maxReportText)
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
		return NewError(ErrTooLarge, "missing_certificates",
			"%d hosts without a certificate are reported; the limit is %d", len(r.MissingCertificates),
			MaxMissingCertificates)
	}
	for _, h := range r.MissingCertificates {
		if _, err := ParseHost(string(h)); err != nil {
			return err
		}
	}
	if len(r.Manifests) > len(ManifestKinds) {
		return NewError(ErrTooLarge, "manifests", "%d manifests are reported; there are %d kinds", len(r.Manifests),
			len(ManifestKinds))
	}
	for i, h := range r.Manifests {
		if err := h.Kind.Validate(); err != nil {
			return err
		}
		if slices.ContainsFunc(r.Manifests[:i], func(o ManifestReport) bool { return o.Kind == h.Kind }) {
			return Invalid("manifests", "two manifests of kind %s are reported", h.Kind)
		}
		if len(h.Root) > maxReason || len(h.Reason) > maxReason {
			return NewError(ErrTooLarge, "reason", "the root has %d bytes and the reason %d; the limit is %d",
				len(h.Root), len(h.Reason), maxReason)
		}
	}
	return nil
}

func (r Report) validateRejected() error {
	if len(r.Rejected) > MaxRejectedBundles {
		return NewError(ErrTooLarge, "rejected", "%d rejected bundles are reported; the limit is %d", len(r.Rejected),
			MaxRejectedBundles)
	}
	for _, b := range r.Rejected {
		if err := errors.Join(ValidateID("tenant", b.Tenant), b.Kind.Validate(), b.Digest.Validate()); err != nil {
			return err
		}
		if len(b.Reason) > maxReason/8 {
			return NewError(ErrTooLarge, "reason", "the reason has %d bytes; the limit is %d", len(b.Reason), maxReason/8)
		}
	}
	return nil
}

// TenantCounters is a tenant's traffic on one node since the worker started.
type TenantCounters struct {
	// Tenant is the tenant whose traffic is counted.
	Tenant TenantID `json:"tenant"`
	// Requests is the number of requests.
	Requests uint64 `json:"requests"`
	// Detected is the number of requests with a detected attack.
	Detected uint64 `json:"detected"`
	// Blocked is the number of blocked requests.
	Blocked uint64 `json:"blocked"`
	// Dropped is the number of dropped events.
	Dropped uint64 `json:"dropped"`
	// Errors is the number of 5xx responses.
	Errors uint64 `json:"errors,omitempty"`
	// Panics is the number of requests that caused a panic in the tenant's rules or the handler.
	Panics uint64 `json:"panics,omitempty"`
	// LockedOutHost is a host for which this canary node has blocked all clients since it applied the tenant's last
	// change.
	LockedOutHost HostName `json:"locked_out_host,omitempty"`
	// LockedOutClients is the number of that host's clients with a blocked request that the previous rules would have
	// allowed.
	LockedOutClients int `json:"locked_out_clients,omitempty"`
}

// EventAck confirms that a member has durably stored a prefix of a node's events. The node deletes an event once a
// majority of voters has acknowledged it.
type EventAck struct {
	// Member is the acknowledging member.
	Member MemberID `json:"member"`
	// Voters is the number of voters in the cluster.
	Voters int `json:"voters"`
	// Boot is the ID of the worker process that recorded the events.
	Boot string `json:"boot"`
	// Through is the sequence number up to which all events are stored.
	Through uint64 `json:"through"`
}

// EnrollRequest exchanges a join token for a node identity.
type EnrollRequest struct {
	// Token is the single-use join token.
	Token string `json:"token"`
	// Node is the requested node ID. If it is empty, the control plane assigns an ID.
	Node NodeID `json:"node,omitempty"`
	// CSR is the PEM-encoded certificate signing request. Only its public key is used.
	CSR string `json:"csr"`
	// HPKE is the public key to which group keys are encrypted.
	HPKE []byte `json:"hpke"`
	// Addresses is the list of the node's public IP addresses.
	Addresses []netip.Addr `json:"addresses"`
	// Software is the version of the supervisor.
	Software string `json:"software,omitempty"`
	// Sent is the time on the node's clock. The request is rejected if the skew exceeds 60 seconds.
	Sent time.Time `json:"sent"`
}

// EnrollResponse contains a new node's identity and trust anchors.
type EnrollResponse struct {
	// Node is the assigned node ID.
	Node NodeID `json:"node"`
	// Group is the node's group.
	Group GroupName `json:"group"`
	// Region is the node's region.
	Region RegionName `json:"region"`
	// Cluster is the ID of the cluster.
	Cluster ClusterID `json:"cluster"`
	// Incarnation is the cluster's incarnation at enrollment.
	Incarnation uint64 `json:"incarnation"`
	// Certificate is the node's PEM-encoded certificate, valid for 24 hours.
	Certificate string `json:"certificate"`
	// MemberCA is the PEM-encoded CA certificate for verifying the members' NATS servers.
	MemberCA string `json:"member_ca"`
	// APICA is the PEM-encoded CA certificate for verifying the members' API.
	APICA string `json:"api_ca"`
	// ManifestKeys is the list of Ed25519 public keys that verify manifests.
	ManifestKeys [][]byte `json:"manifest_keys"`
	// RecoveryKey is the Ed25519 public key that the node pins to verify later incarnations.
	RecoveryKey []byte `json:"recovery_key"`
	// Members is the list of member addresses.
	Members []Endpoints `json:"members"`
}
