// Package consensus runs one member of the Raft cluster: hashicorp/raft over a checksummed write-ahead log and a mutual
// TLS transport. It manages <data dir>/raft (lock, log and snapshots) and the Raft port. The caller supplies the state
// machine, and commands are opaque. See DESIGN.md for an overview.
//
// Inbound RPCs pass through rpcFilter, which corrects the library's deviations from the Raft paper.
//
// Failure behavior:
//
//   - Without a quorum, Apply, Barrier and ReadIndex return fleet.ErrUnavailable. They never retry, because only the
//     caller knows whether a command is idempotent. Stale reads of the local state machine still work, even after a
//     restart, because Open replays the applied entries.
//   - If an append fails, a leader steps down, a follower rejects entries, and the "raft_log" health check fails. The
//     log rejects further appends until it is reopened, so the operator must free disk space and restart the member.
//   - Open rejects a corrupt log or snapshot with recovery instructions. A member never serves from a partially
//     readable log.
//   - raft.FSM.Apply must panic on a committed entry that it cannot decode. The panic deliberately terminates the
//     process, after the index and term are logged, so that the member never skips an entry that others applied. A
//     failure of raft.FSM.Restore at startup is returned by Open.
package consensus
