package spool_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
)

func sampling(o *spool.Options) { o.SampleAfter = 0 }

// hits appends n identical hits with different request IDs and paths.
func hits(s *spool.Spool, n int, change ...func(*fleet.Event)) {
	for i := range n {
		ev := event("acme")
		ev.RequestID, ev.Path = fmt.Sprintf("r%d", i), fmt.Sprintf("/%d", i)
		for _, c := range change {
			c(&ev)
		}
		s.Append(ev)
	}
	synctest.Wait()
}

func TestSampling_IdenticalHits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, p := open(t, t.TempDir(), "b1", sampling), &bus{}
		stop := run(t, s, p)
		defer stop()
		hits(s, 105)
		want := spool.Ledger{Tenant: "acme", Detected: 105, Spooled: 6, Sampled: 99, Dropped: map[spool.Reason]uint64{}}
		if diff := cmp.Diff(want, account(t, s, "acme")); diff != "" || p.total() != 5 {
			t.Errorf("%d events: %s", p.total(), diff)
		}
		time.Sleep(61 * time.Second)
		synctest.Wait()
		if last := p.messages[len(p.messages)-1].Event; len(p.ids()) != 6 || last.SampledCount != 99 ||
			last.DetectedTotal != 105 || last.Path != "/5" {
			t.Errorf("%d events, the last %+v", len(p.ids()), last)
		}
		for name, change := range map[string]func(*fleet.Event){
			"type": func(e *fleet.Event) { e.Type = fleet.AttackXSS }, "point": func(e *fleet.Event) { e.Point = "query[q]" },
			"host":   func(e *fleet.Event) { e.Host = "shop.example.com" },
			"method": func(e *fleet.Event) { e.Method = "POST" },
			"status": func(e *fleet.Event) { e.ResponseStatus = 200 },
			"client": func(e *fleet.Event) { e.ClientIP = "192.0.2.8" },
		} {
			before := len(p.ids())
			if hits(s, 7, change); len(p.ids()) != before+5 {
				t.Errorf("7 hits with another %s: %d written in full, want 5", name, len(p.ids())-before)
			}
		}
		time.Sleep(time.Hour)
		before := len(p.ids())
		if hits(s, 7); len(p.ids()) != before+5 {
			t.Errorf("an hour later: %d written in full, want 5", len(p.ids())-before)
		}
		p.accountedHits(t)
	})
}

// Triggers count the distinct payloads of a client.
func TestSampling_DistinctPayloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, p := open(t, t.TempDir(), "b1", sampling), &bus{}
		defer run(t, s, p)()
		hits(s, 10)
		for i := range 30 {
			hits(s, 2, func(e *fleet.Event) { e.Payloads = []string{fmt.Sprint("payload ", i)} })
		}
		different := map[string]bool{}
		for _, m := range p.messages {
			different[strings.Join(m.Event.Payloads, "")] = true
		}
		if len(different) != 20 || len(p.ids()) != 5+19 {
			t.Errorf("%d events with %d distinct payloads written in full", len(p.ids()), len(different))
		}
		p.accountedHits(t)
	})
}

func TestSampling_CountsSurviveRestart(t *testing.T) {
	for name, end := range map[string]func(*testing.T, *spool.Spool){
		"crash": func(_ *testing.T, s *spool.Spool) { s.Crash() },
		"close": func(t *testing.T, s *spool.Spool) {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, p := t.TempDir(), &bus{}
				for boot := range 5 {
					s := open(t, dir, fmt.Sprint("b", boot), sampling)
					stop := run(t, s, p)
					hits(s, 50)
					if boot == 2 { // release all events, so only checkpoints remain in the file
						ack(s, "m1", 1, "b2", 1<<40)
					}
					hits(s, 50)
					stop()
					end(t, s)
				}
				s := open(t, dir, "last", sampling)
				defer run(t, s, p)()
				synctest.Wait()
				if got := p.accountedHits(t); got != 500 || len(p.ids()) != 30 {
					t.Errorf("%d events account for %d hits, want 500", len(p.ids()), got)
				}
			})
		})
	}
}

func TestSpool_DropsLeastSevereFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, t.TempDir(), "b1", func(o *spool.Options) { o.MaxBytes = 1 << 20 })
		defer run(t, s, &bus{down: true})()
		severities := []string{"NOTICE", "warning", "error", "critical"}
		full := map[string]int{}
		for i := range 400 {
			severity := severities[i%4]
			before := account(t, s, "acme").Dropped[spool.DropFull]
			hits(s, 1, func(e *fleet.Event) {
				e.Rules[0].Severity, e.Payloads = severity, []string{strings.Repeat("x", fleet.MaxPayloadBytes)}
			})
			if account(t, s, "acme").Dropped[spool.DropFull] > before && full[severity] == 0 {
				full[severity] = i
			}
		}
		for i, severity := range severities[1:] {
			if full[severity] <= full[severities[i]] || full[severities[i]] == 0 {
				t.Errorf("%s was first dropped at event %d, %s at event %d", severities[i], full[severities[i]],
					severity, full[severity])
			}
		}
	})
}
