// Package integrations is the leader's loop that sends attack events to the receivers of tenants.
//
// It owns who gets which events in which order, when a delivery is repeated, and when a receiver is given up. Formats and
// connections are package delivery's. The position of each integration is in the replicated state, by the boots of nodes and their
// sequence numbers, which are the same on every member: the next leader goes on there. What was sent in the last
// second before a leader was lost is sent again, with the same event ids. Events wait in the store, not here; each integration has
// a goroutine of its own, so that a slow receiver holds up nobody else. Without a quorum events go on being sent, and the
// position is committed later.
package integrations

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Events is what the loop needs of the event store.
type Events interface {
	Subscribe() (<-chan fleet.Event, func())
	Places(ctx context.Context, tenant fleet.TenantID, after events.Position) ([]events.Position, error)
	At(ctx context.Context, places []events.Position) ([]fleet.Event, error)
	Settled(ctx context.Context, node fleet.NodeID, boot string) (uint64, error)
}

// Options configure the loop; all are needed.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	Events   Events
	Sealer   keyring.Sealer
	// Send makes one attempt to deliver: delivery.Send.
	Send      func(context.Context, delivery.Receiver, delivery.Batch, time.Time) delivery.Outcome
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

const (
	// flushEvery is how often positions are committed.
	flushEvery = time.Second
	// maxMarks bounds the positions of one command, so that it stays below command.MaxBytes.
	maxMarks = 8192
)

// Loop is the loop.
type Loop struct {
	o         Options
	delivered metric.Int64Counter
	notices   chan fleet.Event
	// barrier carries requests to offer all events that the store has announced so far. Run closes each when it is done.
	barrier chan chan struct{}
}

// maxNotices bounds the notices that wait, of all tenants and of each integration.
const maxNotices = 1000

// Notify sends a tenant's integrations an event that is in no store, as soon as they take it, if they want such events. It
// is kept in memory only: what has not arrived when another member leads does not arrive.
func (l *Loop) Notify(ctx context.Context, e fleet.Event) {
	select {
	case l.notices <- e:
	default:
		l.o.Telemetry.Logger.WarnContext(ctx, "too many notices wait for integrations: this one is dropped", "tenant", e.Tenant, "notice", e.ID)
	}
}

// New makes the loop.
func New(o Options) *Loop {
	l := &Loop{
		o: o, delivered: o.Telemetry.Counter("edgefleet_integration_deliveries_total"),
		notices: make(chan fleet.Event, maxNotices), barrier: make(chan chan struct{}),
	}
	for _, k := range []fleet.IntegrationKind{fleet.IntegrationWebhook, fleet.IntegrationSyslog, fleet.IntegrationOTLP, fleet.IntegrationChat} {
		for _, r := range []string{"ok", "failed"} {
			l.delivered.Add(context.Background(), 0, of(k, r)) // so that the first failure is an increase
		}
	}
	o.Telemetry.Gauge("edgefleet_integrations", l.count)
	return l
}

func of(kind fleet.IntegrationKind, result string) metric.MeasurementOption {
	return metric.WithAttributes(attribute.String("kind", string(kind)), attribute.String("result", result))
}

// count is how many integrations are in which state, as this member has them.
func (l *Loop) count() []observability.Sample {
	v, n := l.o.State.Read(), map[string]int{"ok": 0, "failing": 0, "stopped": 0, "disabled": 0}
	for _, i := range v.AllIntegrations() {
		p, _ := v.IntegrationProgress(i.Tenant, i.ID)
		n[p.Health.Status(i.Integration)]++
	}
	var out []observability.Sample
	for status, count := range n {
		out = append(out, observability.Sample{Value: float64(count), Attrs: []attribute.KeyValue{attribute.String("status", status)}})
	}
	return out
}

type key struct {
	tenant fleet.TenantID
	id     fleet.IntegrationID
}

// team are the workers of one time of leadership.
type team struct {
	mu  sync.Mutex
	all map[key]*worker
}

// of lists the workers of a tenant; of all with an empty one.
func (t *team) of(tenant fleet.TenantID) (ws []*worker) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, w := range t.all {
		if tenant == "" || k.tenant == tenant {
			ws = append(ws, w)
		}
	}
	return ws
}

// Run blocks until ctx ends. Workers that are under way have ended when it returns.
func (l *Loop) Run(ctx context.Context) error {
	t := &team{all: map[key]*worker{}}
	var group sync.WaitGroup
	defer group.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	news, cancel := l.o.Events.Subscribe()
	defer func() { cancel() }()
	group.Go(func() { l.commit(ctx, t) })
	for {
		changed := l.o.State.Watch(state.Integrations, state.Tenants).WatchCh(ctx)
		l.follow(ctx, &group, t)
		for same := true; same; {
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
				same = false
			case e := <-l.notices:
				for _, w := range t.of(e.Tenant) {
					w.notify(e)
				}
			case done := <-l.barrier:
				for range len(news) {
					t.offer(<-news)
				}
				close(done)
			case e, open := <-news:
				if open {
					t.offer(e)
					continue
				}
				// This reader was too slow, or the store was closed. What was missed is in the store.
				select {
				case <-ctx.Done():
					return nil
				case <-time.After(flushEvery):
				}
				news, cancel = l.o.Events.Subscribe()
				for _, w := range t.of("") {
					w.rescan()
				}
			}
		}
	}
}

// offer passes a stored event to the workers of its tenant.
func (t *team) offer(e fleet.Event) {
	for _, w := range t.of(e.Tenant) {
		w.offer(events.PositionOf(e))
	}
}

// follow starts a worker for each new integration, ends those of the ones that are gone, and wakes the others.
func (l *Loop) follow(ctx context.Context, group *sync.WaitGroup, t *team) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := l.o.State.Read()
	there := map[key]bool{}
	for _, i := range v.AllIntegrations() {
		k := key{i.Tenant, i.ID}
		there[k] = true
		w := t.all[k]
		if w == nil {
			progress, _ := v.IntegrationProgress(i.Tenant, i.ID)
			own, stop := context.WithCancel(ctx)
			w = newWorker(l, k, progress, stop)
			t.all[k] = w
			group.Go(func() { w.run(own) })
		}
		w.nudge()
	}
	for k, w := range t.all {
		if !there[k] {
			w.stop()
			delete(t.all, k)
		}
	}
}

// commit writes down every second what changed, of all workers in one command where it fits. What cannot be committed now is
// kept for the next time.
func (l *Loop) commit(ctx context.Context, t *team) {
	tick := time.NewTicker(flushEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		var changed []fleet.IntegrationAdvance
		from := map[key]*worker{}
		for _, w := range t.of("") {
			if a, ok := w.collect(); ok {
				changed = append(changed, a)
				from[w.key] = w
			}
		}
		for _, part := range parts(changed) {
			_, err := l.o.Proposer.Propose(ctx, leader.Header("integrations", l.o.Now()), command.IntegrationsProgress{Integrations: part})
			if err == nil {
				continue
			}
			for _, a := range part {
				from[key{a.Tenant, a.ID}].takeBack(a)
			}
			if ctx.Err() == nil {
				l.o.Telemetry.Logger.WarnContext(ctx, "the positions of integrations cannot be committed yet", "err", err)
			}
		}
	}
}

// parts cuts what changed into commands that are not too large.
func parts(all []fleet.IntegrationAdvance) (out [][]fleet.IntegrationAdvance) {
	size := maxMarks
	for _, a := range all {
		n := len(a.Cursors) + 8*(len(a.Deliveries)+1)
		if size += n; size > maxMarks {
			out, size = append(out, nil), n
		}
		out[len(out)-1] = append(out[len(out)-1], a)
	}
	return out
}

const (
	// retryFirst and retryMost are the pauses after the first failure and after many.
	retryFirst = 5 * time.Second
	retryMost  = 15 * time.Minute
	// giveUpAfter is how long a receiver must fail, in at least giveUpTries attempts, until nothing more is sent to it.
	giveUpAfter = 24 * time.Hour
	giveUpTries = 10
)

// pause is how long to wait after so many failures in a row: twice as long each time, and a bit more or less, so that receivers
// that come back are not met by all at once.
func pause(failures int) time.Duration {
	d := retryFirst << min(failures-1, 10)
	d = min(d, retryMost)
	return d - d/5 + rand.N(2*d/5)
}

// batchID names a batch by its events: whoever sends the same ones gives them the same name.
func batchID(k key, replay string, evs []fleet.Event) string {
	parts := []string{string(k.tenant), string(k.id), replay}
	for _, e := range evs {
		parts = append(parts, string(e.ID))
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return "msg_" + hex.EncodeToString(sum[:16])
}

// marksOf are the positions after places.
func marksOf(places []events.Position) []fleet.IntegrationCursor {
	last := map[boot]fleet.IntegrationCursor{}
	for _, p := range places {
		node, name, seq, err := fleet.ParseEventID(p.ID)
		if b := (boot{node, name}); err == nil && seq > last[b].Seq {
			last[b] = fleet.IntegrationCursor{Node: node, Boot: name, Seq: seq, Time: p.Time}
		}
	}
	marks := make([]fleet.IntegrationCursor, 0, len(last))
	for _, m := range last {
		marks = append(marks, m)
	}
	slices.SortFunc(marks, fleet.IntegrationCursor.Compare)
	return marks
}
