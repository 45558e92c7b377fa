package fleet

import "time"

// Member is a control plane member.
type Member struct {
	// ID is the identifier of the member.
	ID MemberID `json:"id"`
	// Raft is the host:port at which other members reach the Raft transport.
	Raft string `json:"raft"`
	// API is the host:port at which members and nodes reach the API.
	API string `json:"api"`
	// NATS is the host:port at which members and nodes reach the NATS server.
	NATS string `json:"nats"`
	// NATSRoute is the host:port at which other members reach the NATS cluster route.
	NATSRoute string `json:"nats_route"`
	// DNS is the host:port of the authoritative DNS server.
	DNS string `json:"dns"`
	// Software is the version that the member last announced.
	Software string `json:"software,omitempty"`
	// Nonvoter reports whether the member only replicates the state and serves reads.
	Nonvoter bool `json:"nonvoter,omitempty"`
	// Format is the newest log and snapshot format that the member supports. The default is 1.
	Format int `json:"format,omitempty"`
	// Join is the ID of the token that the member joined with. Its certificates include this ID to distinguish it from
	// earlier members with the same name. It is empty for the first member.
	Join TokenID `json:"join,omitempty"`
	// Region is the configured region of the member, used for drills and display.
	Region RegionName `json:"region,omitempty"`
	Meta
}

// Cluster is the identity and public key material of a control plane.
type Cluster struct {
	// ID is the permanent identifier of the cluster.
	ID ClusterID `json:"id"`
	// Incarnation is a counter that starts at 1 and increases with each restore or recovery.
	Incarnation uint64 `json:"incarnation"`
	// Zone is the edge zone: the DNS zone that contains the labels of hosts.
	Zone HostName `json:"zone"`
	// MemberCA is the PEM-encoded certificate of the CA for member identities.
	MemberCA string `json:"member_ca"`
	// NodeCA is the PEM-encoded certificate of the CA for node identities.
	NodeCA string `json:"node_ca"`
	// APICA is the PEM-encoded certificate of the CA for API server certificates.
	APICA string `json:"api_ca"`
	// ManifestKeys is the list of Ed25519 public keys that verify manifests, newest first.
	ManifestKeys [][]byte `json:"manifest_keys"`
	// RecoveryKey is the Ed25519 public key that verifies a new incarnation. The private key is stored offline.
	RecoveryKey []byte `json:"recovery_key"`
	// AuditKey is the Ed25519 public key that verifies audit checkpoints.
	AuditKey []byte `json:"audit_key"`
	Meta
}

// SecretName identifies a cluster secret.
type SecretName string

// Cluster secrets.
const (
	SecretMemberCA    SecretName = "member-ca"
	SecretNodeCA      SecretName = "node-ca"
	SecretAPICA       SecretName = "api-ca"
	SecretManifestKey SecretName = "manifest-key"
	SecretAuditKey    SecretName = "audit-key"
	// SecretGroupMaster is the master key from which group keys are derived.
	SecretGroupMaster SecretName = "group-master"
)

// Check is the result of one cluster readiness check.
type Check struct {
	// Name is the name of the check.
	Name string `json:"name"`
	// State is ok, warn or fail.
	State CheckState `json:"state"`
	// Detail is the observation, with the next step if the state is not ok.
	Detail string `json:"detail"`
}

// CheckState is the outcome of a check.
type CheckState string

// Check outcomes.
const (
	CheckOK   CheckState = "ok"
	CheckWarn CheckState = "warn"
	CheckFail CheckState = "fail"
)

// MaxClockSkew is the maximum tolerated clock difference between members and nodes. Certificates, tokens and events
// depend on it.
const MaxClockSkew = 60 * time.Second

// RemovedMember is the tombstone of a removed member, used to reject its certificates.
type RemovedMember struct {
	// Key is the member ID and join token ID, separated by a slash.
	Key string `json:"key"`
	// ID is the identifier of the removed member.
	ID MemberID `json:"id"`
	// Join is the ID of the token that the member joined with.
	Join TokenID `json:"join,omitempty"`
	// RemovedAt is the time of the removal.
	RemovedAt time.Time `json:"removed_at"`
}

// RemovedKey returns the key of a RemovedMember. The join token distinguishes members that reuse an ID.
func RemovedKey(id MemberID, join TokenID) string { return string(id) + "/" + string(join) }
