package fleet

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Node is a machine that runs the edge supervisor and worker.
type Node struct {
	// ID is the identifier of the node.
	ID NodeID `json:"id"`
	// Spec is the operator-defined configuration.
	Spec NodeSpec `json:"spec"`
	// Identity is the node's public keys and certificate status.
	Identity NodeIdentity `json:"identity"`
	// Observed is the last status that the node reported.
	Observed NodeObserved `json:"observed"`
	// Renewal is the state of the node's key rotation.
	Renewal NodeRenewal `json:"renewal,omitzero"`
	// Lock is set while the node is locked because its identity was used on two machines.
	Lock *NodeLock `json:"lock,omitempty"`
	Meta
}

// NodeSpec is the operator-defined configuration of a node.
type NodeSpec struct {
	// Group is the node group that the node belongs to.
	Group GroupName `json:"group"`
	// Region is the region of the node.
	Region RegionName `json:"region"`
	// Addresses is the list of 1 to 16 public IP addresses used in DNS answers.
	Addresses []netip.Addr `json:"addresses"`
	// Cordoned reports whether the node is removed from DNS and receives no new assignments.
	Cordoned bool `json:"cordoned,omitempty"`
	// Weight is the node's relative weight in DNS answers, from 1 to 100. The default is 10.
	Weight int `json:"weight,omitempty"`
	// Labels is the set of key-value pairs that rollout waves use to select nodes.
	Labels NodeLabels `json:"labels,omitempty"`
}

// NodeIdentity is the public key material and certificate status of a node.
type NodeIdentity struct {
	// SPKI is the hex-encoded SHA-256 of the node's public key. It authenticates a node whose certificate has expired.
	SPKI string `json:"spki"`
	// HPKE is the public key to which group keys are encrypted.
	HPKE []byte `json:"hpke"`
	// NotAfter is when the node's current certificate expires.
	NotAfter time.Time `json:"not_after"`
	// RevokedAt is when the node was revoked. A revoked node ID can never be used again.
	RevokedAt time.Time `json:"revoked_at,omitzero"`
}

// NodeState is the liveness of a node.
type NodeState string

// Node states.
const (
	// NodeEnrolled means that the node has an identity but has not reported yet.
	NodeEnrolled NodeState = "enrolled"
	// NodeUp means that heartbeats are arriving.
	NodeUp NodeState = "up"
	// NodeDown means that the heartbeat timeout has passed.
	NodeDown NodeState = "down"
)

// NodeObserved is the last status that a node reported. The leader stores only heartbeats that change it.
type NodeObserved struct {
	// State is enrolled, up or down.
	State NodeState `json:"state"`
	// Since is when the state last changed.
	Since time.Time `json:"since"`
	// Boot is the ID of the current worker process.
	Boot string `json:"boot,omitempty"`
	// Software is the version of the running worker.
	Software string `json:"software,omitempty"`
	// Format is the newest bundle format that the node supports.
	Format int `json:"format,omitempty"`
	// Serving reports whether the worker is serving requests.
	Serving bool `json:"serving"`
	// ClockSkew is how far the node's clock lags the leader's, as a duration string. It is empty if the skew is within
	// 60 seconds.
	ClockSkew string `json:"clock_skew,omitempty"`
	// Manifests is the last applied or rejected manifest of each kind.
	Manifests []ManifestReport `json:"manifests,omitempty"`
	// Rejected is the list of tenant bundles that the node rejected.
	Rejected []BundleRejection `json:"rejected,omitempty"`
	// Supervisor is the supervisor's report on binaries and the operating system, if the node has a supervisor.
	Supervisor *SupervisorReport `json:"supervisor,omitempty"`
}

// Manifest returns the report for manifests of kind k.
func (o NodeObserved) Manifest(k ManifestKind) (ManifestReport, bool) {
	for _, h := range o.Manifests {
		if h.Kind == k {
			return h, true
		}
	}
	return ManifestReport{}, false
}

// RejectionReason returns why the node rejected the tenant's bundle of kind k, or "" if it did not.
func (o NodeObserved) RejectionReason(t TenantID, k ManifestKind) string {
	for _, r := range o.Rejected {
		if r.Tenant == t && r.Kind == k {
			return "rejected the tenant's bundle and runs the previous version: " + r.Reason
		}
	}
	return ""
}

// ManifestReport is a node's acknowledgment (ACK) or rejection (NACK) of a manifest.
type ManifestReport struct {
	// Kind is the manifest kind: killswitch, managed, certs, lists, ruleset or config.
	Kind ManifestKind `json:"kind"`
	// Version is the version of the manifest.
	Version Version `json:"version"`
	// Root is the digest of the manifest's bundle tree.
	Root Digest `json:"root"`
	// Reason is the cause of the rejection. It is empty if the manifest was applied.
	Reason string `json:"reason,omitempty"`
	// AppliedAt is when the manifest was applied or rejected, by the node's clock.
	AppliedAt time.Time `json:"applied_at"`
}

// Applied reports whether the node has applied version v or newer.
func (r ManifestReport) Applied(v Version) bool { return r.Reason == "" && r.Version.Compare(v) >= 0 }

// Validate checks the invariants of n.
func (n Node) Validate() error {
	if err := ValidateID("node", n.ID); err != nil {
		return err
	}
	if err := ValidateID("group", n.Spec.Group); err != nil {
		return err
	}
	if len(n.Spec.Addresses) == 0 || len(n.Spec.Addresses) > 16 {
		return Invalid("addresses", "node %s has %d addresses: specify 1 to 16", n.ID, len(n.Spec.Addresses))
	}
	if n.Spec.Weight < 0 || n.Spec.Weight > MaxNodeWeight {
		return Invalid("weight", "weight %d is out of range: use 1 to %d, or 0 for the default of %d", n.Spec.Weight,
			MaxNodeWeight, DefaultNodeWeight)
	}
	if err := n.Spec.Labels.Validate(); err != nil {
		return err
	}
	return ValidateID("region", n.Spec.Region)
}

// JoinToken is a single-use token that admits a node or member. Only the hash of its secret is stored.
type JoinToken struct {
	// ID is the public identifier of the token.
	ID TokenID `json:"id"`
	// Kind is node or member.
	Kind JoinKind `json:"kind"`
	// Group is the group that the new node joins.
	Group GroupName `json:"group,omitempty"`
	// Region is the region of the new node.
	Region RegionName `json:"region,omitempty"`
	// ExpiresAt is when the token expires: 15 minutes after creation unless a shorter lifetime was requested.
	ExpiresAt time.Time `json:"expires_at"`
	// UsedBy is the node or member that consumed the token.
	UsedBy string `json:"used_by,omitempty"`
	Meta
}

// JoinKind is the kind of peer that a join token admits.
type JoinKind string

// Join token kinds.
const (
	JoinNode   JoinKind = "node"
	JoinMember JoinKind = "member"
)

// NodeLabels is a set of key-value pairs for selecting nodes, such as tier=internal. Keys and values use identifier
// syntax.
type NodeLabels map[string]string

// MaxNodeLabels is the maximum number of labels in a set.
const MaxNodeLabels = 16

// Validate checks the invariants of l.
func (l NodeLabels) Validate() error {
	if len(l) > MaxNodeLabels {
		return Invalid("labels", "%d labels; the limit is %d", len(l), MaxNodeLabels)
	}
	for _, name := range slices.Sorted(maps.Keys(l)) {
		if !validID(name) || !validID(l[name]) {
			return Invalid("labels",
				"invalid label %.64q=%.64q: use lowercase letters, digits and hyphens, such as tier=internal", name, l[name])
		}
	}
	return nil
}

// Has reports whether l contains all labels in want.
func (l NodeLabels) Has(want NodeLabels) bool {
	for name, value := range want {
		if l[name] != value {
			return false
		}
	}
	return true
}

// String returns the labels as comma-separated key=value pairs, sorted by key.
func (l NodeLabels) String() string {
	names := slices.Sorted(maps.Keys(l))
	for i, name := range names {
		names[i] += "=" + l[name]
	}
	return strings.Join(names, ", ")
}

// MaxNodeAbsence is how long after the expiry of its certificate a node can still use its key to renew. After that, the
// risk that someone else has obtained the node's disk is too high.
const MaxNodeAbsence = 90 * 24 * time.Hour

// NodeRenewal is the state of a node's key rotation. Each renewal is signed with the previous key and introduces a new
// key. If two machines share an identity, the first to renew invalidates the other's key, which reveals the clone.
type NodeRenewal struct {
	// Generation is the number of keys that the node has had since enrollment.
	Generation uint64 `json:"generation,omitempty"`
}

// NodeLock records why a node is locked. Its identity is rejected until an operator unlocks or revokes it.
type NodeLock struct {
	// At is when the node was locked.
	At time.Time `json:"at"`
	// Reason is the evidence that led to the lock.
	Reason string `json:"reason"`
}

// CheckAccess returns ErrDenied if the node is revoked or locked.
func (n Node) CheckAccess() error {
	switch {
	case !n.Identity.RevokedAt.IsZero():
		return NewError(ErrDenied, "node",
			"node %s was revoked at %s and its ID cannot be reused: enroll the machine as a new node with a "+
				"token from `fleetctl node join-token`", n.ID, n.Identity.RevokedAt.UTC().Format(time.RFC3339))
	case n.Lock != nil:
		return NewError(ErrDenied, "node",
			"node %s is locked since %s: %s; it keeps serving its last configuration. Stop the other machine and "+
				"run `fleetctl node unlock %[1]s`, or run `fleetctl node revoke %[1]s` and enroll again",
			n.ID, n.Lock.At.UTC().Format(time.RFC3339), n.Lock.Reason)
	}
	return nil
}

// RenewRequest requests a node certificate for a new key. It is signed with the key of the previous certificate, so it
// also works after that certificate has expired.
type RenewRequest struct {
	// Node is the ID of the requesting node.
	Node NodeID `json:"node" maxLength:"63"`
	// CSR is the PEM-encoded certificate signing request. Only its public key is used.
	CSR string `json:"csr" maxLength:"16384"`
	// Certificate is the node's previous certificate, PEM-encoded.
	Certificate string `json:"certificate" maxLength:"16384"`
	// Sent is the time on the node's clock. The request is rejected if the skew exceeds 60 seconds.
	Sent time.Time `json:"sent"`
	// Signature is the previous key's signature over the renewal statement.
	Signature []byte `json:"signature" maxLength:"1024"`
}

// Statement returns the message to sign. It binds the cluster, node, time and CSR.
func (r RenewRequest) Statement(c ClusterID) []byte {
	return fmt.Appendf(nil, "edgefleet node renewal\n%s\n%s\n%s\n%x\n", c, r.Node,
		r.Sent.UTC().Format(time.RFC3339Nano), sha256.Sum256([]byte(r.CSR)))
}
