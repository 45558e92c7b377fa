package events_test

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
)

func TestProjection_DiskFull(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=8m"); err != nil {
		t.Skipf("cannot mount a tmpfs without root: %v", err)
	}
	n := startNATS(t)
	m := startMember(t, n, "m1", 1, dir)
	s, _ := startNode(t, n, t.TempDir(), "b1")
	load := func(count int) {
		for range count {
			s.Append(recent("", "", 0))
		}
	}
	load(100)
	eventually(t, "events are stored", func() bool { return ledger(s).Stored == 100 })

	filler, err := os.Create(filepath.Join(dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	for block := make([]byte, 64<<10); err == nil; {
		_, err = filler.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	load(2000)
	eventually(t, "the node spools unacknowledged events", func() bool {
		l := ledger(s)
		return l.Detected == 2100 && l.Spooled > 0
	})
	if got := ledger(s); got.Stored+got.Spooled != 2100 {
		t.Errorf("%+v", got)
	}
	if stored := m.count(t); uint64(stored) < ledger(s).Stored {
		t.Errorf("%d events are stored and %d acknowledged", stored, ledger(s).Stored)
	}
	if err := errors.Join(filler.Close(), os.Remove(filler.Name())); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the remaining events are stored", func() bool { return ledger(s).Stored == 2100 })
	awaitBalanced(t, m.store, 2100)
	m.stop()
	if err := errors.Join(m.store.Close(), syscall.Unmount(dir, 0)); err != nil {
		t.Error(err)
	}
}

func TestProjection_NodeClockJump(t *testing.T) {
	n := startNATS(t)
	m := startMember(t, n, "m1", 1, t.TempDir())
	s, _ := startNode(t, n, t.TempDir(), "b1")
	jump := func(by time.Duration) {
		for range 50 {
			ev := recent("", "", 0)
			ev.Time = ev.Time.Add(by)
			s.Append(ev)
		}
	}
	for _, by := range []time.Duration{0, 23 * time.Hour, -20 * 24 * time.Hour, 0} {
		jump(by)
	}
	eventually(t, "all events are stored", func() bool { return ledger(s).Stored == 200 })
	awaitBalanced(t, m.store, 200)

	// Events years ahead are rejected, and the ledger records the reason.
	jump(3 * 365 * 24 * time.Hour)
	jump(0)
	eventually(t, "the spool is empty", func() bool { l := ledger(s); return l.Detected == 300 && l.Spooled == 0 })
	all, err := m.store.Ledger(t.Context(), events.LedgerQuery{})
	if err != nil || len(all) != 1 || all[0].Stored != 250 || all[0].Detected != 300 || all[0].Dropped["time"] != 50 ||
		!all[0].Balanced {
		t.Errorf("%+v, %v", all, err)
	}
	if got := scrape(t, m.tel, `edgefleet_events_rejected_total{reason="time"}`); got != "50" {
		t.Errorf("%q rejected", got)
	}
}

func TestProjection_MemberClockJump(t *testing.T) {
	const year = 365 * 24 * time.Hour
	var off, later atomic.Int64
	n, start := startNATS(t), time.Now()
	m := startMember(t, n, "m1", 1, t.TempDir(), func(o *events.Options) {
		o.Now = func() time.Time { return time.Now().Add(time.Duration(off.Load())) }
		o.Uptime = func() time.Duration { return time.Since(start) + time.Duration(later.Load()) }
	})
	s, _ := startNode(t, n, t.TempDir(), "b1")
	var sent uint64
	send := func(by time.Duration) {
		off.Store(int64(by))
		s.Append(recent("", "", 0))
		sent++
		eventually(t, "the event is acknowledged", func() bool { return ledger(s).Stored == sent })
	}
	for _, by := range []time.Duration{0, year, -year, 0} {
		send(by)
	}
	awaitBalanced(t, m.store, 4)

	// A jump that persists for a day becomes trusted.
	send(year)
	later.Store(int64(25 * time.Hour))
	send(year)
	if got := scrape(t, m.tel, `edgefleet_events_rejected_total{reason="time"}`); got != "1" {
		t.Errorf("%q rejected", got)
	}
}
