package apiv1

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// JoinTokenCreate is the request to create a join token.
	JoinTokenCreate struct {
		Kind   fleet.JoinKind   `json:"kind" doc:"Type of process that the token admits: node or member."`
		Group  fleet.GroupName  `json:"group,omitempty" doc:"Node group to join. Defaults to the group named default."`
		Region fleet.RegionName `json:"region,omitempty" doc:"For a node, its region (the region named default if omitted). For a member, the region that its configuration must specify."`
		TTL    string           `json:"ttl,omitempty" doc:"Token lifetime, at most 15m." example:"10m"`
	}

	// JoinTokenCreated is a new join token with its secret, which is returned only once.
	JoinTokenCreated struct {
		fleet.JoinToken
		Secret string `json:"token,omitempty" doc:"The join token. It is returned only once."`
		Note   string `json:"note,omitempty" doc:"Explains why the secret is omitted from an idempotent replay."`
	}

	// ClusterStatus is a member's view of the cluster.
	ClusterStatus struct {
		fleet.Cluster
		// Member is the ID of the responding member.
		Member fleet.MemberID `json:"member"`
		// Leader is the ID of the leader. It is omitted if there is none.
		Leader fleet.MemberID `json:"leader,omitempty"`
		// Term is the current Raft term.
		Term uint64 `json:"term"`
		// Index is the member's Raft log index.
		Index uint64 `json:"index"`
		// Applied is the last log index applied to the member's state.
		Applied uint64 `json:"applied"`
		// StateHash is the digest of the member's state at the applied index. It is set only with hash=true.
		StateHash string `json:"state_hash,omitempty"`
		// Members is the list of cluster members.
		Members []MemberStatus `json:"members"`
		// Format is the newest log format that all members support.
		Format int `json:"format"`
		// OlderMembers is the list of members that do not support the responding member's newer log format.
		OlderMembers []fleet.MemberID `json:"older_members,omitempty"`
	}

	// MemberStatus is a member and its Raft role.
	MemberStatus struct {
		fleet.Member
		Suffrage string `json:"suffrage" doc:"Raft role: voter, nonvoter, or joining if the member has not started yet."`
		// Leader reports whether the member is the leader.
		Leader bool `json:"leader"`
		// Health is the member's health. It is set only if requested.
		Health *MemberHealth `json:"health,omitempty"`
	}

	// MemberHealth is a member's health as observed by the responding member.
	MemberHealth struct {
		// Healthy reports whether the member is reachable and up to date.
		Healthy bool   `json:"healthy"`
		Detail  string `json:"detail,omitempty" doc:"Reason why the member is unhealthy."`
		// LagEntries is the number of log entries by which the member trails the leader.
		LagEntries uint64 `json:"lag_entries"`
		// Stats is the member's own Raft statistics.
		Stats *RaftStats `json:"stats,omitempty"`
	}

	// RaftStats is a member's self-reported Raft status.
	RaftStats struct {
		// Member is the member ID.
		Member fleet.MemberID `json:"member"`
		State  string         `json:"state" doc:"Raft state: leader, follower, candidate or shutdown."`
		// Term is the current Raft term.
		Term     uint64 `json:"term"`
		LastTerm uint64 `json:"last_term" doc:"Term of the last log entry."`
		// LastIndex is the index of the last log entry.
		LastIndex uint64 `json:"last_index"`
		// Commit is the commit index.
		Commit uint64 `json:"commit"`
		// Applied is the last applied index.
		Applied uint64 `json:"applied"`
		// LastContactMS is the time since the last contact with the leader, in milliseconds. It is omitted on the
		// leader and before the first contact.
		LastContactMS *int64 `json:"last_contact_ms,omitempty"`
		// KEKs is the list of loaded key-encryption key names, newest last.
		KEKs []string `json:"keks,omitempty"`
		// Sandbox is the result of checking whether the member can confine the edgenode binaries that it runs.
		Sandbox fleet.Check `json:"sandbox,omitzero"`
	}

	// LeaderTransfer is the request to transfer leadership to another voter.
	LeaderTransfer struct {
		To     fleet.MemberID `json:"to,omitempty" doc:"Voter to transfer leadership to. Defaults to the most up-to-date voter."`
		Reason string         `json:"reason,omitempty" maxLength:"512" doc:"Reason to record in the audit log."`
	}

	// LeaderTransferred is the result of a leadership transfer.
	LeaderTransferred struct {
		// From is the previous leader.
		From fleet.MemberID `json:"from"`
		// Leader is the new leader.
		Leader fleet.MemberID `json:"leader"`
	}

	// MemberJoin is the request to exchange a member join token for an identity.
	MemberJoin struct {
		// Token is the member join token.
		Token string `json:"token"`
		// Member is the joining member with its advertised addresses.
		Member fleet.Member `json:"member"`
		// CSR is the PEM certificate signing request for the member identity.
		CSR string `json:"csr"`
		// APICSR is the PEM certificate signing request for the API listener.
		APICSR string `json:"api_csr"`
		// Sent is the joining member's current time, used to detect clock skew.
		Sent time.Time `json:"sent"`
	}

	// MemberJoined is a new member's identity and cluster.
	MemberJoined struct {
		// Cluster is the cluster that was joined.
		Cluster fleet.Cluster `json:"cluster"`
		// Certificate is the PEM member certificate.
		Certificate string `json:"certificate"`
		// APICertificate is the PEM certificate chain for the API listener.
		APICertificate string `json:"api_certificate"`
		// Members is the list of current members.
		Members []fleet.Member `json:"members"`
	}
)

type (
	// KEKStatus is the progress of a key-encryption key rotation.
	KEKStatus struct {
		ActiveKey string   `json:"active_key" doc:"Name of the key that encrypts new secrets."`
		Waiting   int      `json:"waiting" doc:"Number of secrets that still need to be re-encrypted with the active key."`
		Needed    []string `json:"needed" doc:"Names of the keys that encrypt those secrets. Keep them until re-encryption completes."`
		// Members is the key status of each member.
		Members []KEKMember `json:"members"`
	}
	// KEKMember lists the key-encryption keys that a member has loaded.
	KEKMember struct {
		// Member is the member ID.
		Member      fleet.MemberID `json:"member"`
		Keys        []string       `json:"keys,omitempty" doc:"Names of the loaded keys, newest last."`
		Unreachable bool           `json:"unreachable,omitempty" doc:"Whether the member did not respond."`
		Detail      string         `json:"detail,omitempty" doc:"Problem with the member, such as being unreachable or missing a key."`
	}
)

type (
	// GroupKeys is the key rotation status of a node group. It contains no key material.
	GroupKeys struct {
		fleet.GroupEpoch
		Next    time.Time   `json:"next" doc:"Start of the next epoch, unless a node is revoked earlier."`
		Waiting int         `json:"waiting" doc:"Number of certificates still to be renewed with a new private key after a rekey."`
		Origins []OriginKey `json:"origins" doc:"Origins whose client certificate predates the rekey. Only the tenant can replace it."`
	}
	// OriginKey identifies a client certificate that nodes present to an origin.
	OriginKey struct {
		// Tenant is the tenant ID.
		Tenant fleet.TenantID `json:"tenant"`
		// Host is the hostname.
		Host fleet.HostName `json:"host"`
		// Origin is the origin URL.
		Origin string `json:"origin"`
	}
	// GroupRekey is the request to start a new key epoch for a node group.
	GroupRekey struct {
		EpochOnly bool `json:"epoch_only,omitempty" doc:"Start a new epoch without replacing the private keys of certificates."`
	}
)

type (
	// StoredAuditSegments lists the audit segments on a member's disk whose entries are still in the replicated state.
	StoredAuditSegments struct {
		// Digests is the list of segment digests.
		Digests []fleet.Digest `json:"digests"`
	}
	// AuditKey is the public key that verifies audit exports. Auditors should obtain it once, out of band.
	AuditKey struct {
		// Cluster is the cluster ID.
		Cluster fleet.ClusterID `json:"cluster"`
		// PEM is the Ed25519 public key in PEM format.
		PEM string `json:"pem"`
		// Fingerprint is the hex SHA-256 of the key, for out-of-band comparison.
		Fingerprint string `json:"fingerprint"`
	}
)

type (
	// IncarnationStart is the request to start a new cluster incarnation.
	IncarnationStart struct {
		Statement fleet.SignedIncarnation `json:"statement" doc:"Incarnation statement signed by the recovery key."`
	}
	// DrillCreate is the request to start a disaster recovery drill.
	DrillCreate struct {
		Kind         fleet.DrillKind `json:"kind" doc:"Drill type: leader-loss, region-loss or restore."`
		Target       string          `json:"target,omitempty" maxLength:"1024" doc:"Comma-separated IDs of the members to stop."`
		LoseMajority bool            `json:"lose_majority,omitempty" doc:"Allow a drill that loses quorum. Such a drill is rejected otherwise."`
	}
	// MemberCrash is the request to kill a member during a drill.
	MemberCrash struct {
		Drill string `json:"drill" maxLength:"63" doc:"ID of a running drill that targets the member."`
		Check bool   `json:"check,omitempty" doc:"Validate the request without killing the member."`
	}
	// DrillUpdate is the request to write a drill's marker or result. It is conditional on the revision of the previous
	// write, so it fails if the cluster lost that write.
	DrillUpdate struct {
		// Drill is the updated drill.
		Drill fleet.Drill `json:"drill"`
	}
)
