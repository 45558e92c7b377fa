package integrations_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// world is a cluster with a real state machine and a real event store; only the network is played.
type world struct {
	t      *testing.T
	state  *state.Store
	fsm    *fsm.FSM
	events *events.Store
	kek    *keyring.KEK
	seq    uint64

	mu       sync.Mutex
	index    uint64
	commits  int
	answer   func(integration string, b delivery.Batch) delivery.Outcome
	arrived  map[string][]fleet.EventID
	batches  map[string][]string
	attempts map[string]int
}

func newWorld(t *testing.T, names ...string) *world {
	t.Helper()
	w := &world{
		t: t, state: state.New(), arrived: map[string][]fleet.EventID{}, batches: map[string][]string{}, attempts: map[string]int{},
		answer: func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true, Status: 200} },
	}
	w.fsm = fsm.New(w.state)
	var err error
	if w.kek, err = keyring.NewKEK(); err != nil {
		t.Fatal(err)
	}
	if w.events, err = events.Open(events.Options{Dir: t.TempDir()}); err != nil {
		t.Fatal(err)
	}
	tx := w.state.Write()
	tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Group: fleet.DefaultGroup, Form: fleet.SecurityEdge}})
	tx.Commit()
	for _, name := range names {
		w.put(name, true, func(*fleet.IntegrationSpec) {})
	}
	return w
}

// put makes or changes an integration; the address says who it is.
func (w *world) put(name string, create bool, change func(*fleet.IntegrationSpec)) {
	w.t.Helper()
	i, _ := w.state.Read().Integration("acme", fleet.IntegrationID(name))
	if create {
		i.Integration = fleet.Integration{ID: fleet.IntegrationID(name), Tenant: "acme", Kind: fleet.IntegrationWebhook, Target: "https://x", Spec: fleet.IntegrationSpec{Format: fleet.FormatJSON}}
	}
	i.Generation++
	change(&i.Spec)
	var err error
	if i.Secret, err = delivery.Encrypt(w.kek, i.Integration, fleet.IntegrationSecret{URL: "https://" + name}); err != nil {
		w.t.Fatal(err)
	}
	if _, err := w.Propose(w.t.Context(), command.Header{Time: time.Now()}, command.IntegrationPut{Put: command.Put{Create: create}, Integration: i}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) Propose(_ context.Context, h command.Header, b command.Body) (any, error) {
	entry, err := command.Encode(h, b)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.index++
	w.commits++
	r, _ := w.fsm.Apply(&raft.Log{Index: w.index, Data: entry}).(fsm.Result)
	if r.Err != nil {
		return nil, r.Err
	}
	return r.Object, nil
}

// store puts n events of the node n1, the first of them after a gap of skipped numbers.
func (w *world) store(n int, change ...func(*fleet.Event)) (ids []fleet.EventID) {
	w.t.Helper()
	var evs []fleet.Event
	for i := range n {
		w.seq++
		e := delivery.Sample("acme", time.Now().Add(time.Duration(i)))
		e.NodeID, e.Boot, e.Seq = "n1", "b1", w.seq
		e.ID = fleet.NewEventID(e.NodeID, e.Boot, e.Seq)
		for _, c := range change {
			c(&e)
		}
		evs, ids = append(evs, e), append(ids, e.ID)
	}
	if err := w.events.Put(w.t.Context(), evs); err != nil {
		w.t.Fatal(err)
	}
	return ids
}

func (w *world) attempted(name string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.attempts[name]
}

func (w *world) send(_ context.Context, r delivery.Receiver, b delivery.Batch, _ time.Time) delivery.Outcome {
	name := r.Secret.URL[len("https://"):]
	w.mu.Lock()
	answer := w.answer
	w.mu.Unlock()
	out := answer(name, b)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.attempts[name]++
	w.batches[name] = append(w.batches[name], b.ID)
	if out.OK {
		for _, e := range b.Events {
			w.arrived[name] = append(w.arrived[name], e.ID)
		}
	}
	return out
}

func (w *world) answers(f func(string, delivery.Batch) delivery.Outcome) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answer = f
}

func (w *world) loop() *integrations.Loop {
	return integrations.New(integrations.Options{State: w.state, Proposer: w, Events: w.events, Sealer: w.kek, Send: w.send, Telemetry: observability.Discard(), Now: time.Now})
}

// lead runs a loop until stop.
func (w *world) lead() (stop func()) { return w.leads(w.loop()) }

func (w *world) leads(l *integrations.Loop) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	return func() {
		w.t.Helper()
		cancel()
		if err := <-done; err != nil {
			w.t.Error(err)
		}
	}
}

// pass lets time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (w *world) got(name string) []fleet.EventID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.arrived[name])
}

func (w *world) wants(name string, ids ...fleet.EventID) {
	w.t.Helper()
	if diff := cmp.Diff(ids, w.got(name)); diff != "" {
		w.t.Errorf("%s: %s", name, diff)
	}
}

func (w *world) progress(name string) fleet.IntegrationProgress {
	p, _ := w.state.Read().IntegrationProgress("acme", fleet.IntegrationID(name))
	return p
}

// world runs a test on fake time; the store's files are real.
func inWorld(t *testing.T, names []string, test func(t *testing.T, w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, names...)
		defer func() {
			if err := w.events.Close(); err != nil {
				t.Error(err)
			}
		}()
		test(t, w)
	})
}

func TestTheNextLeaderGoesOnWhereTheLastOneWas(t *testing.T) {
	inWorld(t, []string{"siem"}, func(_ *testing.T, w *world) {
		stop := w.lead()
		ids := w.store(3)
		pass(2 * time.Second)
		w.wants("siem", ids...)
		stop()
		ids = append(ids, w.store(250)...) // while nobody leads
		stop = w.lead()
		pass(2 * time.Second)
		ids = append(ids, w.store(1)...)
		pass(2 * time.Second)
		stop()
		w.wants("siem", ids...)
		if p := w.progress("siem"); p.Sent != 254 || p.Cursor("n1", "b1") != 254 || len(p.Deliveries) > fleet.MaxDeliveries {
			w.t.Errorf("%+v", p)
		}
	})
}

func TestASlowReceiverHoldsNobodyUp(t *testing.T) {
	inWorld(t, []string{"slow", "quick"}, func(_ *testing.T, w *world) {
		release := make(chan struct{})
		w.answers(func(name string, _ delivery.Batch) delivery.Outcome {
			if name == "slow" {
				<-release
			}
			return delivery.Outcome{OK: true}
		})
		stop := w.lead()
		var ids []fleet.EventID
		for range 5 {
			ids = append(ids, w.store(100)...)
			pass(time.Second)
		}
		w.wants("quick", ids...)
		w.wants("slow")
		close(release)
		pass(2 * time.Second)
		w.wants("slow", ids...)
		stop()
	})
}

func TestAFailedDeliveryIsRepeatedUnderItsIDAlsoByTheNextLeader(t *testing.T) {
	inWorld(t, []string{"siem"}, func(t *testing.T, w *world) {
		w.answers(func(string, delivery.Batch) delivery.Outcome {
			return delivery.Outcome{Status: 500, Reason: "it failed"}
		})
		ids := w.store(5) // before the loop starts: a running loop may send the first event before it receives the others
		stop := w.lead()
		pass(30 * time.Second)
		ids = append(ids, w.store(5)...)
		pass(2 * time.Second)
		stop()
		before := w.progress("siem").Health
		if before.Failures < 2 || before.Failures > 4 || before.RetryAt.IsZero() || w.progress("siem").Cursor("n1", "b1") != 0 {
			t.Errorf("%+v", before)
		}
		w.answers(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		stop = w.lead()
		pass(time.Minute)
		stop()
		w.wants("siem", ids...)
		w.mu.Lock()
		first := slices.Compact(slices.Clone(w.batches["siem"]))
		w.mu.Unlock()
		if len(first) != 2 {
			t.Errorf("the first five events had several names: %v", w.batches["siem"])
		}
		if h := w.progress("siem").Health; h.Failures != 0 {
			t.Errorf("%+v", h)
		}
	})
}

func TestAReceiverIsGivenUpWhenItSaysSoOrFailsForADay(t *testing.T) {
	inWorld(t, []string{"gone", "dead"}, func(t *testing.T, w *world) {
		w.answers(func(name string, _ delivery.Batch) delivery.Outcome {
			return delivery.Outcome{Gone: name == "gone", Reason: "because"}
		})
		stop := w.lead()
		ids := w.store(1)
		pass(time.Hour)
		if w.attempted("gone") != 1 || w.progress("gone").Health.Stopped == nil || w.progress("dead").Health.Stopped != nil {
			t.Errorf("after an hour: %d and %d attempts", w.attempted("gone"), w.attempted("dead"))
		}
		pass(25 * time.Hour)
		n := w.attempted("dead")
		if h := w.progress("dead").Health; h.Stopped == nil || n > 150 {
			t.Errorf("after a day and %d attempts: %+v", n, h)
		}
		pass(5 * time.Hour)
		if w.attempted("dead") != n {
			t.Error("it is still tried")
		}
		w.answers(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		w.put("dead", false, func(*fleet.IntegrationSpec) {}) // somebody enables it again
		pass(2 * time.Second)
		if got := w.got("dead"); len(got) != 2 || !strings.HasPrefix(string(got[0]), "gone:") || got[1] != ids[0] { // it hears of the other one, too
			t.Errorf("dead got %v", got)
		}
		w.wants("gone")
		stop()
	})
}

func TestANoticeOutlivesAChangeOfTheIntegrationThatCouldNotSendIt(t *testing.T) {
	inWorld(t, []string{"gone", "dead"}, func(t *testing.T, w *world) {
		w.answers(func(name string, _ delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: name == "dead"} })
		stop := w.lead()
		ids := w.store(1)
		pass(time.Second)
		w.answers(func(name string, _ delivery.Batch) delivery.Outcome { return delivery.Outcome{Gone: name == "gone"} })
		pass(time.Hour) // one is given up, and the other fails with the notice of it
		if w.progress("gone").Health.Stopped == nil || w.progress("dead").Health.Failures == 0 {
			t.Fatalf("%+v and %+v", w.progress("gone").Health, w.progress("dead").Health)
		}
		w.answers(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		w.put("dead", false, func(*fleet.IntegrationSpec) {})
		pass(2 * time.Second)
		if got := w.got("dead"); len(got) != 2 || got[0] != ids[0] || !strings.HasPrefix(string(got[1]), "gone:") {
			t.Errorf("dead got %v", got)
		}
		stop()
	})
}

// A receiver that cannot take one event gets all others, and people see which one it was.
func TestAnEventThatIsRefusedHoldsNoOtherUp(t *testing.T) {
	inWorld(t, []string{"siem"}, func(t *testing.T, w *world) {
		ids := w.store(40)
		bad := ids[17]
		w.answers(func(_ string, b delivery.Batch) delivery.Outcome {
			if slices.ContainsFunc(b.Events, func(e fleet.Event) bool { return e.ID == bad }) {
				return delivery.Outcome{Status: 422, Reason: "it refused the events"}
			}
			return delivery.Outcome{OK: true, Status: 200}
		})
		stop := w.lead()
		pass(3 * time.Minute)
		stop()
		w.wants("siem", slices.Delete(slices.Clone(ids), 17, 18)...)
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

// A receiver that refuses everything is not sent an event after the other for nothing.
func TestAReceiverThatRefusesEverythingIsGivenUp(t *testing.T) {
	inWorld(t, []string{"siem", "chat"}, func(t *testing.T, w *world) {
		w.put("chat", false, func(s *fleet.IntegrationSpec) { s.Types = []fleet.AttackType{fleet.AttackIntegration} })
		w.answers(func(name string, _ delivery.Batch) delivery.Outcome {
			return delivery.Outcome{OK: name == "chat", Status: 400, Reason: "it refused the events"}
		})
		stop := w.lead()
		w.store(1000)
		pass(26 * time.Hour)
		stop()
		if p := w.progress("siem"); p.Health.Stopped == nil || p.Cursor("n1", "b1") > 150 {
			t.Errorf("it is at event %d: %+v", p.Cursor("n1", "b1"), p.Health)
		}
		if got := w.got("chat"); len(got) != 1 || !strings.HasPrefix(string(got[0]), "siem:acme:") {
			t.Errorf("the other integration was told %v", got)
		}
	})
}

func TestEventsComeInTheOrderOfTheirNodeAndWaitForThoseBefore(t *testing.T) {
	inWorld(t, []string{"siem"}, func(_ *testing.T, w *world) {
		stop := w.lead()
		first := w.store(2)
		w.seq++ // number 3 is on its way
		late := w.store(2)
		pass(5 * time.Second)
		w.wants("siem", first...)
		w.seq = 2
		third := w.store(1)
		pass(5 * time.Second)
		w.wants("siem", slices.Concat(first, third, late)...)
		stop()
	})
}

func TestEventsDoNotWaitForeverAndALateOneStillLeaves(t *testing.T) {
	inWorld(t, []string{"siem"}, func(_ *testing.T, w *world) {
		stop := w.lead()
		w.seq = 1
		later := w.store(2)
		pass(11 * time.Minute)
		w.wants("siem", later...)
		w.seq = 0
		first := w.store(1)
		pass(2 * time.Second)
		w.wants("siem", slices.Concat(later, first)...)
		stop()
	})
}

func TestOnlyWhatIsWantedLeaves(t *testing.T) {
	inWorld(t, []string{"siem"}, func(_ *testing.T, w *world) {
		w.put("siem", false, func(s *fleet.IntegrationSpec) {
			s.Types, s.Blocked, s.Severity, s.Hosts = []fleet.AttackType{fleet.AttackSQLi}, true, "error", []fleet.HostName{"shop.example.com"}
		})
		stop := w.lead()
		w.store(1, func(e *fleet.Event) { e.Type = fleet.AttackXSS })
		w.store(1, func(e *fleet.Event) { e.Status = fleet.Monitored })
		w.store(1, func(e *fleet.Event) { e.Rules[0].Severity = "warning" })
		w.store(1, func(e *fleet.Event) { e.Host = "www.example.com" })
		w.store(1, func(e *fleet.Event) { e.Tenant = "other" })
		wanted := w.store(1)
		pass(2 * time.Second)
		w.wants("siem", wanted...)
		stop()
	})
}

func TestANoticeGoesToWhoWantsItAndIsRepeatedUntilItArrives(t *testing.T) {
	inWorld(t, []string{"chat", "siem"}, func(t *testing.T, w *world) {
		w.put("siem", false, func(s *fleet.IntegrationSpec) { s.Types = []fleet.AttackType{fleet.AttackSQLi} })
		w.put("chat", false, func(s *fleet.IntegrationSpec) { s.Severity = "critical" })
		w.answers(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{Status: 500} })
		l := w.loop()
		stop := w.leads(l)
		pass(time.Second)
		trigger := fleet.Trigger{ID: "t1", Tenant: "acme", Spec: fleet.TriggerSpec{Count: fleet.CountHits, WindowSeconds: 60}}
		notice := trigger.Notice(fleet.Suspect{Address: "192.0.2.1", Count: 3}, fleet.Event{}, time.Now())
		l.Notify(t.Context(), notice)
		pass(time.Second)
		w.wants("chat")
		w.answers(func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true} })
		pass(time.Minute)
		w.wants("chat", notice.ID)
		w.wants("siem")
		stop()
	})
}

func TestAReplaySendsATimeAgainAfterNewEvents(t *testing.T) {
	inWorld(t, []string{"siem"}, func(t *testing.T, w *world) {
		stop := w.lead()
		w.store(1)
		pass(time.Hour)
		since := time.Now()
		again := w.store(150)
		pass(time.Minute)
		until := time.Now()
		w.store(1)
		pass(time.Minute)
		before := len(w.got("siem"))
		replay := command.IntegrationReplay{Tenant: "acme", ID: "siem", Replay: fleet.IntegrationReplay{ID: "r1", Since: since, Until: until}}
		if _, err := w.Propose(t.Context(), command.Header{Time: time.Now()}, replay); err != nil {
			t.Fatal(err)
		}
		pass(5 * time.Second)
		if diff := cmp.Diff(again, w.got("siem")[before:]); diff != "" {
			t.Error(diff)
		}
		if r := w.progress("siem").Replay; r == nil || !r.Done || r.Events != 150 {
			t.Errorf("%+v", r)
		}
		stop()
	})
}

func TestPositionsAreCommittedTogether(t *testing.T) {
	var names []string
	for i := range 15 {
		names = append(names, fmt.Sprintf("i%d", i))
	}
	inWorld(t, names, func(t *testing.T, w *world) {
		stop := w.lead()
		pass(5 * time.Second)
		before := w.commits
		for range 10 {
			w.store(50)
		}
		pass(5 * time.Second)
		stop()
		if n := w.commits - before; n > 5 {
			t.Errorf("%d commands for %d deliveries", n, w.attempts["i0"]*len(names))
		}
		for _, name := range names {
			if got := w.progress(name).Sent; got != 500 {
				t.Errorf("%s: %d events", name, got)
			}
		}
	})
}

// A burst overflows the loop's subscription. Events that are stored afterwards must not advance the delivery mark past
// the ones that were missed.
func TestLoop_DeliversEventsMissedInABurst(t *testing.T) {
	inWorld(t, []string{"siem"}, func(_ *testing.T, w *world) {
		release := make(chan struct{})
		w.answers(func(string, delivery.Batch) delivery.Outcome {
			<-release
			return delivery.Outcome{OK: true}
		})
		news := make(chan fleet.Event, 10)
		stop := w.leads(integrations.New(integrations.Options{
			State: w.state, Proposer: w, Events: &lossyEvents{Store: w.events, first: news}, Sealer: w.kek, Send: w.send,
			Telemetry: observability.Discard(), Now: time.Now,
		}))
		defer stop()
		var ids []fleet.EventID
		for range 2 { // the first is being delivered while the second is pending
			pass(time.Second)
			var stored fleet.Event
			ids = append(ids, w.store(1, func(e *fleet.Event) { stored = *e })...)
			news <- stored
		}
		ids = append(ids, w.store(3)...)
		close(news)
		pass(5 * time.Second)
		ids = append(ids, w.store(1)...)
		pass(time.Second)
		close(release)
		pass(5 * time.Second)
		w.wants("siem", ids...)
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

// A node publishes events concurrently, so one batch can hold them in any order. The store has settled the whole batch
// before the loop has seen all of it.
func TestLoop_DeliversEventsStoredOutOfOrder(t *testing.T) {
	inWorld(t, []string{"siem"}, func(t *testing.T, w *world) {
		defer w.lead()()
		var ids []fleet.EventID
		for range 6 {
			pass(time.Second)
			first := w.seq + 1
			batch := w.store(200, func(e *fleet.Event) {
				e.Seq = first + 199 - (e.Seq - first)
				e.ID = fleet.NewEventID(e.NodeID, e.Boot, e.Seq)
			})
			ids = append(ids, batch...)
		}
		pass(5 * time.Second)
		if got := len(w.got("siem")); got != len(ids) {
			t.Errorf("%d events arrived, want %d", got, len(ids))
		}
	})
}
