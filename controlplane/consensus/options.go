package consensus

import (
	"crypto/tls"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Default options, tuned for members in a single region.
const (
	DefaultElectionTimeout   = 250 * time.Millisecond
	DefaultHeartbeatTimeout  = 250 * time.Millisecond
	DefaultSnapshotThreshold = 8192
	DefaultSnapshotInterval  = time.Minute
	DefaultTrailingLogs      = 10240
	DefaultSnapshotBytes     = 64 << 20
)

// MaxCommandBytes is the maximum size of a command. Every member buffers, sends and syncs an entry as a unit, so large
// content belongs in a blob that the command references by digest.
const MaxCommandBytes = 4 << 20

const (
	// commitTimeout is the delay before followers learn a new commit index when no further entries are sent.
	commitTimeout = 25 * time.Millisecond
	// ioTimeout limits one RPC between members. Raft scales it by size for snapshots.
	ioTimeout = 3 * time.Second
	// maxPool is the maximum number of idle connections per peer.
	maxPool = 3
	// retainSnapshots is the number of snapshots retained on disk.
	retainSnapshots = 2
	// segmentBytes is the preallocated size of a write-ahead log segment.
	segmentBytes = 16 << 20
	// entryCache is the number of recent entries cached for slightly lagging followers.
	entryCache = 512
)

// Options configures a Node. Dir, Member, Bind, ServerTLS, ClientTLS, FSM and Telemetry are required.
type Options struct {
	// Dir is <data dir>/raft. It is created with mode 0700 if missing.
	Dir string
	// Member is the ID of this member. It must never change for a given Dir.
	Member fleet.MemberID
	// Bind is the host:port to listen on. Advertise is the address that peers dial, and defaults to the bound address.
	Bind, Advertise string
	// ServerTLS and ClientTLS must verify that the peer is a cluster member. Open only checks that both are set and
	// that ServerTLS requires a client certificate.
	ServerTLS, ClientTLS *tls.Config
	// FSM is the state machine. It may implement raft.BatchingFSM. raft.ConfigurationStore is ignored.
	FSM raft.FSM
	// Telemetry receives logs, metrics and the "raft_log" health check.
	Telemetry *observability.Telemetry
	// ElectionTimeout and HeartbeatTimeout are Raft's timers. After HeartbeatTimeout without contact, a follower starts
	// an election and a leader without a quorum steps down.
	ElectionTimeout, HeartbeatTimeout time.Duration
	// SnapshotThreshold is the number of new entries that triggers a snapshot, checked every SnapshotInterval.
	// TrailingLogs is the number of entries retained after compaction for lagging followers.
	SnapshotThreshold uint64
	SnapshotInterval  time.Duration
	TrailingLogs      uint64
	// SnapshotBytes is the log growth in bytes that triggers an immediate snapshot, regardless of the entry count.
	SnapshotBytes int64
	// VerifyEvery is the number of entries per range whose checksum is compared with the leader's.
	VerifyEvery uint64

	// wrapLog lets tests inject faults between Raft and the write-ahead log.
	wrapLog func(raft.LogStore) raft.LogStore
	// segmentBytes lets tests use small segments.
	segmentBytes int
}

// withDefaults returns o with defaults for zero fields.
func (o Options) withDefaults() Options {
	setDefault(&o.ElectionTimeout, DefaultElectionTimeout)
	setDefault(&o.HeartbeatTimeout, DefaultHeartbeatTimeout)
	setDefault(&o.SnapshotThreshold, DefaultSnapshotThreshold)
	setDefault(&o.SnapshotInterval, DefaultSnapshotInterval)
	setDefault(&o.TrailingLogs, DefaultTrailingLogs)
	setDefault(&o.SnapshotBytes, DefaultSnapshotBytes)
	setDefault(&o.VerifyEvery, DefaultVerifyEvery)
	setDefault(&o.segmentBytes, segmentBytes)
	return o
}

func setDefault[T comparable](field *T, value T) {
	if *field == *new(T) {
		*field = value
	}
}

// validate checks the options that every backend needs. validateDisk checks the storage and network options.
func (o Options) validate() error {
	if err := fleet.ValidateID("member", o.Member); err != nil {
		return err
	}
	switch {
	case o.FSM == nil:
		return fleet.Invalid("fsm", "a state machine is required")
	case o.Telemetry == nil:
		return fleet.Invalid("telemetry", "telemetry is required")
	case o.SnapshotBytes < 0:
		return fleet.Invalid("snapshot_bytes", "size must not be negative, got %d", o.SnapshotBytes)
	case o.ElectionTimeout < o.HeartbeatTimeout:
		return fleet.Invalid("election_timeout",
			"election timeout %v is shorter than heartbeat timeout %v: increase the election timeout",
			o.ElectionTimeout, o.HeartbeatTimeout)
	}
	return nil
}

func (o Options) validateDisk() error {
	if o.Dir == "" {
		return fleet.Invalid("dir", "a log directory is required")
	}
	if o.ServerTLS == nil || o.ServerTLS.ClientAuth < tls.RequireAnyClientCert {
		return fleet.Invalid("server_tls", "the server TLS configuration must require a client certificate")
	}
	if o.ClientTLS == nil {
		return fleet.Invalid("client_tls", "a client TLS configuration is required")
	}
	if _, _, err := net.SplitHostPort(o.Bind); err != nil {
		return fleet.Invalid("bind", "%q is not a valid host:port: %v", o.Bind, err)
	}
	if o.Advertise != "" {
		if host, port, err := net.SplitHostPort(o.Advertise); err != nil || host == "" || port == "" || port == "0" {
			return fleet.Invalid("advertise", "%q is not a host:port that other members can reach", o.Advertise)
		}
	}
	return nil
}

// config returns the hashicorp/raft configuration for o. Pre-vote is on: it is the library's default, and the transport
// supports it (see rewritePreVote).
func (o Options) config(notify chan<- bool) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(o.Member)
	c.ElectionTimeout = o.ElectionTimeout
	c.HeartbeatTimeout = o.HeartbeatTimeout
	c.LeaderLeaseTimeout = o.HeartbeatTimeout
	c.CommitTimeout = commitTimeout
	c.SnapshotThreshold = o.SnapshotThreshold
	c.SnapshotInterval = o.SnapshotInterval
	c.TrailingLogs = o.TrailingLogs
	c.NotifyCh = notify
	c.NoSnapshotRestoreOnStart = true // trackedFSM.resume restores the snapshot
	c.NoLegacyTelemetry = true
	// A removed leader remains a nonvoting follower until its process is stopped, so that it does not appear to have
	// crashed.
	c.ShutdownOnRemove = false
	c.Logger = newLogger(o.Telemetry.Logger)
	return c
}
