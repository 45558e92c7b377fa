package spool_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
)

// The ledger must balance at every step of a random run with crashes, disk failures, a full spool and irregular
// acknowledgments. In the end every event must be stored or dropped with a reason.
func TestLedger_BalancesUnderRandomFaults(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulate(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func simulate(t *testing.T, rnd *rand.Rand) {
	dir, d, p := t.TempDir(), &spool.Disk{}, &bus{}
	tenants := []fleet.TenantID{"acme", "globex", "initech"}
	boot, sampleAfter := 0, []int{0, math.MaxInt}[rnd.IntN(2)]
	var s *spool.Spool
	var stop func()
	next := func() {
		boot++
		s = openOn(t, dir, fmt.Sprintf("b%d", boot), d, func(o *spool.Options) {
			o.MaxBytes, o.SampleAfter = 1<<20, sampleAfter
		})
		stop = run(t, s, p)
	}
	next()
	appended, failed, lost := 0, false, false
	for range 60 {
		switch rnd.IntN(8) {
		case 0, 1, 2:
			for range rnd.IntN(300) {
				ev := event(tenants[rnd.IntN(len(tenants))])
				ev.RequestID, ev.ClientIP = fmt.Sprint("r", appended), fmt.Sprint("192.0.2.", rnd.IntN(20))
				s.Append(ev)
				appended++
			}
		case 3:
			d.FailWrite.Store(rnd.IntN(2) == 0)
			failed = failed || d.FailWrite.Load()
		case 4:
			p.set(rnd.IntN(2) == 0)
		case 5:
			for b := range boot {
				name := fmt.Sprintf("b%d", b+1)
				ack(s, fleet.MemberID(fmt.Sprintf("m%d", rnd.IntN(4))), 1+rnd.IntN(4), name,
					min(p.through(name), rnd.Uint64N(2000)))
			}
		case 6:
			time.Sleep(time.Duration(rnd.IntN(20)) * time.Second)
		case 7:
			if rnd.IntN(3) == 0 {
				synctest.Wait()
				stop()
				lost = lost || d.FailWrite.Load() // aggregates in memory cannot be saved
				if rnd.IntN(2) == 0 {
					lost = lost || failed
					s.Crash()
				} else if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				next()
				failed = d.FailWrite.Load()
			}
		}
		account(t, s, "")
	}
	d.FailWrite.Store(false)
	p.set(false)
	for range 20 { // aggregates are written once there is room, and resends back off
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		for b := range boot {
			for m := range 4 {
				name := fmt.Sprintf("b%d", b+1)
				ack(s, fleet.MemberID(fmt.Sprintf("m%d", m)), 1, name, p.through(name))
			}
		}
	}
	if reported := p.accountedHits(t); reported > appended || reported < appended && !lost {
		t.Errorf("events account for %d of %d hits", reported, appended)
	}
	for _, l := range s.Ledger() {
		if account(t, s, l.Tenant).Spooled != 0 {
			t.Errorf("left in the spool: %+v", l)
		}
	}
	if appended == 0 {
		t.Error("no events were appended")
	}
	stop()
}

// through returns the highest sequence number up to which all events of a boot have arrived.
func (b *bus) through(boot string) (n uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.received[fleet.NewEventID("n1", boot, n+1)] > 0 {
		n++
	}
	return n
}

// accountedHits returns the number of hits that the received events account for, and checks it against their running
// totals.
func (b *bus) accountedHits(t *testing.T) (all int) {
	t.Helper()
	type account struct {
		boot   string
		tenant fleet.TenantID
	}
	sums, totals, seen := map[account]uint64{}, map[account]uint64{}, map[fleet.EventID]bool{}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.messages {
		if ev := m.Event; !seen[ev.ID] {
			seen[ev.ID] = true
			k := account{ev.Boot, ev.Tenant}
			sums[k] += ev.AccountedHits()
			totals[k] = max(totals[k], ev.DetectedTotal)
			all += int(ev.AccountedHits())
		}
	}
	for k, n := range totals {
		if sums[k] != n {
			t.Errorf("%v: events account for %d hits of %d", k, sums[k], n)
		}
	}
	return all
}

func BenchmarkAppendDurably(b *testing.B) {
	s, err := spool.Open(spool.Options{Dir: b.TempDir(), Node: "n1", Boot: "b1", MaxBytes: 64 << 30})
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	ctx := b.Context()
	done := make(chan error, 1)
	p := &bus{down: true}
	go func() { done <- s.Run(ctx, p) }()
	ev := event("acme")
	spooled := func() (n uint64) {
		for _, l := range s.Ledger() {
			n += l.Spooled
		}
		return n
	}
	var sent uint64
	for b.Loop() {
		s.Append(ev)
		if sent++; sent%2048 == 0 {
			for spooled()+2048 < sent { // stay within the queue
				runtime.Gosched()
			}
		}
	}
	for spooled() < sent {
		runtime.Gosched()
	}
	b.ReportMetric(float64(sent)/b.Elapsed().Seconds(), "events/s")
}
