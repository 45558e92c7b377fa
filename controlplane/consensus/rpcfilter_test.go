package consensus_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/observability"
)

func TestRPCFilter_IgnoresLateSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBubble(t)
		defer b.close(t)
		for i := range 20 {
			if _, _, err := b.nodes[0].Apply(t.Context(), fmt.Appendf(nil, "c%d", i)); err != nil {
				t.Fatal(err)
			}
		}
		settle()
		want, before := b.fsms[1].all(), b.nodes[1].Stats()

		// Deliver an old snapshot as if on a connection that the leader abandoned.
		_, old := raft.NewInmemTransport("")
		defer func() { _ = old.Close() }()
		old.Connect(b.transports[1].LocalAddr(), b.transports[1])
		leader := b.transports[0].LocalAddr()
		data := []byte(`["c0","c1"]`)
		var servers []raft.Server
		for i, tr := range b.transports {
			servers = append(servers, raft.Server{ID: raft.ServerID(fmt.Sprintf("m%d", i+1)), Address: tr.LocalAddr()})
		}
		req := &raft.InstallSnapshotRequest{
			RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("m1"), Addr: []byte(leader)},
			SnapshotVersion: raft.SnapshotVersionMax, Term: before.Term, Leader: []byte(leader),
			LastLogIndex: before.LastIndex - 10, LastLogTerm: before.Term,
			Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: servers}), ConfigurationIndex: 1,
			Size: int64(len(data)),
		}
		// The leader would never read this response.
		_ = old.InstallSnapshot("m2", b.transports[1].LocalAddr(), req, &raft.InstallSnapshotResponse{},
			bytes.NewReader(data))
		settle()

		if after := b.nodes[1].Stats(); after.LastIndex < before.LastIndex {
			t.Errorf("last index = %d, want at least the acknowledged %d", after.LastIndex, before.LastIndex)
		}
		if diff := cmp.Diff(want, b.fsms[1].all()); diff != "" {
			t.Errorf("state machine was rewound (-before +after):\n%s", diff)
		}
	})
}

// leaderTerm is the term of the simulated leader.
const leaderTerm = 5

// isolatedMember is a member that only receives RPCs from the test, which acts as leader m1.
type isolatedMember struct {
	node *consensus.Node
	fsm  *listFSM
	addr raft.ServerAddress
	// m1 is the transport of the simulated leader.
	m1 *raft.InmemTransport
}

func newIsolatedMember(t *testing.T) *isolatedMember {
	t.Helper()
	l := &isolatedMember{fsm: &listFSM{}}
	_, transport := raft.NewInmemTransport("")
	_, l.m1 = raft.NewInmemTransport("")
	l.m1.Connect(transport.LocalAddr(), transport)
	var err error
	if l.node, err = consensus.OpenInMemory(consensus.Options{
		Member: "m2", FSM: l.fsm, Telemetry: observability.Discard(),
	}, transport); err != nil {
		t.Fatal(err)
	}
	l.addr = transport.LocalAddr()
	return l
}

func (l *isolatedMember) close(t *testing.T) {
	t.Helper()
	if err := errors.Join(l.node.Crash(context.WithoutCancel(t.Context())), l.m1.Close()); err != nil {
		t.Error(err)
	}
}

func (l *isolatedMember) header(id string) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(id)}
}

// snapshot sends a snapshot at index whose configuration contains m1 and m2.
func (l *isolatedMember) snapshot(t *testing.T, index uint64, commands string) {
	t.Helper()
	servers := []raft.Server{{ID: "m1", Address: "m1"}, {ID: "m2", Address: l.addr}}
	req := &raft.InstallSnapshotRequest{
		RPCHeader: l.header("m1"), SnapshotVersion: raft.SnapshotVersionMax, Term: leaderTerm, Leader: []byte("m1"),
		LastLogIndex: index, LastLogTerm: leaderTerm,
		Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: servers}), ConfigurationIndex: 1,
		Size: int64(len(commands)),
	}
	var res raft.InstallSnapshotResponse
	if err := l.m1.InstallSnapshot("m2", l.addr, req, &res, strings.NewReader(commands)); err != nil || !res.Success {
		t.Fatalf("snapshot up to %d: %+v, %v", index, res, err)
	}
}

// entries sends the commands first through last, or an empty request if first > last.
func (l *isolatedMember) entries(t *testing.T, first, last, commit uint64) bool {
	t.Helper()
	req := &raft.AppendEntriesRequest{
		RPCHeader: l.header("m1"), Term: leaderTerm, Leader: []byte("m1"), PrevLogEntry: first - 1,
		PrevLogTerm: leaderTerm, LeaderCommitIndex: commit,
	}
	for i := first; i <= last; i++ {
		req.Entries = append(req.Entries, &raft.Log{
			Index: i, Term: leaderTerm, Type: raft.LogCommand, Data: fmt.Appendf(nil, "c%d", i),
		})
	}
	var res raft.AppendEntriesResponse
	if err := l.m1.AppendEntries("m2", l.addr, req, &res); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return res.Success
}

// votes requests a pre-vote and, if it is granted, a vote.
func (l *isolatedMember) votes(t *testing.T, candidate string, term, lastIndex, lastTerm uint64) bool {
	t.Helper()
	var before raft.RequestPreVoteResponse
	preVote := &raft.RequestPreVoteRequest{
		RPCHeader: l.header(candidate), Term: term, LastLogIndex: lastIndex, LastLogTerm: lastTerm,
	}
	if err := l.m1.RequestPreVote("m2", l.addr, preVote, &before); err != nil {
		t.Fatal(err)
	}
	if !before.Granted {
		return false
	}
	var res raft.RequestVoteResponse
	vote := &raft.RequestVoteRequest{
		RPCHeader: l.header(candidate), Term: term, LastLogIndex: lastIndex, LastLogTerm: lastTerm,
	}
	if err := l.m1.RequestVote("m2", l.addr, vote, &res); err != nil {
		t.Fatal(err)
	}
	return res.Granted
}

func TestRPCFilter_AppendOverlapsSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIsolatedMember(t)
		defer l.close(t)
		l.snapshot(t, 20, `["newer"]`)
		l.snapshot(t, 10, `["older"]`)
		l.snapshot(t, 20, `["again"]`)
		if diff := cmp.Diff([]string{"newer"}, l.fsm.all()); diff != "" {
			t.Errorf("state mismatch (-want +got):\n%s", diff)
		}
		if !l.entries(t, 12, 18, 20) {
			t.Error("entries covered by the snapshot were rejected")
		}
		if !l.entries(t, 15, 22, 22) {
			t.Error("entries overlapping the snapshot were rejected")
		}
		if !l.entries(t, 21, 23, 23) {
			t.Error("entries directly after the snapshot were rejected")
		}
		if l.entries(t, 26, 27, 27) {
			t.Error("entries after a gap were accepted")
		}
		if diff := cmp.Diff([]string{"newer", "c21", "c22", "c23"}, l.fsm.all()); diff != "" {
			t.Errorf("state mismatch (-want +got):\n%s", diff)
		}
		if got := l.node.Stats(); got.LastIndex != 23 || got.Commit != 23 {
			t.Errorf("Stats() = %+v, want last index and commit 23", got)
		}
	})
}

func TestRPCFilter_CapsCommitIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIsolatedMember(t)
		defer l.close(t)
		l.snapshot(t, 20, `[]`)
		l.entries(t, 21, 25, 20)
		if !l.entries(t, 23, 22, 25) {
			t.Error("empty request was rejected")
		}
		if got := l.node.Stats().Commit; got != 22 {
			t.Errorf("commit index = %d, want 22", got)
		}
		if diff := cmp.Diff([]string{"c21", "c22"}, l.fsm.all()); diff != "" {
			t.Errorf("state mismatch (-want +got):\n%s", diff)
		}
	})
}

func TestRPCFilter_Votes(t *testing.T) {
	for name, tc := range map[string]struct {
		candidate       string
		index, term     uint64
		leaderActive    bool
		snapshotArrives bool
		want            bool
	}{
		"known voter":                    {candidate: "m1", index: 20, term: 5, want: true},
		"voter added during downtime":    {candidate: "m3", index: 30, term: 5, want: true},
		"stale log":                      {candidate: "m3", index: 19, term: 5},
		"leader is active":               {candidate: "m3", index: 30, term: 5, leaderActive: true},
		"snapshot from a failed leader":  {candidate: "m3", index: 50, term: 5, snapshotArrives: true, want: true},
		"log older than a late snapshot": {candidate: "m3", index: 30, term: 5, snapshotArrives: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newIsolatedMember(t)
				defer l.close(t)
				l.snapshot(t, 20, `[]`)
				settle()
				if tc.snapshotArrives {
					l.snapshot(t, 40, `[]`)
					settle()
				}
				if tc.leaderActive {
					l.entries(t, 21, 21, 20)
				}
				if got := l.votes(t, tc.candidate, 6, tc.index, tc.term); got != tc.want {
					t.Errorf("vote granted = %v, want %v", got, tc.want)
				}
			})
		})
	}
}
