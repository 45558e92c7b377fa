package consensus_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/fleet"
)

// stoppedMember returns the options of a stopped member that applied "command-0" to "command-49", with small segments
// and no snapshot.
func stoppedMember(t *testing.T) consensus.Options {
	t.Helper()
	ms := cluster(t, 1, func(o *consensus.Options) { *o = consensus.WithSegmentBytes(*o, 1<<10) })
	for i := range 50 {
		apply(t, ms[0], fmt.Sprintf("command-%d;", i))
	}
	ms[0].crash(t)
	return ms[0].options
}

// segments returns the segment files, oldest first.
func segments(t *testing.T, o consensus.Options) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(o.Dir, "wal", "*.wal"))
	if err != nil || len(files) < 3 {
		t.Fatalf("segments %v, %v", files, err)
	}
	slices.Sort(files)
	return files
}

// edit modifies a file in place.
func edit(t *testing.T, file string, change func([]byte)) {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	change(b)
	if err := os.WriteFile(file, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// flip inverts a bit in the nth command of a file. A negative n counts from the end.
func flip(t *testing.T, n int) func([]byte) {
	return func(b []byte) {
		var at []int
		for i := 0; ; {
			next := bytes.Index(b[i:], []byte("command-"))
			if next < 0 {
				break
			}
			at = append(at, i+next)
			i += next + 1
		}
		if n < 0 {
			n += len(at)
		}
		if n < 0 || n >= len(at) {
			t.Fatalf("no command %d of %d", n, len(at))
		}
		b[at[n]+3] ^= 0x10
	}
}

func TestOpen_RejectsCorruptLog(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(t *testing.T, o consensus.Options)
		wantErr string
	}{
		{"bit flip in a sealed segment", func(t *testing.T, o consensus.Options) {
			edit(t, segments(t, o)[1], flip(t, 2))
		}, "entry checksum mismatch"},
		{"bit flip in the tail segment", func(t *testing.T, o consensus.Options) {
			edit(t, segments(t, o)[len(segments(t, o))-1], flip(t, 0))
		}, "entry checksum mismatch"},
		{"bit flip in the last entry resembling a torn write", func(t *testing.T, o consensus.Options) {
			edit(t, segments(t, o)[len(segments(t, o))-1], flip(t, -1))
		}, "was stored"},
		{"zeroed range in the tail segment", func(t *testing.T, o consensus.Options) {
			edit(t, segments(t, o)[len(segments(t, o))-1], func(b []byte) { clear(b[80:320]) })
		}, "was stored"},
		{"zeroed segment header", func(t *testing.T, o consensus.Options) {
			edit(t, segments(t, o)[0], func(b []byte) { clear(b[:16]) })
		}, "corrupt"},
		{"wrong offset in a segment index", func(t *testing.T, o consensus.Options) {
			edit(t, segments(t, o)[0], func(b []byte) {
				// The index starts with the offset of the first entry. Overwrite it with the second offset.
				i := bytes.LastIndex(b, []byte{32, 0, 0, 0})
				copy(b[i:i+4], b[i+4:i+8])
			})
		}, "found entry"},
		{"missing sealed segment", func(t *testing.T, o consensus.Options) {
			if err := os.Remove(segments(t, o)[1]); err != nil {
				t.Fatal(err)
			}
		}, "no such file"},
		{"missing tail segment", func(t *testing.T, o consensus.Options) {
			if err := os.Remove(segments(t, o)[len(segments(t, o))-1]); err != nil {
				t.Fatal(err)
			}
		}, "was stored"},
		{"zeroed metadata", func(t *testing.T, o consensus.Options) {
			edit(t, filepath.Join(o.Dir, "wal", "wal-meta.db"), func(b []byte) { clear(b) })
		}, "wal-meta.db"},
	}
	healthy := stoppedMember(t)
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			o := healthy
			o.Dir = t.TempDir()
			if err := os.CopyFS(o.Dir, os.DirFS(healthy.Dir)); err != nil {
				t.Fatal(err)
			}
			test.corrupt(t, o)
			// Open twice to check that the first attempt did not hide the corruption.
			for range 2 {
				m, err := tryStart(o)
				if err == nil {
					m.crash(t)
				}
				if !errors.Is(err, fleet.ErrCorrupt) {
					t.Fatalf("Open() = %v, want ErrCorrupt", err)
				}
				mustContain(t, err, test.wantErr, "write-ahead log of member m1 is corrupt",
					"move "+o.Dir+" aside and rejoin", "fleetctl cluster remove m1")
			}
		})
	}
}

// bbolt maps its file, so an unguarded read past the end would crash the process.
func TestOpen_RejectsTruncatedMetadata(t *testing.T) {
	o := stoppedMember(t)
	if err := os.Truncate(filepath.Join(o.Dir, "wal", "wal-meta.db"), 2*int64(os.Getpagesize())); err != nil {
		t.Fatal(err)
	}
	// Open only once. After the fault, bbolt holds its file lock until the process exits.
	m, err := tryStart(o)
	if err == nil {
		m.crash(t)
	}
	if !errors.Is(err, fleet.ErrCorrupt) {
		t.Fatalf("Open() = %v, want ErrCorrupt", err)
	}
	mustContain(t, err, "write-ahead log of member m1 is corrupt", "move "+o.Dir+" aside and rejoin")
}

func TestOpen_DiscardsTornWrite(t *testing.T) {
	o := stoppedMember(t)
	// Simulate a power failure with a partial, unacknowledged batch beyond the watermark.
	tail := segments(t, o)[len(segments(t, o))-1]
	edit(t, tail, func(b []byte) {
		end := len(bytes.TrimRight(b, "\x00"))
		end += (8 - end%8) % 8
		copy(b[end:], []byte{1, 0, 0, 0, 200, 0, 0, 0, 'h', 'a', 'l', 'f'})
	})
	m := start(t, o)
	eventually(t, "m1 leads", m.IsLeader)
	apply(t, m, "more")
	if got := m.fsm.all(); len(got) != 52 {
		t.Errorf("got %d commands, want 52", len(got))
	}
}

func TestOpen_RejectsCorruptSnapshot(t *testing.T) {
	ms := cluster(t, 1, nil)
	if err := ms[0].Snapshot(); err != nil {
		t.Fatal(err)
	}
	ms[0].crash(t)
	tests := []struct {
		name, file string
		corrupt    func([]byte)
		wantErr    string
	}{
		{"bit flip in the state", "state.bin", func(b []byte) { b[0] ^= 1 }, "CRC"},
		{"changed term in the metadata", "meta.json", func(b []byte) {
			at := bytes.Index(b, []byte(`"Term":`)) + len(`"Term":`)
			b[at] ^= 1
		}, "does not match its checksum"},
		{"changed peer in the metadata", "meta.json", func(b []byte) {
			at := bytes.Index(b, []byte(`"Address":"`)) + len(`"Address":"`)
			b[at] ^= 1
		}, "does not match its checksum"},
		{"zeroed metadata", "meta.json", func(b []byte) { clear(b) }, "does not match its checksum"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			o := ms[0].options
			o.Dir = t.TempDir()
			if err := os.CopyFS(o.Dir, os.DirFS(ms[0].options.Dir)); err != nil {
				t.Fatal(err)
			}
			files, err := filepath.Glob(filepath.Join(o.Dir, "snapshots", "*", test.file))
			if err != nil || len(files) != 1 {
				t.Fatalf("snapshots %v, %v", files, err)
			}
			edit(t, files[0], test.corrupt)
			m, err := tryStart(o)
			if err == nil {
				m.crash(t)
			}
			if !errors.Is(err, fleet.ErrCorrupt) {
				t.Fatalf("Open() = %v, want ErrCorrupt", err)
			}
			mustContain(t, err, "snapshot ", test.wantErr, "rejoin")
		})
	}
}

func TestOpen_RejectsMissingSnapshot(t *testing.T) {
	ms := cluster(t, 1, func(o *consensus.Options) {
		o.TrailingLogs = 1
		*o = consensus.WithSegmentBytes(*o, 1<<10)
	})
	for i := range 20 {
		apply(t, ms[0], fmt.Sprint(i))
	}
	if err := ms[0].Snapshot(); err != nil {
		t.Fatal(err)
	}
	ms[0].crash(t)
	if err := os.RemoveAll(filepath.Join(ms[0].options.Dir, "snapshots")); err != nil {
		t.Fatal(err)
	}
	_, err := tryStart(ms[0].options)
	if !errors.Is(err, fleet.ErrCorrupt) {
		t.Fatalf("Open() = %v, want ErrCorrupt", err)
	}
	mustContain(t, err, "neither a snapshot nor a segment")
}

func TestOpen_SnapshotSupersedesLog(t *testing.T) {
	// Simulate a crash between receiving a snapshot and deleting the superseded log.
	behind := stoppedMember(t)
	ahead := behind
	ahead.Dir = t.TempDir()
	if err := os.CopyFS(ahead.Dir, os.DirFS(behind.Dir)); err != nil {
		t.Fatal(err)
	}
	m := start(t, ahead)
	eventually(t, "m1 leads", m.IsLeader)
	apply(t, m, "snapshotted")
	if err := m.Snapshot(); err != nil {
		t.Fatal(err)
	}
	want := m.fsm.all()
	m.crash(t)
	if err := os.CopyFS(filepath.Join(behind.Dir, "snapshots"), os.DirFS(filepath.Join(ahead.Dir, "snapshots"))); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"first start", "second start"} {
		m = start(t, behind)
		eventually(t, "m1 leads", m.IsLeader)
		apply(t, m, command)
		want = append(want, command)
		if diff := cmp.Diff(want, m.fsm.all()); diff != "" {
			t.Error(diff)
		}
		m.crash(t)
	}
}

// fullDisk fails appends while full is set.
type fullDisk struct {
	raft.LogStore
	full *atomic.Bool
}

func (d fullDisk) StoreLog(l *raft.Log) error { return d.StoreLogs([]*raft.Log{l}) }

func (d fullDisk) StoreLogs(logs []*raft.Log) error {
	if d.full.Load() {
		return syscall.ENOSPC
	}
	return d.LogStore.StoreLogs(logs)
}

func (d fullDisk) IsMonotonic() bool { return true }

func TestStorage_LeaderStepsDownOnFullDisk(t *testing.T) {
	var full atomic.Bool
	ms := cluster(t, 3, func(o *consensus.Options) {
		if o.Member == "m1" {
			*o = consensus.WithLogStore(*o, func(s raft.LogStore) raft.LogStore { return fullDisk{s, &full} })
		}
	})
	full.Store(true)
	_, _, err := ms[0].Apply(t.Context(), []byte("lost"))
	if !errors.Is(err, fleet.ErrUnavailable) || !errors.Is(err, consensus.ErrOutcomeUnknown) {
		t.Errorf("apply on a full disk: %v", err)
	}
	mustContain(t, err, "free disk space and restart this member", syscall.ENOSPC.Error())
	if failing := ms[0].tel.Health.Ready()["raft_log"]; !strings.Contains(failing, "free disk space") {
		t.Errorf("health is %q", failing)
	}
	leader := leaderOf(t, ms[1:]...)
	apply(t, leader, "kept")
	if ms[0].IsLeader() {
		t.Error("two leaders")
	}
	full.Store(false)
	eventually(t, "the member caught up", ms[0].fsm.contains("kept"))
	if failing := ms[0].tel.Health.Ready(); len(failing) > 0 {
		t.Errorf("health is %v", failing)
	}
	if ms[0].fsm.contains("lost")() || ms[1].fsm.contains("lost")() {
		t.Error("a command that was never written was applied")
	}
}

func FuzzEntryChecksum(f *testing.F) {
	f.Add([]byte{})
	f.Add([]byte{1, 2, 3})
	f.Add(consensus.AddChecksum([]byte("entry")))
	f.Fuzz(func(t *testing.T, b []byte) {
		if entry, err := consensus.CutChecksum(b); err == nil && !bytes.Equal(consensus.AddChecksum(entry), b) {
			t.Errorf("accepted %x, which AddChecksum does not produce", b)
		} else if err != nil && !errors.Is(err, fleet.ErrCorrupt) {
			t.Error(err)
		}
		entry, err := consensus.CutChecksum(consensus.AddChecksum(b))
		if err != nil || !bytes.Equal(entry, b) {
			t.Errorf("%x became %x, %v", b, entry, err)
		}
	})
}

func TestStorage_BitRotFailsHealthCheck(t *testing.T) {
	ms := cluster(t, 1, func(o *consensus.Options) { *o = consensus.WithSegmentBytes(*o, 1<<10) })
	for i := range 600 { // more than the entry cache size
		apply(t, ms[0], fmt.Sprintf("command-%d;", i))
	}
	edit(t, segments(t, ms[0].options)[1], flip(t, 2))
	// A new member forces the leader to read every entry.
	o := newTestCA(t).options(t, "m2")
	o.ServerTLS, o.ClientTLS = ms[0].options.ServerTLS, ms[0].options.ClientTLS
	newcomer := start(t, o)
	if err := ms[0].AddNonvoter(t.Context(), "m2", newcomer.Addr()); err != nil {
		t.Fatal(err)
	}
	unhealthy := func() bool { return strings.Contains(ms[0].tel.Health.Ready()["raft_log"], "checksum") }
	eventually(t, "the member is unhealthy", unhealthy)
	apply(t, ms[0], "x")
	if !unhealthy() {
		t.Error("an append cleared the corruption health failure")
	}
}

func TestStableStore_IgnoresWritesAfterClose(t *testing.T) {
	inner := raft.NewInmemStore()
	s, end := consensus.NewStableStore(inner)
	term := []byte("CurrentTerm")
	if err := s.SetUint64(term, 1); err != nil {
		t.Fatal(err)
	}
	end()
	if err := s.SetUint64(term, 2); err != nil { // Raft would panic
		t.Errorf("SetUint64() after close: %v", err)
	}
	if got, err := inner.GetUint64(term); got != 1 || err != nil {
		t.Errorf("term after a write to the closed store = %d, %v, want 1", got, err)
	}
}
