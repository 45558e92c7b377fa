package integrations_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

func TestLoop_ResumesAfterLeaderChange(t *testing.T) {
	withFixture(t, []string{"siem"}, func(_ *testing.T, w *fixture) {
		stop := w.lead()
		ids := w.store(3)
		advance(2 * time.Second)
		w.wantEvents("siem", ids...)
		stop()
		ids = append(ids, w.store(250)...) // stored while there is no leader
		stop = w.lead()
		advance(2 * time.Second)
		ids = append(ids, w.store(1)...)
		advance(2 * time.Second)
		stop()
		w.wantEvents("siem", ids...)
		if p := w.progress("siem"); p.Sent != 254 || p.Cursor("n1", "b1") != 254 || len(p.Deliveries) > fleet.MaxDeliveries {
			w.t.Errorf("%+v", p)
		}
	})
}

func TestLoop_IsolatesSlowReceiver(t *testing.T) {
	withFixture(t, []string{"slow", "quick"}, func(_ *testing.T, w *fixture) {
		release := make(chan struct{})
		w.setResponder(func(name string, _ delivery.Batch) delivery.Outcome {
			if name == "slow" {
				<-release
			}
			return delivery.Outcome{OK: true}
		})
		stop := w.lead()
		var ids []fleet.EventID
		for range 5 {
			ids = append(ids, w.store(100)...)
			advance(time.Second)
		}
		w.wantEvents("quick", ids...)
		w.wantEvents("slow")
		close(release)
		advance(2 * time.Second)
		w.wantEvents("slow", ids...)
		stop()
	})
}

func TestLoop_RetriesWithSameBatchID(t *testing.T) {
	withFixture(t, []string{"siem"}, func(t *testing.T, w *fixture) {
		w.setResponder(func(string, delivery.Batch) delivery.Outcome {
			return delivery.Outcome{Status: 500, Reason: "it failed"}
		})
		ids := w.store(5) // stored before the loop starts, so that they form one batch
		stop := w.lead()
		advance(30 * time.Second)
		ids = append(ids, w.store(5)...)
		advance(2 * time.Second)
		stop()
		before := w.progress("siem").Health
		if before.Failures < 2 || before.Failures > 4 || before.RetryAt.IsZero() ||
			w.progress("siem").Cursor("n1", "b1") != 0 {
			t.Errorf("%+v", before)
		}
		w.setResponder(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		stop = w.lead()
		advance(time.Minute)
		stop()
		w.wantEvents("siem", ids...)
		w.mu.Lock()
		first := slices.Compact(slices.Clone(w.batches["siem"]))
		w.mu.Unlock()
		if len(first) != 2 {
			t.Errorf("retries changed the batch ID: %v", w.batches["siem"])
		}
		if h := w.progress("siem").Health; h.Failures != 0 {
			t.Errorf("%+v", h)
		}
	})
}

func TestLoop_StopsFailingIntegration(t *testing.T) {
	withFixture(t, []string{"gone", "dead"}, func(t *testing.T, w *fixture) {
		w.setResponder(func(name string, _ delivery.Batch) delivery.Outcome {
			return delivery.Outcome{Gone: name == "gone", Reason: "because"}
		})
		stop := w.lead()
		ids := w.store(1)
		advance(time.Hour)
		if w.attempted("gone") != 1 || w.progress("gone").Health.Stopped == nil || w.progress("dead").Health.Stopped != nil {
			t.Errorf("after an hour: %d and %d attempts", w.attempted("gone"), w.attempted("dead"))
		}
		advance(25 * time.Hour)
		n := w.attempted("dead")
		if h := w.progress("dead").Health; h.Stopped == nil || n > 150 {
			t.Errorf("after a day and %d attempts: %+v", n, h)
		}
		advance(5 * time.Hour)
		if w.attempted("dead") != n {
			t.Error("stopped integration was retried")
		}
		w.setResponder(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		w.put("dead", false, func(*fleet.IntegrationSpec) {}) // an update re-enables it
		advance(2 * time.Second)
		// includes the notice about the other integration
		if got := w.got("dead"); len(got) != 2 || !strings.HasPrefix(string(got[0]), "gone:") || got[1] != ids[0] {
			t.Errorf("dead got %v", got)
		}
		w.wantEvents("gone")
		stop()
	})
}

func TestLoop_KeepsNoticeAcrossUpdate(t *testing.T) {
	withFixture(t, []string{"gone", "dead"}, func(t *testing.T, w *fixture) {
		w.setResponder(func(name string, _ delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: name == "dead"} })
		stop := w.lead()
		ids := w.store(1)
		advance(time.Second)
		w.setResponder(func(name string, _ delivery.Batch) delivery.Outcome { return delivery.Outcome{Gone: name == "gone"} })
		advance(time.Hour) // "gone" is stopped, and "dead" fails to deliver the notice
		if w.progress("gone").Health.Stopped == nil || w.progress("dead").Health.Failures == 0 {
			t.Fatalf("%+v and %+v", w.progress("gone").Health, w.progress("dead").Health)
		}
		w.setResponder(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		w.put("dead", false, func(*fleet.IntegrationSpec) {})
		advance(2 * time.Second)
		if got := w.got("dead"); len(got) != 2 || got[0] != ids[0] || !strings.HasPrefix(string(got[1]), "gone:") {
			t.Errorf("dead got %v", got)
		}
		stop()
	})
}

// If a receiver rejects one event, it gets all others and the delivery log shows the skipped event.
func TestLoop_SkipsRejectedEvent(t *testing.T) {
	withFixture(t, []string{"siem"}, func(t *testing.T, w *fixture) {
		ids := w.store(40)
		bad := ids[17]
		w.setResponder(func(_ string, b delivery.Batch) delivery.Outcome {
			if slices.ContainsFunc(b.Events, func(e fleet.Event) bool { return e.ID == bad }) {
				return delivery.Outcome{Status: 422, Reason: "the receiver rejected the events"}
			}
			return delivery.Outcome{OK: true, Status: 200}
		})
		stop := w.lead()
		advance(3 * time.Minute)
		stop()
		w.wantEvents("siem", slices.Delete(slices.Clone(ids), 17, 18)...)
		p := w.progress("siem")
		if p.Health.Failures != 0 || p.Cursor("n1", "b1") != 40 {
			t.Errorf("%+v", p)
		}
		if !slices.ContainsFunc(p.Deliveries, func(d fleet.Delivery) bool {
			return d.Events == 1 && !d.OK && d.Status == 422 && strings.HasSuffix(d.Reason, "this event is skipped")
		}) {
			t.Errorf("deliveries %+v", p.Deliveries)
		}
	})
}

// A receiver that rejects everything must not cause the whole backlog to be skipped.
func TestLoop_StopsWhenAllEventsRejected(t *testing.T) {
	withFixture(t, []string{"siem", "chat"}, func(t *testing.T, w *fixture) {
		w.put("chat", false, func(s *fleet.IntegrationSpec) { s.Types = []fleet.AttackType{fleet.AttackIntegration} })
		w.setResponder(func(name string, _ delivery.Batch) delivery.Outcome {
			return delivery.Outcome{OK: name == "chat", Status: 400, Reason: "the receiver rejected the events"}
		})
		stop := w.lead()
		w.store(1000)
		advance(26 * time.Hour)
		stop()
		if p := w.progress("siem"); p.Health.Stopped == nil || p.Cursor("n1", "b1") > 150 {
			t.Errorf("cursor = %d, health = %+v", p.Cursor("n1", "b1"), p.Health)
		}
		if got := w.got("chat"); len(got) != 1 || !strings.HasPrefix(string(got[0]), "siem:acme:") {
			t.Errorf("other integration got %v, want one notice", got)
		}
	})
}

func TestLoop_DeliversInSequence(t *testing.T) {
	withFixture(t, []string{"siem"}, func(_ *testing.T, w *fixture) {
		stop := w.lead()
		first := w.store(2)
		w.seq++ // event 3 is delayed
		late := w.store(2)
		advance(5 * time.Second)
		w.wantEvents("siem", first...)
		w.seq = 2
		third := w.store(1)
		advance(5 * time.Second)
		w.wantEvents("siem", slices.Concat(first, third, late)...)
		stop()
	})
}

func TestLoop_GapTimeout(t *testing.T) {
	withFixture(t, []string{"siem"}, func(_ *testing.T, w *fixture) {
		stop := w.lead()
		w.seq = 1
		later := w.store(2)
		advance(11 * time.Minute)
		w.wantEvents("siem", later...)
		w.seq = 0
		first := w.store(1)
		advance(2 * time.Second)
		w.wantEvents("siem", slices.Concat(later, first)...)
		stop()
	})
}

func TestLoop_Filters(t *testing.T) {
	withFixture(t, []string{"siem"}, func(_ *testing.T, w *fixture) {
		w.put("siem", false, func(s *fleet.IntegrationSpec) {
			s.Types, s.Blocked, s.Severity, s.Hosts = []fleet.AttackType{fleet.AttackSQLi}, true, "error",
				[]fleet.HostName{"shop.example.com"}
		})
		stop := w.lead()
		w.store(1, func(e *fleet.Event) { e.Type = fleet.AttackXSS })
		w.store(1, func(e *fleet.Event) { e.Status = fleet.Monitored })
		w.store(1, func(e *fleet.Event) { e.Rules[0].Severity = "warning" })
		w.store(1, func(e *fleet.Event) { e.Host = "www.example.com" })
		w.store(1, func(e *fleet.Event) { e.Tenant = "other" })
		wanted := w.store(1)
		advance(2 * time.Second)
		w.wantEvents("siem", wanted...)
		stop()
	})
}

func TestNotify_FiltersAndRetries(t *testing.T) {
	withFixture(t, []string{"chat", "siem"}, func(t *testing.T, w *fixture) {
		w.put("siem", false, func(s *fleet.IntegrationSpec) { s.Types = []fleet.AttackType{fleet.AttackSQLi} })
		w.put("chat", false, func(s *fleet.IntegrationSpec) { s.Severity = "critical" })
		w.setResponder(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{Status: 500} })
		l := w.loop()
		stop := w.runLoop(l)
		advance(time.Second)
		trigger := fleet.Trigger{ID: "t1", Tenant: "acme", Spec: fleet.TriggerSpec{Count: fleet.CountHits, WindowSeconds: 60}}
		notice := trigger.Notice(fleet.Suspect{Address: "192.0.2.1", Count: 3}, fleet.Event{}, time.Now())
		l.Notify(t.Context(), notice)
		advance(time.Second)
		w.wantEvents("chat")
		w.setResponder(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		advance(time.Minute)
		w.wantEvents("chat", notice.ID)
		w.wantEvents("siem")
		stop()
	})
}

func TestLoop_Replay(t *testing.T) {
	withFixture(t, []string{"siem"}, func(t *testing.T, w *fixture) {
		stop := w.lead()
		w.store(1)
		advance(time.Hour)
		since := time.Now()
		replayed := w.store(150)
		advance(time.Minute)
		until := time.Now()
		w.store(1)
		advance(time.Minute)
		before := len(w.got("siem"))
		replay := command.IntegrationReplay{
			Tenant: "acme", ID: "siem", Replay: fleet.IntegrationReplay{ID: "r1", Since: since, Until: until},
		}
		if _, err := w.Propose(t.Context(), command.Header{Time: time.Now()}, replay); err != nil {
			t.Fatal(err)
		}
		advance(5 * time.Second)
		if diff := cmp.Diff(replayed, w.got("siem")[before:]); diff != "" {
			t.Error(diff)
		}
		if r := w.progress("siem").Replay; r == nil || !r.Done || r.Events != 150 {
			t.Errorf("%+v", r)
		}
		stop()
	})
}

func TestLoop_BatchesCommits(t *testing.T) {
	var names []string
	for i := range 15 {
		names = append(names, fmt.Sprintf("i%d", i))
	}
	withFixture(t, names, func(t *testing.T, w *fixture) {
		stop := w.lead()
		advance(5 * time.Second)
		before := w.commits
		for range 10 {
			w.store(50)
		}
		advance(5 * time.Second)
		stop()
		if n := w.commits - before; n > 5 {
			t.Errorf("got %d commands for %d deliveries", n, w.attempts["i0"]*len(names))
		}
		for _, name := range names {
			if got := w.progress(name).Sent; got != 500 {
				t.Errorf("%s: sent %d events, want 500", name, got)
			}
		}
	})
}

// A burst overflows the loop's subscription. Events that are stored afterward must not advance the cursor past the
// missed events.
func TestLoop_DeliversEventsMissedInABurst(t *testing.T) {
	withFixture(t, []string{"siem"}, func(_ *testing.T, w *fixture) {
		release := make(chan struct{})
		w.setResponder(func(string, delivery.Batch) delivery.Outcome {
			<-release
			return delivery.Outcome{OK: true}
		})
		liveEvents := make(chan fleet.Event, 10)
		stop := w.runLoop(integrations.New(integrations.Options{
			State: w.state, Proposer: w, Events: &lossyEvents{Store: w.events, first: liveEvents},
			Sealer: w.kek, Send: w.send,
			Telemetry: observability.Discard(), Now: time.Now,
		}))
		defer stop()
		var ids []fleet.EventID
		for range 2 { // the first is being delivered while the second is pending
			advance(time.Second)
			var stored fleet.Event
			ids = append(ids, w.store(1, func(e *fleet.Event) { stored = *e })...)
			liveEvents <- stored
		}
		ids = append(ids, w.store(3)...)
		close(liveEvents)
		advance(5 * time.Second)
		ids = append(ids, w.store(1)...)
		advance(time.Second)
		close(release)
		advance(5 * time.Second)
		w.wantEvents("siem", ids...)
	})
}

// lossyEvents is a store whose first subscription is fed by the test.
type lossyEvents struct {
	*events.Store
	first chan fleet.Event
}

func (s *lossyEvents) Subscribe() (<-chan fleet.Event, func()) {
	if first := s.first; first != nil {
		s.first = nil
		return first, func() {}
	}
	return s.Store.Subscribe()
}

// A node publishes events concurrently, so a batch can contain them in any order. The store has settled the whole batch
// before the loop has seen all of it.
func TestLoop_DeliversEventsStoredOutOfOrder(t *testing.T) {
	withFixture(t, []string{"siem"}, func(t *testing.T, w *fixture) {
		defer w.lead()()
		var ids []fleet.EventID
		for range 6 {
			advance(time.Second)
			first := w.seq + 1
			batch := w.store(200, func(e *fleet.Event) {
				e.Seq = first + 199 - (e.Seq - first)
				e.ID = fleet.NewEventID(e.NodeID, e.Boot, e.Seq)
			})
			ids = append(ids, batch...)
		}
		advance(5 * time.Second)
		if got := len(w.got("siem")); got != len(ids) {
			t.Errorf("%d events arrived, want %d", got, len(ids))
		}
	})
}
