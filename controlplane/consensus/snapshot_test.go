package consensus_test

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/observability"
)

// slowFSM is a state machine whose snapshot takes one millisecond per chunk.
type slowFSM struct{ *listFSM }

const (
	chunks = 100
	// lastChunk is the delay between the last write and Close.
	lastChunk = 20 * time.Millisecond
)

func (slowFSM) Snapshot() (raft.FSMSnapshot, error) { return slowSnapshot{}, nil }

type slowSnapshot struct{}

func (slowSnapshot) Persist(sink raft.SnapshotSink) error {
	for range chunks {
		time.Sleep(time.Millisecond)
		if _, err := sink.Write(make([]byte, 64<<10)); err != nil {
			return err
		}
	}
	time.Sleep(lastChunk)
	return sink.Close()
}

func (slowSnapshot) Release() {}

func TestSnapshot_Throttling(t *testing.T) {
	const work = chunks * time.Millisecond
	for name, c := range map[string]struct {
		// during is called once the snapshot has run for after.
		during           func(t *testing.T, n *consensus.Node, transport *raft.InmemTransport)
		after            time.Duration
		minTime, maxTime time.Duration
		aborted          bool
	}{
		"runs at a 25% duty cycle": {
			during: func(*testing.T, *consensus.Node, *raft.InmemTransport) {}, minTime: 4*work - 4*time.Millisecond,
			maxTime: 4*work + lastChunk,
		},
		"unthrottled when the log reaches the limit again": {
			during: func(t *testing.T, n *consensus.Node, _ *raft.InmemTransport) {
				if _, _, err := n.Apply(t.Context(), make([]byte, 2<<10)); err != nil {
					t.Error(err)
				}
			},
			after: 4 * work / 5, minTime: work, maxTime: 2 * work,
		},
		"aborted on shutdown": {
			during: func(t *testing.T, n *consensus.Node, _ *raft.InmemTransport) {
				if err := n.Crash(context.WithoutCancel(t.Context())); err != nil {
					t.Error(err)
				}
			},
			after: 4 * work / 5, maxTime: work, aborted: true,
		},
		"aborted by a leader snapshot": {
			during: func(_ *testing.T, n *consensus.Node, transport *raft.InmemTransport) { sendSnapshot(n, transport) },
			after:  4 * work / 5, maxTime: work, aborted: true,
		},
		"aborted by a leader snapshot after the last write": {
			during: func(_ *testing.T, n *consensus.Node, transport *raft.InmemTransport) { sendSnapshot(n, transport) },
			after:  4*work + lastChunk/2, minTime: 4 * work, maxTime: 4*work + lastChunk, aborted: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, transport := raft.NewInmemTransport("")
				n, err := consensus.OpenInMemory(consensus.Options{
					Member: "m1", FSM: slowFSM{&listFSM{}}, Telemetry: observability.Discard(), SnapshotBytes: 1 << 10,
				}, transport)
				if err != nil {
					t.Fatal(err)
				}
				b := &bubble{nodes: []*consensus.Node{n}}
				defer b.close(t)
				if err := n.Bootstrap(); err != nil {
					t.Fatal(err)
				}
				settle()
				if _, _, err := n.Apply(t.Context(), []byte("x")); err != nil {
					t.Fatal(err)
				}
				begin, done := time.Now(), make(chan error, 1)
				go func() { done <- n.Snapshot() }()
				time.Sleep(c.after)
				c.during(t, n, transport)
				err = <-done
				if took := time.Since(begin); took < c.minTime || took > c.maxTime {
					t.Errorf("took %s, want %s to %s", took, c.minTime, c.maxTime)
				}
				if aborted := err != nil; aborted != c.aborted {
					t.Errorf("Snapshot() = %v, want aborted: %t", err, c.aborted)
				}
			})
		})
	}
}

// sendSnapshot sends n a snapshot from a leader with a higher term.
func sendSnapshot(n *consensus.Node, to *raft.InmemTransport) {
	addr, from := raft.NewInmemTransport("")
	defer func() { _ = from.Close() }()
	from.Connect(to.LocalAddr(), to)
	data, stats := []byte(`["x","y"]`), n.Stats()
	req := &raft.InstallSnapshotRequest{
		RPCHeader:       raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("m2"), Addr: []byte(addr)},
		SnapshotVersion: raft.SnapshotVersionMax, Term: stats.Term + 1, Leader: []byte(addr),
		LastLogIndex: stats.LastIndex + 10, LastLogTerm: stats.Term + 1,
		Configuration: raft.EncodeConfiguration(raft.Configuration{
			Servers: []raft.Server{{ID: "m1", Address: to.LocalAddr()}, {ID: "m2", Address: addr}},
		}),
		ConfigurationIndex: 1, Size: int64(len(data)),
	}
	// Only the effect on the local snapshot matters.
	_ = from.InstallSnapshot("m1", to.LocalAddr(), req, &raft.InstallSnapshotResponse{}, bytes.NewReader(data))
}

func TestSnapshot_RestoresAfterMultipleSyncs(t *testing.T) {
	ms := cluster(t, 1, func(*consensus.Options) {})
	for range 4 {
		apply(t, ms[0], strings.Repeat("x", 1<<20))
	}
	if err := ms[0].Snapshot(); err != nil {
		t.Fatal(err)
	}
	want := ms[0].fsm.all()
	ms[0].crash(t)
	m := start(t, ms[0].options)
	if got := m.fsm.all(); !slices.Equal(got, want) {
		t.Errorf("restored commands differ: got %d, want %d", len(got), len(want))
	}
}

func TestCompaction_LimitsLogBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, transport := raft.NewInmemTransport("")
		n, err := consensus.OpenInMemory(consensus.Options{
			Member: "m1", FSM: &listFSM{}, Telemetry: observability.Discard(), SnapshotBytes: 10 << 10,
		}, transport)
		if err != nil {
			t.Fatal(err)
		}
		b := &bubble{nodes: []*consensus.Node{n}}
		defer b.close(t)
		if err := n.Bootstrap(); err != nil {
			t.Fatal(err)
		}
		settle()
		length := func(commands, size int) (first, entries uint64) {
			t.Helper()
			for range commands {
				if _, _, err := n.Apply(t.Context(), []byte(strings.Repeat("x", size))); err != nil {
					t.Fatal(err)
				}
			}
			settle()
			first, err := consensus.FirstIndex(n)
			if err != nil {
				t.Fatal(err)
			}
			return first, n.Stats().LastIndex - first + 1
		}
		if first, _ := length(9, 1<<10); first != 1 {
			t.Errorf("first index below the limit = %d, want 1", first)
		}
		if first, _ := length(1, 1<<10); first == 1 {
			t.Error("log was not compacted at the limit")
		}
		// Twenty entries are twice the limit. Allow a few more for Raft's internal entries.
		for range 10 {
			if first, entries := length(7, 1<<10); entries > 25 {
				t.Errorf("log starting at %d has %d entries, want at most 25", first, entries)
			}
		}
		before, _ := length(0, 0)
		if first, entries := length(900, 1); first != before || entries < 900 {
			t.Errorf("small entries were compacted: first index = %d, want %d; %d entries remain", first, before, entries)
		}
	})
}

func TestCompaction_CountsEntriesFromBeforeRestart(t *testing.T) {
	ms := cluster(t, 1, func(o *consensus.Options) { o.SnapshotBytes = 10 << 10 })
	command := strings.Repeat("x", 1<<10)
	for range 8 {
		apply(t, ms[0], command)
	}
	ms[0].crash(t)
	m := start(t, ms[0].options)
	eventually(t, "the member is the leader again", m.IsLeader)
	if first, err := consensus.FirstIndex(m.Node); err != nil || first != 1 {
		t.Fatalf("FirstIndex() = %d, %v, want 1", first, err)
	}
	apply(t, m, command)
	apply(t, m, command)
	eventually(t, "the log is compacted", func() bool {
		first, err := consensus.FirstIndex(m.Node)
		return err == nil && first > 1
	})
}
