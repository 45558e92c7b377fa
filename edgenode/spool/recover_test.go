package spool_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
)

// crashedSpool leaves a spool of n events under boot b1 and returns the path and contents of its only segment.
func crashedSpool(t *testing.T, dir string, n int) (string, []byte) {
	t.Helper()
	s := open(t, dir, "b1")
	stop := run(t, s, &bus{down: true})
	for range n {
		s.Append(event("acme"))
	}
	eventually(t, "all events are spooled", func() bool { return account(t, s, "acme").Spooled == uint64(n) })
	stop()
	s.Crash()
	path := filepath.Join(dir, "b1", fmt.Sprintf("%020d.seg", 1))
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return path, b
}

// offsets returns the offset of each record in b.
func offsets(b []byte) (at []int) {
	spool.Scan(b, func(o int, _ uint64, _ []byte) { at = append(at, o) })
	return at
}

func TestRecovery_SkipsCorruptRecords(t *testing.T) {
	for name, tc := range map[string]struct {
		change  func(b []byte, at []int) []byte
		want    []uint64
		corrupt uint64
	}{
		"torn tail":   {func(b []byte, at []int) []byte { return b[:at[4]+30] }, []uint64{1, 2, 3, 4}, 0},
		"torn header": {func(b []byte, at []int) []byte { return b[:at[4]+10] }, []uint64{1, 2, 3, 4}, 0},
		"trailing zeros": {
			func(b []byte, _ []int) []byte { return append(b, make([]byte, 4096)...) }, []uint64{1, 2, 3, 4, 5}, 0,
		},
		"bit flip in payload": {
			func(b []byte, at []int) []byte { b[at[2]+60] ^= 4; return b }, []uint64{1, 2, 4, 5}, 1,
		},
		"bit flip in length": {
			func(b []byte, at []int) []byte { b[at[2]+5] ^= 0x40; return b }, []uint64{1, 2, 4, 5}, 1,
		},
		"bit flip in sequence number": {
			func(b []byte, at []int) []byte { b[at[2]+12] ^= 0x80; return b }, []uint64{1, 2, 4, 5}, 1,
		},
		"bit flip in magic": {
			func(b []byte, at []int) []byte { b[at[2]] ^= 1; return b }, []uint64{1, 2, 4, 5}, 1,
		},
		"bit flip in first record": {
			func(b []byte, at []int) []byte { b[at[0]+60] ^= 4; return b }, []uint64{2, 3, 4, 5}, 1,
		},
		"bit flip in last record": {
			func(b []byte, at []int) []byte { b[at[4]+60] ^= 4; return b }, []uint64{1, 2, 3, 4}, 1,
		},
		"two consecutive records lost": {
			func(b []byte, at []int) []byte { clear(b[at[1]:at[3]]); return b }, []uint64{1, 4, 5}, 2,
		},
		"everything": {func(b []byte, _ []int) []byte { clear(b); return b }, nil, 0},
		"empty file": {func([]byte, []int) []byte { return nil }, nil, 0},
		"duplicate record": {
			func(b []byte, at []int) []byte { return append(b, b[at[4]:]...) }, []uint64{1, 2, 3, 4, 5}, 0,
		},
		"sequence number far ahead": {
			func(b []byte, _ []int) []byte { return spool.AppendRecord(b, 1<<60, []byte(`{}`)) }, []uint64{1, 2, 3, 4, 5}, 0,
		},
		"valid record without an event": {
			func(b []byte, _ []int) []byte { return spool.AppendRecord(b, 6, []byte(`{}`)) }, []uint64{1, 2, 3, 4, 5}, 1,
		},
		"valid record from another node": {func(b []byte, at []int) []byte {
			_, payload, _ := spool.DecodeRecord(b[at[4]:])
			return spool.AppendRecord(b, 6, bytes.Replace(payload, []byte(`"node_id":"n1"`), []byte(`"node_id":"n2"`), 1))
		}, []uint64{1, 2, 3, 4, 5}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path, b := crashedSpool(t, dir, 5)
			if err := os.WriteFile(path, tc.change(b, offsets(b)), 0o600); err != nil {
				t.Fatal(err)
			}
			s := open(t, dir, "b2")
			if got := account(t, s, ""); got.Dropped[spool.DropCorrupt] != tc.corrupt {
				t.Errorf("corrupt count = %d, want %d", got.Dropped[spool.DropCorrupt], tc.corrupt)
			}
			var want []fleet.EventID
			for _, seq := range tc.want {
				want = append(want, fleet.NewEventID("n1", "b1", seq))
			}
			if got := account(t, s, "acme"); got.Spooled != uint64(len(want)) {
				t.Fatalf("%+v, want %d spooled", got, len(want))
			}
			p := &bus{}
			run(t, s, p)
			eventually(t, "all intact events are sent", func() bool { return len(p.ids()) == len(want) })
			if diff := cmp.Diff(want, p.ids()); diff != "" {
				t.Error(diff)
			}
			ack(s, "m1", 1, "b1", 5)
			eventually(t, "the directory is drained", func() bool {
				_, err := os.Stat(filepath.Dir(path))
				return os.IsNotExist(err)
			})
			account(t, s, "acme")
		})
	}
}

// A member's watermark stops before a lost record. The node's watermark must skip it and inform the members.
func TestWatermark_SkipsLostRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		path, b := crashedSpool(t, dir, 5)
		b[offsets(b)[2]+60] ^= 4
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		s := open(t, dir, "b2")
		// The member receives 1, 2, 4 and 5, and acknowledges 2 until a message's watermark covers 3.
		p := &bus{onMessage: func(m fleet.EventMessage) {
			if m.Watermark >= 3 {
				ack(s, "m1", 1, "b1", m.Event.Seq)
			} else {
				ack(s, "m1", 1, "b1", min(m.Event.Seq, 2))
			}
		}}
		stop := run(t, s, p)
		defer stop()
		time.Sleep(11 * time.Second)
		synctest.Wait()
		if got := account(t, s, "acme"); got.Stored != 4 || got.Spooled != 0 {
			t.Errorf("%+v", got)
		}
	})
}

func TestSend_DetectsCorruption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := open(t, dir, "b1")
		p := &bus{down: true}
		stop := run(t, s, p)
		defer stop()
		for range 3 {
			s.Append(event("acme"))
		}
		synctest.Wait()
		path := filepath.Join(dir, "b1", fmt.Sprintf("%020d.seg", 1))
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		b[offsets(b)[1]+60] ^= 4
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		p.set(false)
		time.Sleep(11 * time.Second)
		synctest.Wait()
		if diff := cmp.Diff([]fleet.EventID{"n1:b1:1", "n1:b1:3"}, p.ids()); diff != "" {
			t.Error(diff)
		}
		ack(s, "m1", 1, "b1", 3)
		if got := account(t, s, "acme"); got.Stored != 2 || got.Dropped[spool.DropCorrupt] != 1 {
			t.Errorf("%+v", got)
		}
	})
}

func TestRecovery_TruncatedSegment(t *testing.T) {
	dir := t.TempDir()
	path, b := crashedSpool(t, dir, 8)
	at := offsets(b)
	rnd := rand.New(rand.NewPCG(1, 2))
	for range 60 {
		cut := rnd.IntN(len(b) + 1)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, b[:cut], 0o600); err != nil {
			t.Fatal(err)
		}
		whole := uint64(0)
		for i := range at {
			if end := append(at, len(b))[i+1]; end <= cut {
				whole++
			}
		}
		s, err := spool.Open(spool.Options{Dir: dir, Node: "n1", Boot: "b2"})
		if err != nil {
			t.Fatal(err)
		}
		if got := account(t, s, "acme"); got.Spooled != whole {
			t.Fatalf("cut at %d: %d events, want %d", cut, got.Spooled, whole)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWrite_RecoversFromDiskFailure(t *testing.T) {
	for name, set := range map[string]func(*spool.Disk, bool){
		"create fails":  func(d *spool.Disk, on bool) { d.FailCreate.Store(on); d.FailWrite.Store(on) },
		"partial write": func(d *spool.Disk, on bool) { d.FailWrite.Store(on) },
		"sync fails":    func(d *spool.Disk, on bool) { d.FailSync.Store(on) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, d := t.TempDir(), &spool.Disk{}
				s := openOn(t, dir, "b1", d)
				stop := run(t, s, &bus{down: true})
				for round := range 6 {
					set(d, round%2 == 0)
					for range 10 {
						s.Append(event("acme"))
					}
					synctest.Wait()
				}
				got := account(t, s, "acme")
				if got.Dropped[spool.DropDisk] != 29 || got.Spooled != 31 { // one is the aggregate that carries the drop count
					t.Fatalf("%+v", got)
				}
				stop()
				s.Crash()
				// Sequence numbers on disk have no gaps, regardless of what the failures left in the files.
				next := open(t, dir, "b2")
				p := &bus{}
				stop = run(t, next, p)
				defer stop()
				synctest.Wait()
				if n := len(p.ids()); n != 31 {
					t.Errorf("got %d events after the restart, want 31", n)
				}
				if reported := p.accountedHits(t); reported != 60 {
					t.Errorf("events account for %d hits, want 60", reported)
				}
				for seq := range uint64(31) {
					if p.received[fleet.NewEventID("n1", "b1", seq+1)] == 0 {
						t.Errorf("event %d is missing", seq+1)
					}
				}
				if lost := account(t, next, ""); lost.Detected != 0 {
					t.Errorf("%+v", lost)
				}
			})
		})
	}
}

func FuzzRecords(f *testing.F) {
	whole := spool.AppendRecord(spool.AppendRecord(nil, 1, []byte("a")), 2, []byte("efe1"))
	f.Add(whole)
	f.Add(whole[:len(whole)-1])
	f.Add(append([]byte("efe1efe1"), whole...))
	f.Fuzz(func(t *testing.T, b []byte) {
		end := 0
		spool.Scan(b, func(at int, seq uint64, payload []byte) {
			if at < end {
				t.Fatalf("record at %d overlaps the previous record, which ends at %d", at, end)
			}
			again := spool.AppendRecord(nil, seq, payload)
			if !bytes.HasPrefix(b[at:], again) {
				t.Fatalf("record %d does not encode to the bytes it was read from", seq)
			}
			end = at + len(again)
		})
	})
}

// victimEnv makes the test binary act as a worker that is killed at a given disk step.
const victimEnv = "SPOOL_TEST_VICTIM"

func TestMain(m *testing.M) {
	if dir := os.Getenv(victimEnv); dir != "" {
		runVictim(dir, os.Getenv(victimEnv+"_STEP"))
		return
	}
	os.Exit(m.Run())
}

// group is the number of hits that a victim appends at once. The first are written in full, and the rest are sampled.
const group = 20

// runVictim appends hits until the disk kills the process. It prints the number of hits known to be synced: those
// before the last accounted group, because groups are written in order.
func runVictim(dir, step string) {
	n, err := strconv.Atoi(step)
	if err != nil {
		panic(err)
	}
	s, err := spool.OpenOn(spool.Options{
		Dir: filepath.Dir(dir), Node: "n1", Boot: filepath.Base(dir), MaxBytes: 64 << 20,
	}, &spool.Disk{KillAt: int64(n)})
	if err != nil {
		panic(err)
	}
	detected := func() (n uint64) {
		for _, l := range s.Ledger() {
			n += l.Detected
		}
		return n
	}
	left := detected() // adopted from earlier victims
	go func() { _ = s.Run(context.Background(), &bus{down: true}) }()
	for sent := uint64(0); ; {
		for range group {
			ev := event("acme")
			ev.RequestID, ev.ClientIP = fmt.Sprint(sent), fmt.Sprint("192.0.2.", sent/100)
			s.Append(ev)
			sent++
		}
		for detected()-left < sent {
			runtime.Gosched()
		}
		fmt.Println(sent - group)
	}
}

func TestRecovery_KillAtEveryStep(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, p := t.TempDir(), &bus{}
	synced := 0
	for step := 1; step <= 24; step++ {
		cmd := exec.CommandContext(t.Context(), exe)
		cmd.Env = append(os.Environ(), victimEnv+"="+filepath.Join(dir, fmt.Sprint("b", step)),
			victimEnv+"_STEP="+fmt.Sprint(step))
		out, err := cmd.Output()
		var exit *exec.ExitError
		if !errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			t.Fatalf("step %d: %v", step, err)
		}
		last := 0
		for lines := bufio.NewScanner(strings.NewReader(string(out))); lines.Scan(); {
			if last, err = strconv.Atoi(lines.Text()); err != nil {
				t.Fatal(err)
			}
		}
		synced += last
	}
	s := open(t, dir, "last")
	run(t, s, p)
	eventually(t, "all remaining events are sent", func() bool {
		return uint64(len(p.ids())) == account(t, s, "acme").Spooled
	})
	if reported := p.accountedHits(t); reported < synced || synced == 0 {
		t.Errorf("events account for %d hits, but %d were synced", reported, synced)
	}
}

func TestWrite_FullFileSystem(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skipf("mounting a small tmpfs requires root: %v", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	s, p := open(t, dir, "b1"), &bus{down: true}
	stop := run(t, s, p)
	const n = 4000
	for range n {
		s.Append(event("acme"))
	}
	eventually(t, "all hits are accounted for", func() bool { return account(t, s, "acme").Detected == n })
	if got := account(t, s, "acme"); got.Dropped[spool.DropDisk] == 0 || got.Spooled < 100 {
		t.Errorf("%+v", got)
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=16m"); err != nil {
		t.Fatal(err)
	}
	stop()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	next, p := open(t, dir, "b2"), &bus{}
	run(t, next, p)
	eventually(t, "all remaining events are sent", func() bool {
		return uint64(len(p.ids())) == account(t, next, "acme").Spooled
	})
	if reported := p.accountedHits(t); reported != n {
		t.Errorf("events account for %d hits, want %d", reported, n)
	}
}
