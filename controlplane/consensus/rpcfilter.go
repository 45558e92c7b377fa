package consensus

import (
	"io"
	"strconv"
	"sync"

	"github.com/hashicorp/raft"
)

// rpcFilter wraps a Raft transport and rewrites inbound RPCs where hashicorp/raft 1.7.3 and 1.8.0 deviate from the Raft
// paper. Each workaround is documented on its function.
type rpcFilter struct {
	transport
	requests   chan raft.RPC
	closed     chan struct{}
	closeOnce  sync.Once
	responders sync.WaitGroup
}

// transport is the interface that rpcFilter wraps. Raft uses pre-vote only if the transport supports it.
type transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

func newRPCFilter(t transport) *rpcFilter {
	return &rpcFilter{transport: t, requests: make(chan raft.RPC), closed: make(chan struct{})}
}

// Consumer implements raft.Transport.
func (f *rpcFilter) Consumer() <-chan raft.RPC { return f.requests }

// Close implements raft.WithClose.
func (f *rpcFilter) Close() error {
	f.closeOnce.Do(func() { close(f.closed) })
	return f.transport.Close()
}

// run filters inbound RPCs and forwards them to Raft in order until Close. Requests are copied before modification
// because the in-memory transport shares them with the sender.
func (f *rpcFilter) run(n *Node) {
	defer f.responders.Wait()
	for {
		var rpc raft.RPC
		select {
		case rpc = <-f.transport.Consumer():
		case <-f.closed:
			return
		}
		switch req := rpc.Command.(type) {
		case *raft.RequestVoteRequest:
			rpc.Command = rewriteVote(req)
		case *raft.RequestPreVoteRequest:
			rpc.Command = rewritePreVote(req, n.configuration())
		case *raft.AppendEntriesRequest:
			rpc.Command = n.rewriteAppendEntries(req)
		case *raft.InstallSnapshotRequest:
			if f.skipStaleSnapshot(n, req, rpc) {
				continue
			}
		}
		f.forward(rpc)
	}
}

func (f *rpcFilter) forward(rpc raft.RPC) {
	select {
	case f.requests <- rpc:
	case <-f.closed:
	}
}

// rewriteVote clears the candidate ID, as in older protocol versions, so that Raft skips its membership check.
//
// Raft rejects candidates that are not voters in the local configuration, but that configuration may be outdated.
// Suppose that a member is added or promoted while this member is down, and the leader then fails. The survivor with
// the newer log is rejected as unknown and the other has a stale log, so no leader is ever elected. The Raft thesis
// (section 4.1) requires granting such votes. A removed member cannot disrupt the cluster, because it must win a
// pre-vote and its log lacks the removal entry that a majority has.
func rewriteVote(req *raft.RequestVoteRequest) *raft.RequestVoteRequest {
	out := *req
	out.ID = nil
	return &out
}

// rewritePreVote is like rewriteVote, for pre-votes, which always require an ID. A candidate that is not a voter in c
// is given the ID of a voter. Raft uses that ID only for the membership check.
func rewritePreVote(req *raft.RequestPreVoteRequest, c raft.Configuration) *raft.RequestPreVoteRequest {
	out, other := *req, []byte(nil)
	for _, s := range c.Servers {
		switch {
		case s.Suffrage != raft.Voter:
		case s.ID == raft.ServerID(req.ID):
			return &out
		default:
			other = []byte(s.ID)
		}
	}
	if other != nil {
		out.ID = other
	}
	return &out
}

// skipStaleSnapshot acknowledges a snapshot that the local log already covers without installing it, and reports
// whether it handled the RPC. This retains the later entries, as section 7 of the Raft paper requires.
//
// Such a snapshot can arrive late on an abandoned connection, or after the leader backtracked because of a local disk
// failure. The library would install it, rewinding the state machine and discarding entries that were committed on the
// strength of this member's acknowledgment. A later vote could then lose them.
//
// A synthetic heartbeat is sent first, for two reasons. Its response shows that Raft has processed all earlier RPCs. It
// also turns a candidate into a follower. A candidate that receives a snapshot records the sender as leader and never
// clears it, so it would reject every vote after that leader fails.
func (f *rpcFilter) skipStaleSnapshot(n *Node, req *raft.InstallSnapshotRequest, rpc raft.RPC) bool {
	respCh := make(chan raft.RPCResponse, 1)
	f.forward(raft.RPC{
		Command:  &raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term, Leader: req.Leader},
		RespChan: respCh,
	})
	var heartbeat *raft.AppendEntriesResponse
	select {
	case got := <-respCh:
		heartbeat, _ = got.Response.(*raft.AppendEntriesResponse)
	case <-f.closed:
		return true
	}
	if heartbeat == nil || !heartbeat.Success || !n.hasEntry(req.LastLogIndex, req.LastLogTerm) {
		return false
	}
	f.responders.Go(func() {
		_, err := io.Copy(io.Discard, rpc.Reader) // drain the body, because the connection is reused
		rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: heartbeat.RPCHeader, Term: heartbeat.Term, Success: true}, err)
	})
	return true
}

// hasEntry reports whether the entry at index was applied or is in the log with the given term. Either implies that all
// earlier entries match.
func (n *Node) hasEntry(index, term uint64) bool {
	if n.raft.AppliedIndex() >= index {
		return true
	}
	var l raft.Log
	return n.logs.GetLog(index, &l) == nil && l.Term == term
}

// rewriteAppendEntries works around two problems with AppendEntries.
//
// If the previous entry was compacted into a snapshot, Raft cannot compare it and rejects the request. The leader then
// backtracks and resends its snapshot indefinitely. Entries in a snapshot are committed and match every leader's log,
// so they are trimmed from the request and the consistency check is skipped.
//
// Raft also commits its local log up to the leader's commit index, including entries that the leader may not have. The
// commit index is capped at the last entry of the request, as in figure 2 of the Raft paper.
func (n *Node) rewriteAppendEntries(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	out := *req
	out.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries)))
	if req.PrevLogEntry == 0 || req.PrevLogEntry == n.raft.LastIndex() ||
		n.logs.GetLog(req.PrevLogEntry, &raft.Log{}) == nil {
		return &out
	}
	snapshot := n.snapshotIndex()
	if req.PrevLogEntry > snapshot {
		return &out
	}
	for len(out.Entries) > 0 && out.Entries[0].Index <= snapshot {
		out.Entries = out.Entries[1:]
	}
	out.PrevLogEntry, out.PrevLogTerm = 0, 0
	if len(out.Entries) == 0 {
		out.LeaderCommitIndex = 0
	}
	return &out
}

// snapshotIndex returns the last index of Raft's current snapshot.
func (n *Node) snapshotIndex() uint64 {
	index, err := strconv.ParseUint(n.raft.Stats()["last_snapshot_index"], 10, 64)
	if err != nil {
		return 0
	}
	return index
}
