package fsm_test

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestApply_AllCommandTypes(t *testing.T) {
	for _, typ := range command.Types() {
		_, b, err := command.Decode(append([]byte{1, byte(typ)},
			`{"header":{"time":"2026-01-01T00:00:00Z","name":"a","party":"vendor"},"body":{}}`...))
		if err != nil {
			t.Fatal(err)
		}
		for name, w := range map[string]*fixture{"new": newFixture(), "used": populated(t)} {
			before := w.rows(t)
			// An error is acceptable. A panic would permanently halt every member.
			if r := w.apply(t, b); r.Err != nil && w.rows(t) != before {
				t.Errorf("empty %s changed a %s state although it was rejected: %v", typ, name, r.Err)
			}
		}
	}
}

func TestApply_PanicsOnUndecodableEntry(t *testing.T) {
	w := populated(t)
	before := w.hash(t)
	for name, tc := range map[string]struct {
		data      []byte
		wantPanic []string
	}{
		"unknown command": {
			[]byte("\x01\x7f{}"),
			[]string{"log entry 99", "term 7", "halting to avoid divergence", "unknown command 127", "upgrade"},
		},
		"corrupt entry": {[]byte("rubbish"), []string{"log entry 99", "its log is corrupt"}},
	} {
		t.Run(name, func(t *testing.T) {
			defer func() {
				msg, _ := recover().(string)
				for _, s := range tc.wantPanic {
					if !strings.Contains(msg, s) {
						t.Errorf("panic %q does not contain %q", msg, s)
					}
				}
			}()
			w.Apply(&raft.Log{Index: 99, Term: 7, Data: tc.data})
			t.Error("applied")
		})
	}
	if w.hash(t) != before {
		t.Error("state changed")
	}
	w.mustApply(t, tenant("after")) // the store must not be left locked
}

func TestApply_RejectionAdvancesIndex(t *testing.T) {
	w := populated(t)
	rows, index := w.rows(t), w.index
	if r := w.apply(t, tenant("acme")); r.Err == nil {
		t.Fatal("command was accepted, want an error")
	}
	if got := w.state.Read().Index(); got != index+1 || w.rows(t) != rows {
		t.Errorf("index %d, want %d", got, index+1)
	}
}

func TestApply_Meta(t *testing.T) {
	w := populated(t)
	before, _ := w.state.Read().Tenant("acme")
	w.now = w.now.Add(60e9)
	w.mustApply(t, command.TenantPut{
		ID: "acme", Spec: fleet.TenantSpec{Name: "x", Form: fleet.SecurityEdge, Group: "default"},
		Put: command.Put{IfRevision: before.Revision},
	})
	after, _ := w.state.Read().Tenant("acme")
	if after.Revision != w.index || !after.CreatedAt.Equal(noon) || !after.UpdatedAt.Equal(w.now) {
		t.Errorf("%+v at index %d", after.Meta, w.index)
	}
}

func TestSnapshot_IgnoresLaterCommands(t *testing.T) {
	w := populated(t)
	want := w.hash(t)
	snap, err := w.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	w.mustApply(t, tenant("later"))
	var sink sink
	if err := snap.Persist(&sink); err != nil || !sink.closed || sink.canceled {
		t.Fatal(err, sink.closed, sink.canceled)
	}
	snap.Release()
	other := newFixture()
	other.mustApply(t, initOnly()...)
	if err := other.Restore(io.NopCloser(&sink.Buffer)); err != nil {
		t.Fatal(err)
	}
	if other.hash(t) != want || other.state.Read().Index() != w.index-1 {
		t.Error("restored state differs from the snapshot")
	}
}

// initOnly returns a log that produces a small, non-empty state.
func initOnly() []command.Body { return []command.Body{clusterInit()} }

func TestSnapshot_CancelsOnWriteError(t *testing.T) {
	snap, err := populated(t).Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	s := sink{fail: errors.New("disk is full")}
	if err := snap.Persist(&s); !errors.Is(err, s.fail) || !s.canceled || s.closed {
		t.Error(err, s.canceled, s.closed)
	}
}

func TestRestore_Corrupt(t *testing.T) {
	w := populated(t)
	before := w.hash(t)
	rc := &closer{Reader: strings.NewReader("{\"format\":1}\n")}
	if err := w.Restore(rc); !errors.Is(err, fleet.ErrCorrupt) || !rc.closed {
		t.Error(err, rc.closed)
	}
	if w.hash(t) != before {
		t.Error("state changed")
	}
}

type closer struct {
	io.Reader
	closed bool
}

func (c *closer) Close() error { c.closed = true; return nil }

// sink is an in-memory raft.SnapshotSink.
type sink struct {
	bytes.Buffer
	fail             error
	closed, canceled bool
}

func (s *sink) Write(p []byte) (int, error) {
	if s.fail != nil {
		return 0, s.fail
	}
	return s.Buffer.Write(p)
}
func (s *sink) ID() string    { return "test" }
func (s *sink) Close() error  { s.closed = true; return nil }
func (s *sink) Cancel() error { s.canceled = true; return nil }

func TestApply_PreservesViews(t *testing.T) {
	w := populated(t)
	v := w.state.Read()
	before, err := v.Hash()
	if err != nil {
		t.Fatal(err)
	}
	w.mustApply(t, command.NodesReport{
		Reports: []command.NodeReport{{ID: "n1", Observed: fleet.NodeObserved{State: fleet.NodeUp}}},
	}, command.HostDelete{Name: "a.example.com", Tenant: "acme"}, joinToken("j9", fleet.JoinMember),
		command.MemberJoin{Token: "j9", Member: fleet.Member{ID: "m9"}})
	if after, err := v.Hash(); err != nil || after != before {
		t.Error("existing view changed", err)
	}
}

var _ raft.FSM = (*fixture)(nil)
