// Package integrations implements the leader loops that notify the tenants' receivers:
//
//   - [Loop] delivers attack events and notices. It decides what to send and in which order, retries failed deliveries,
//     and stops integrations that keep failing. Package delivery implements the formats and transports.
//   - [IncidentLoop] creates the notices for incidents.
//
// Each integration has a cursor per node boot in the replicated state. Sequence numbers are the same on all members, so
// a new leader resumes from the cursors. Delivery is at least once: events from the last second before a leader change
// are sent again with the same IDs. Without quorum, delivery continues and the cursors are committed later.
//
// Pending events stay in the event store. Each integration has a separate goroutine, so a slow receiver does not delay
// the others.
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
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Events is the part of the event store that the loop uses.
type Events interface {
	Subscribe() (<-chan fleet.Event, func())
	Positions(ctx context.Context, tenant fleet.TenantID, after events.Position) ([]events.Position, error)
	At(ctx context.Context, positions []events.Position) ([]fleet.Event, error)
	Settled(ctx context.Context, node fleet.NodeID, boot string) (uint64, error)
}

// Options configures a Loop. All fields are required.
type Options struct {
	State    *state.Store
	Proposer leader.Proposer
	Events   Events
	Sealer   keyring.Sealer
	// Send makes one delivery attempt. In production it is delivery.Send.
	Send      func(context.Context, delivery.Receiver, delivery.Batch, time.Time) delivery.Outcome
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

const (
	// flushInterval is how often cursors are committed.
	flushInterval = time.Second
	// maxCursorsPerCommand keeps a command below command.MaxBytes.
	maxCursorsPerCommand = 8192
)

// Loop delivers events to integrations.
type Loop struct {
	o         Options
	delivered metric.Int64Counter
	notices   chan fleet.Event
	// barrier carries the workers' requests to drain the subscription. Run passes all events that the store has
	// announced so far to the workers, and then closes the request's channel.
	barrier chan chan struct{}
}

// maxNotices limits the queued notices, both in total and per integration.
const maxNotices = 1000

// Notify queues an event that is not in the store for the tenant's integrations whose filters match it. The queue is in
// memory, so undelivered notices are lost on a leader change.
func (l *Loop) Notify(ctx context.Context, e fleet.Event) {
	select {
	case l.notices <- e:
	default:
		l.o.Telemetry.Logger.WarnContext(ctx, "dropped notice: queue is full", "tenant", e.Tenant, "notice", e.ID)
	}
}

// New returns a Loop and registers its metrics.
func New(o Options) *Loop {
	l := &Loop{
		o: o, delivered: o.Telemetry.Counter("edgefleet_integration_deliveries_total"),
		notices: make(chan fleet.Event, maxNotices), barrier: make(chan chan struct{}),
	}
	for _, k := range []fleet.IntegrationKind{
		fleet.IntegrationWebhook, fleet.IntegrationSyslog, fleet.IntegrationOTLP, fleet.IntegrationChat,
	} {
		for _, r := range []string{"ok", "failed"} {
			// initialize the series so that the first failure shows as an increase
			l.delivered.Add(context.Background(), 0, deliveryAttrs(k, r))
		}
	}
	o.Telemetry.Gauge("edgefleet_integrations", l.countByStatus)
	return l
}

func deliveryAttrs(kind fleet.IntegrationKind, result string) metric.MeasurementOption {
	return metric.WithAttributes(attribute.String("kind", string(kind)), attribute.String("result", result))
}

// countByStatus counts the integrations by status, according to this member's state.
func (l *Loop) countByStatus() []observability.Sample {
	v, n := l.o.State.Read(), map[string]int{"ok": 0, "failing": 0, "stopped": 0, "disabled": 0}
	for _, i := range v.AllIntegrations() {
		p, _ := v.IntegrationProgress(i.Tenant, i.ID)
		n[p.Health.Status(i.Integration)]++
	}
	var out []observability.Sample
	for status, count := range n {
		out = append(out, observability.Sample{
			Value: float64(count), Attrs: []attribute.KeyValue{attribute.String("status", status)},
		})
	}
	return out
}

type integrationKey struct {
	tenant fleet.TenantID
	id     fleet.IntegrationID
}

// workerSet holds the workers of one term of leadership.
type workerSet struct {
	mu  sync.Mutex
	all map[integrationKey]*worker
}

// forTenant lists the workers of a tenant, or all workers if tenant is empty.
func (t *workerSet) forTenant(tenant fleet.TenantID) (ws []*worker) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, w := range t.all {
		if tenant == "" || k.tenant == tenant {
			ws = append(ws, w)
		}
	}
	return ws
}

// Run runs the loop until ctx is canceled. It waits for all workers before it returns.
func (l *Loop) Run(ctx context.Context) error {
	t := &workerSet{all: map[integrationKey]*worker{}}
	var group sync.WaitGroup
	defer group.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	stored, cancel := l.o.Events.Subscribe()
	defer func() { cancel() }()
	group.Go(func() { l.commitProgress(ctx, t) })
	for {
		changed := l.o.State.Watch(state.Integrations, state.Tenants).WatchCh(ctx)
		l.syncWorkers(ctx, &group, t)
		for same := true; same; {
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
				same = false
			case e := <-l.notices:
				for _, w := range t.forTenant(e.Tenant) {
					w.notify(e)
				}
			case done := <-l.barrier:
				for range len(stored) {
					t.offer(<-stored)
				}
				close(done)
			case e, open := <-stored:
				if open {
					t.offer(e)
					continue
				}
				// The subscription overflowed or the store was closed. Resubscribe and rescan the store for missed
				// events.
				if !retry.Sleep(ctx, flushInterval) {
					return nil
				}
				stored, cancel = l.o.Events.Subscribe()
				for _, w := range t.forTenant("") {
					w.rescan()
				}
			}
		}
	}
}

// offer passes a stored event to the workers of its tenant.
func (t *workerSet) offer(e fleet.Event) {
	for _, w := range t.forTenant(e.Tenant) {
		w.offer(events.PositionOf(e))
	}
}

// syncWorkers starts workers for new integrations, stops those of deleted integrations and wakes the rest.
func (l *Loop) syncWorkers(ctx context.Context, group *sync.WaitGroup, t *workerSet) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := l.o.State.Read()
	exists := map[integrationKey]bool{}
	for _, i := range v.AllIntegrations() {
		k := integrationKey{i.Tenant, i.ID}
		exists[k] = true
		w := t.all[k]
		if w == nil {
			progress, _ := v.IntegrationProgress(i.Tenant, i.ID)
			workerCtx, stop := context.WithCancel(ctx)
			w = newWorker(l, k, progress, stop)
			t.all[k] = w
			group.Go(func() { w.run(workerCtx) })
		}
		w.signal()
	}
	for k, w := range t.all {
		if !exists[k] {
			w.stop()
			delete(t.all, k)
		}
	}
}

// commitProgress commits the workers' progress every flushInterval, in as few commands as possible. Progress that fails
// to commit is retried with the next flush.
func (l *Loop) commitProgress(ctx context.Context, t *workerSet) {
	tick := time.NewTicker(flushInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		var changed []fleet.IntegrationAdvance
		from := map[integrationKey]*worker{}
		for _, w := range t.forTenant("") {
			if a, ok := w.collect(); ok {
				changed = append(changed, a)
				from[w.key] = w
			}
		}
		for _, part := range splitAdvances(changed) {
			_, err := l.o.Proposer.Propose(ctx, leader.Header("integrations", l.o.Now()),
				command.IntegrationsProgress{Integrations: part})
			if err == nil {
				continue
			}
			for _, a := range part {
				from[integrationKey{a.Tenant, a.ID}].requeue(a)
			}
			if ctx.Err() == nil {
				l.o.Telemetry.Logger.WarnContext(ctx, "failed to commit integration progress", "err", err)
			}
		}
	}
}

// splitAdvances splits progress updates into batches that fit into a command.
func splitAdvances(all []fleet.IntegrationAdvance) (out [][]fleet.IntegrationAdvance) {
	size := maxCursorsPerCommand
	for _, a := range all {
		n := len(a.Cursors) + 8*(len(a.Deliveries)+1)
		if size += n; size > maxCursorsPerCommand {
			out, size = append(out, nil), n
		}
		out[len(out)-1] = append(out[len(out)-1], a)
	}
	return out
}

const (
	// minRetryDelay and maxRetryDelay limit the backoff after failed deliveries.
	minRetryDelay = 5 * time.Second
	maxRetryDelay = 15 * time.Minute
	// An integration is stopped when it has been failing for giveUpAfter and for at least giveUpAttempts attempts.
	giveUpAfter    = 24 * time.Hour
	giveUpAttempts = 10
)

// retryDelay returns the delay after the given number of consecutive failures. It grows exponentially, with 20% jitter.
func retryDelay(failures int) time.Duration {
	d := minRetryDelay << min(failures-1, 10)
	d = min(d, maxRetryDelay)
	return d - d/5 + rand.N(2*d/5)
}

// batchID derives the ID of a batch from its events, so that every leader uses the same ID for a retry.
func batchID(k integrationKey, replay string, evs []fleet.Event) string {
	parts := []string{string(k.tenant), string(k.id), replay}
	for _, e := range evs {
		parts = append(parts, string(e.ID))
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return "msg_" + hex.EncodeToString(sum[:16])
}

// cursorsOf returns one cursor per boot, at the highest sequence number among the given positions.
func cursorsOf(positions []events.Position) []fleet.IntegrationCursor {
	last := map[boot]fleet.IntegrationCursor{}
	for _, p := range positions {
		node, name, seq, err := fleet.ParseEventID(p.ID)
		if b := (boot{node, name}); err == nil && seq > last[b].Seq {
			last[b] = fleet.IntegrationCursor{Node: node, Boot: name, Seq: seq, Time: p.Time}
		}
	}
	cursors := make([]fleet.IntegrationCursor, 0, len(last))
	for _, m := range last {
		cursors = append(cursors, m)
	}
	slices.SortFunc(cursors, fleet.IntegrationCursor.Compare)
	return cursors
}
