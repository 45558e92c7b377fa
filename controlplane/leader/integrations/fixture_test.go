package integrations_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// fixture has a real state machine and event store. Only the network is simulated.
type fixture struct {
	t      *testing.T
	state  *state.Store
	raft   *fsmtest.Log
	events *events.Store
	kek    *keyring.KEK
	seq    uint64

	mu       sync.Mutex
	commits  int
	respond  func(integration string, b delivery.Batch) delivery.Outcome
	arrived  map[string][]fleet.EventID
	batches  map[string][]string
	attempts map[string]int
}

func newFixture(t *testing.T, names ...string) *fixture {
	t.Helper()
	w := &fixture{
		t: t, state: state.New(), arrived: map[string][]fleet.EventID{}, batches: map[string][]string{},
		attempts: map[string]int{},
		respond:  func(string, delivery.Batch) delivery.Outcome { return delivery.Outcome{OK: true, Status: 200} },
	}
	w.raft = fsmtest.NewLog(w.state)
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

// put creates or updates an integration. Its URL contains its name.
func (w *fixture) put(name string, create bool, change func(*fleet.IntegrationSpec)) {
	w.t.Helper()
	i, _ := w.state.Read().Integration("acme", fleet.IntegrationID(name))
	if create {
		i.Integration = fleet.Integration{
			ID: fleet.IntegrationID(name), Tenant: "acme", Kind: fleet.IntegrationWebhook, Target: "https://x",
			Spec: fleet.IntegrationSpec{Format: fleet.FormatJSON},
		}
	}
	i.Generation++
	change(&i.Spec)
	var err error
	if i.Secret, err = delivery.Encrypt(w.kek, i.Integration, fleet.IntegrationSecret{URL: "https://" + name}); err != nil {
		w.t.Fatal(err)
	}
	if _, err := w.Propose(w.t.Context(), command.Header{Time: time.Now()},
		command.IntegrationPut{Put: command.Put{Create: create}, Integration: i}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *fixture) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.commits++
	return w.raft.Propose(ctx, h, b)
}

// store adds n events of node n1, numbered from w.seq+1.
func (w *fixture) store(n int, change ...func(*fleet.Event)) (ids []fleet.EventID) {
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

func (w *fixture) attempted(name string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.attempts[name]
}

func (w *fixture) send(_ context.Context, r delivery.Receiver, b delivery.Batch, _ time.Time) delivery.Outcome {
	name := r.Secret.URL[len("https://"):]
	w.mu.Lock()
	respond := w.respond
	w.mu.Unlock()
	out := respond(name, b)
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

func (w *fixture) setResponder(f func(string, delivery.Batch) delivery.Outcome) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.respond = f
}

func (w *fixture) loop() *integrations.Loop {
	return integrations.New(integrations.Options{
		State: w.state, Proposer: w, Events: w.events, Sealer: w.kek, Send: w.send, Telemetry: observability.Discard(),
		Now: time.Now,
	})
}

// lead runs a loop until stop is called.
func (w *fixture) lead() (stop func()) { return w.runLoop(w.loop()) }

func (w *fixture) runLoop(l *integrations.Loop) (stop func()) {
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

// advance advances the fake clock and waits for the loop to become idle.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (w *fixture) got(name string) []fleet.EventID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.arrived[name])
}

func (w *fixture) wantEvents(name string, ids ...fleet.EventID) {
	w.t.Helper()
	if diff := cmp.Diff(ids, w.got(name)); diff != "" {
		w.t.Errorf("%s: %s", name, diff)
	}
}

func (w *fixture) progress(name string) fleet.IntegrationProgress {
	p, _ := w.state.Read().IntegrationProgress("acme", fleet.IntegrationID(name))
	return p
}

// withFixture runs a test in a synctest bubble. The event store uses real files.
func withFixture(t *testing.T, names []string, test func(t *testing.T, w *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, names...)
		defer func() {
			if err := w.events.Close(); err != nil {
				t.Error(err)
			}
		}()
		test(t, w)
	})
}
