package fleet

import (
	"slices"
	"time"
)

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

// SignedIncarnation is a statement, signed with the recovery key, that starts a new incarnation of a cluster. Nodes
// require the statement before they accept manifests of a higher incarnation, so the manifest key alone cannot start an
// incarnation. Package manifest signs and verifies the statement.
type SignedIncarnation struct {
	// Statement is the exact JSON that was signed.
	Statement []byte `json:"statement"`
	// Signature is the recovery key's Ed25519 signature.
	Signature []byte `json:"signature"`
}

// IncarnationCause is the reason for a new incarnation.
type IncarnationCause string

// Incarnation causes.
const (
	// IncarnationByRestore means that the state was restored from a snapshot.
	IncarnationByRestore IncarnationCause = "restore"
	// IncarnationByRecovery means that a single member was recovered after quorum loss.
	IncarnationByRecovery IncarnationCause = "recover"
	// IncarnationByOperator means that an operator requested it, for example after the manifest key was compromised.
	IncarnationByOperator IncarnationCause = "operator"
)

// IncarnationRecord describes an incarnation after the first.
type IncarnationRecord struct {
	// Number is the incarnation number.
	Number uint64 `json:"number"`
	// Cause is restore, recover or operator.
	Cause IncarnationCause `json:"cause"`
	// From is the previous incarnation known to the cluster.
	From uint64 `json:"from"`
	// Snapshot is the restored snapshot, if any.
	Snapshot *SnapshotOrigin `json:"snapshot,omitempty"`
	// Statement is the signed statement that nodes need to accept the incarnation. Until they receive it, nodes keep
	// their last-known-good state.
	Statement *SignedIncarnation `json:"statement,omitempty"`
	Meta
}

// SnapshotOrigin identifies the snapshot from which the state was restored.
type SnapshotOrigin struct {
	// Incarnation is the incarnation in which the snapshot was taken.
	Incarnation uint64 `json:"incarnation"`
	// Index is the last Raft log index that the snapshot includes.
	Index uint64 `json:"index"`
	// Time is when the snapshot was taken.
	Time time.Time `json:"time"`
	// StateHash is the hash of the state in the snapshot.
	StateHash string `json:"state_hash"`
}

// Backup is a scheduled backup file written by the leader.
type Backup struct {
	// Name is the file name at the destination.
	Name string `json:"name"`
	// Time is when the backup was taken.
	Time time.Time `json:"time"`
	// Index is the last Raft log index that the backup includes.
	Index uint64 `json:"index"`
}

// BackupStatus is the status of scheduled backups as reported by the leader.
type BackupStatus struct {
	// Member is the leader that takes the backups.
	Member MemberID `json:"member"`
	// Destination is the backup location without credentials. It is empty if no backups are scheduled.
	Destination string `json:"destination,omitempty"`
	// IntervalSeconds is the time between backups in seconds.
	IntervalSeconds int64 `json:"interval_seconds,omitempty"`
	// Retain is the number of backups to retain.
	Retain int `json:"retain,omitempty"`
	// Last is the most recent backup, if there is one.
	Last *Backup `json:"last,omitempty"`
	// AgeSeconds is the age of the most recent backup in seconds.
	AgeSeconds int64 `json:"age_seconds,omitempty"`
	// Error is the reason why the latest attempt failed, with the next step. It is empty after a success.
	Error string `json:"error,omitempty"`
	// Retained is the list of backups at the destination as of the latest attempt, oldest first.
	Retained []Backup `json:"retained"`
}

// StaleReason returns why backups need an operator's attention, or "" if they do not.
func (s BackupStatus) StaleReason() string {
	age := time.Duration(s.AgeSeconds) * time.Second
	switch interval := time.Duration(s.IntervalSeconds) * time.Second; {
	case s.Destination == "" && s.Error == "":
		return ""
	case s.Last == nil && s.Error != "":
		return "no backup exists: " + s.Error
	case s.Last != nil && age > 2*interval && s.Error != "":
		return "the last backup is " + age.String() + " old, but the interval is " + interval.String() + ": " + s.Error
	case s.Last != nil && age > 2*interval:
		return "the last backup is " + age.String() + " old, but the interval is " + interval.String()
	}
	return ""
}

// DrillKind is the failure scenario that a drill rehearses.
type DrillKind string

// Drill kinds.
const (
	// DrillLeaderLoss kills the leader's process.
	DrillLeaderLoss DrillKind = "leader-loss"
	// DrillRegionLoss kills the processes of all members in a region at once.
	DrillRegionLoss DrillKind = "region-loss"
	// DrillRestore restores the newest backup into a scratch state and discards it.
	DrillRestore DrillKind = "restore"
)

// DrillKinds lists every kind.
var DrillKinds = []DrillKind{DrillLeaderLoss, DrillRegionLoss, DrillRestore}

// DrillState is the state of a drill.
type DrillState string

// Drill states.
const (
	// DrillRunning means that the drill has started. An interrupted drill stays in this state.
	DrillRunning DrillState = "running"
	// DrillPassed means that no acknowledged write was lost.
	DrillPassed DrillState = "passed"
	// DrillFailed means that an acknowledged write was lost or the fleet did not recover in time.
	DrillFailed DrillState = "failed"
)

// Drill is a disaster recovery exercise and its measurements.
type Drill struct {
	// ID is the identifier of the drill.
	ID string `json:"id"`
	// Kind is leader-loss, region-loss or restore.
	Kind DrillKind `json:"kind"`
	// State is running, passed or failed.
	State DrillState `json:"state"`
	// Target is the comma-separated list of stopped members, or the name of the restored backup.
	Target string `json:"target,omitempty"`
	// RTO is the recovery time in milliseconds: how long writes were unavailable, or how long the restore took.
	RTO int64 `json:"rto_ms"`
	// RPO is the measured recovery point in milliseconds. It is 0 if no acknowledged write was lost.
	RPO int64 `json:"rpo_ms"`
	// Acknowledged is the number of writes that were acknowledged during the drill.
	Acknowledged int `json:"acknowledged"`
	// Lost is the number of acknowledged writes that were missing afterward.
	Lost int `json:"lost"`
	// Detail is a human-readable description of the result.
	Detail string `json:"detail,omitempty"`
	// Marker is the sequence number of the drill's last test write.
	Marker uint64 `json:"marker,omitempty"`
	// EndedAt is when the drill ended.
	EndedAt time.Time `json:"ended_at,omitzero"`
	Meta
}

// maxDrillText is the maximum length of Target and Detail in bytes.
const maxDrillText = 1 << 10

// Validate checks the invariants of d.
func (d Drill) Validate() error {
	if err := ValidateID("drill", d.ID); err != nil {
		return err
	}
	if !slices.Contains(DrillKinds, d.Kind) {
		return Invalid("kind", "invalid drill kind %q: use leader-loss, region-loss or restore", string(d.Kind))
	}
	if !slices.Contains([]DrillState{DrillRunning, DrillPassed, DrillFailed}, d.State) {
		return Invalid("state", "invalid drill state %q: use running, passed or failed", string(d.State))
	}
	if len(d.Target) > maxDrillText || len(d.Detail) > maxDrillText {
		return NewError(ErrTooLarge, "detail", "the target and detail of a drill are limited to %d bytes each", maxDrillText)
	}
	if d.RTO < 0 || d.RPO < 0 || d.Acknowledged < 0 || d.Lost < 0 {
		return Invalid("rto_ms", "drill measurements must not be negative")
	}
	return nil
}
