package integrations

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxBatchEvents limits the events per delivery. The higher maxBulkEvents applies to chat, which only summarizes
	// the events, and to syslog, where some receivers are slow to close each connection.
	maxBatchEvents = 100
	maxBulkEvents  = 1000
	// chatInterval is the minimum time between two messages to a chat or pager.
	chatInterval = 30 * time.Second
	// maxPending limits the positions held in memory. Further events are read from the store later.
	maxPending = 100_000
	// maxTimeSkew is how far the timestamps of a node's events may deviate from their sequence order.
	maxTimeSkew = time.Minute
	// unsettledRetry is the polling interval while events wait for earlier events.
	unsettledRetry = 250 * time.Millisecond
	// errorRetry is the delay after an error of the event store or the keyring.
	errorRetry = 30 * time.Second
	// idleInterval is how long an idle worker sleeps unless it is woken.
	idleInterval = time.Minute
)

// worker delivers the events of one integration.
type worker struct {
	l    *Loop
	key  integrationKey
	stop context.CancelFunc
	wake chan struct{}

	// The following fields belong to the run goroutine.

	// batch is the current batch. It is kept until it has been delivered.
	batch *batch
	// limit, if positive, caps the next batch after a receiver rejected a larger batch.
	limit int
	// skipped counts the events that were rejected individually since the last successful delivery.
	skipped int
	// notBefore is the earliest time of the next delivery. It enforces chatInterval after both successes and failures.
	notBefore time.Time

	mu sync.Mutex
	// progress is the current progress, including uncommitted changes. changed accumulates only the uncommitted
	// changes.
	progress fleet.IntegrationProgress
	changed  fleet.IntegrationAdvance
	dirty    bool
	pending  *pending
	// behind is set if the store may have events that are missing from pending.
	behind bool
	// notices holds events that are not in the store. They are sent first.
	notices []fleet.Event
}

// batch is a group of events that is delivered in one request.
type batch struct {
	delivery fleet.Delivery
	events   []fleet.Event
	// positions covers the events of the batch and those that the filter excluded.
	positions []events.Position
	// replay is the replay progress after this batch, or nil if the batch is not part of a replay.
	replay *fleet.ReplayProgress
}

func newWorker(l *Loop, k integrationKey, p fleet.IntegrationProgress, stop context.CancelFunc) *worker {
	return &worker{
		l: l, key: k, stop: stop, wake: make(chan struct{}, 1), progress: p,
		changed: fleet.IntegrationAdvance{ID: k.id, Tenant: k.tenant},
		pending: newPending(p.Cursors), behind: true, limit: p.Health.RetryBatchSize,
	}
}

// signal wakes the worker.
func (w *worker) signal() {
	select {
	case w.wake <- struct{}{}:
	default: // already signaled
	}
}

// offer adds the position of an event that was just stored. If earlier events may be missing from pending, the event is
// left for catchUp to find. Delivering it first would move the cursor past the earlier events.
func (w *worker) offer(at events.Position) {
	w.mu.Lock()
	if !w.behind && w.pending.n < maxPending {
		w.pending.add(at)
	} else {
		w.behind = true
	}
	w.mu.Unlock()
	w.signal()
}

// notify queues a notice. If the queue is full, the oldest notice is dropped.
func (w *worker) notify(e fleet.Event) {
	if e.Type == fleet.AttackIntegration && e.Rules[0].ID == string(w.key.id) {
		return // the notice is about this integration
	}
	w.mu.Lock()
	w.notices = append(w.notices[max(0, len(w.notices)-maxNotices+1):], e)
	w.mu.Unlock()
	w.signal()
}

// rescan records that the store has events that were not offered.
func (w *worker) rescan() {
	w.mu.Lock()
	w.behind = true
	w.mu.Unlock()
	w.signal()
}

// collect returns and clears the uncommitted progress. It reports whether there was any.
func (w *worker) collect() (fleet.IntegrationAdvance, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	a, dirty := w.changed, w.dirty
	a.Health = w.progress.Health
	w.changed, w.dirty = fleet.IntegrationAdvance{ID: w.key.id, Tenant: w.key.tenant}, false
	return a, dirty
}

// requeue restores progress that failed to commit.
func (w *worker) requeue(a fleet.IntegrationAdvance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed, w.dirty = mergeAdvances(a, w.changed, w.l.o.Now()), true
}

// updateProgress applies a change to the local progress and queues it for the next commit.
func (w *worker) updateProgress(change func(a *fleet.IntegrationAdvance)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := fleet.IntegrationAdvance{ID: w.key.id, Tenant: w.key.tenant, Health: w.progress.Health}
	change(&a)
	now := w.l.o.Now()
	w.progress = w.progress.Advance(a, now)
	w.changed, w.dirty = mergeAdvances(w.changed, a, now), true
}

// mergeAdvances combines two updates. The size of the result depends on the number of boots, not on the number of
// deliveries.
func mergeAdvances(a, b fleet.IntegrationAdvance, now time.Time) fleet.IntegrationAdvance {
	p := fleet.IntegrationProgress{
		Sent: a.Sent, Replay: a.Replay, Deliveries: a.Deliveries, Cursors: a.Cursors,
	}.Advance(b, now)
	return fleet.IntegrationAdvance{
		ID: b.ID, Tenant: b.Tenant, Sent: p.Sent, Health: p.Health, Replay: p.Replay, Deliveries: p.Deliveries,
		Cursors: p.Cursors,
	}
}

func (w *worker) currentProgress() fleet.IntegrationProgress {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.progress
}

// run delivers events until ctx is canceled.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		wait, err := w.step(ctx)
		if err != nil && ctx.Err() == nil {
			w.l.o.Telemetry.Logger.WarnContext(ctx, "integration worker failed", "tenant", w.key.tenant, "integration",
				w.key.id, "err", err)
			wait = errorRetry
		}
		if wait <= 0 {
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
		case <-w.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// step makes at most one delivery and returns the time until the next is due.
func (w *worker) step(ctx context.Context) (time.Duration, error) {
	v := w.l.o.State.Read()
	i, ok := v.Integration(w.key.tenant, w.key.id)
	if !ok {
		return idleInterval, nil // deleted, so the loop is about to stop this worker
	}
	if h := w.currentProgress().Health; h.Revision != i.Revision { // the filter may have changed or the receiver may be fixed
		w.updateProgress(func(a *fleet.IntegrationAdvance) { a.Health = h.ForRevision(i.Revision) })
		w.discardBatch(w.batch)
	}
	p := w.currentProgress()
	if i.Spec.Disabled || p.Health.Stopped != nil {
		return idleInterval, nil
	}
	now := w.l.o.Now()
	if at := later(p.Health.RetryAt, w.notBefore); now.Before(at) {
		return at.Sub(now), nil
	}
	if w.batch == nil {
		wait, err := w.nextBatch(ctx, i)
		if err != nil || w.batch == nil {
			return wait, err
		}
	}
	r, err := delivery.Decrypt(v, w.l.o.Sealer, i)
	if err != nil {
		return 0, err
	}
	w.deliver(ctx, i, r)
	return 0, nil
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// reset discards the current batch and pending events and restarts from the cursors.
func (w *worker) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batch, w.notBefore = nil, time.Time{}
	w.pending, w.behind = newPending(w.progress.Cursors), true
}

// nextBatch prepares the next batch from notices, new events or a replay, in that order. If there is none, it returns
// the time to wait.
func (w *worker) nextBatch(ctx context.Context, i fleet.IntegrationRecord) (time.Duration, error) {
	if err := w.catchUp(ctx); err != nil {
		return 0, err
	}
	limit := maxBatchEvents
	if i.Kind == fleet.IntegrationChat || i.Kind == fleet.IntegrationSyslog {
		limit = maxBulkEvents
	}
	if w.limit > 0 {
		limit = min(limit, w.limit)
	}
	if b := w.noticeBatch(i, limit); b != nil {
		w.batch = b
		return 0, nil
	}
	settled, err := w.settled(ctx)
	if err != nil {
		return 0, err
	}
	w.mu.Lock()
	positions, remaining := w.pending.take(limit, w.l.o.Now(), settled), w.pending.n
	w.mu.Unlock()
	switch {
	case len(positions) > 0:
		return 0, w.loadBatch(ctx, i, positions)
	case i.Replay != nil && !w.isReplayDone(i.Replay.ID):
		return 0, w.nextReplayBatch(ctx, i, limit)
	case remaining > 0:
		return unsettledRetry, nil
	}
	return idleInterval, nil
}

// noticeBatch returns a batch of the queued notices that match the filter, or nil.
func (w *worker) noticeBatch(i fleet.IntegrationRecord, limit int) *batch {
	w.mu.Lock()
	n := min(limit, len(w.notices))
	evs := w.notices[:n:n]
	w.notices = w.notices[n:]
	w.mu.Unlock()
	b := &batch{}
	if b.fill(i, evs, ""); len(b.events) == 0 {
		return nil
	}
	return b
}

// settled returns the settled sequence number of each boot with pending events. It queries the store without holding
// the lock, so that offer is never blocked.
func (w *worker) settled(ctx context.Context) (map[boot]uint64, error) {
	w.mu.Lock()
	settled := w.pending.pendingBoots()
	w.mu.Unlock()
	for b := range settled {
		through, err := w.l.o.Events.Settled(ctx, b.node, b.name)
		if err != nil {
			return nil, err
		}
		settled[b] = through
	}
	if len(settled) == 0 {
		return settled, nil
	}
	// Events are stored in any order. All settled events must be pending before any is taken, or the cursor would skip
	// them.
	done := make(chan struct{})
	select {
	case w.l.barrier <- done:
		<-done
		return settled, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// loadBatch reads the events at the given positions and prepares a batch of those that match the filter.
func (w *worker) loadBatch(ctx context.Context, i fleet.IntegrationRecord, positions []events.Position) error {
	evs, err := w.l.o.Events.At(ctx, positions)
	if err != nil {
		w.reset()
		return err
	}
	from := w.currentProgress().From
	evs = slices.DeleteFunc(evs, func(e fleet.Event) bool { return e.Time.Before(from) })
	b := &batch{positions: positions}
	b.fill(i, evs, "")
	if len(b.events) == 0 {
		w.updateProgress(func(a *fleet.IntegrationAdvance) { a.Cursors = cursorsOf(positions) })
		return nil
	}
	w.batch = b
	return nil
}

// fill adds the events that match the filter and sets the delivery's metadata.
func (b *batch) fill(i fleet.IntegrationRecord, evs []fleet.Event, replay string) {
	for _, e := range evs {
		if !i.Spec.Matches(e) {
			continue
		}
		if b.events = append(b.events, e); len(b.events) == 1 || e.Time.Before(b.delivery.First) {
			b.delivery.First = e.Time
		}
		b.delivery.Last = later(b.delivery.Last, e.Time)
	}
	b.delivery.ID, b.delivery.Events, b.delivery.Replay = batchID(integrationKey{i.Tenant, i.ID}, replay, b.events),
		len(b.events), replay != ""
}

// catchUp scans the store for events that are missing from pending, and adds their positions. It scans only if the
// worker is behind and pending is empty. If a scan stops at maxPending, the positions within maxTimeSkew of its end are
// left for the next scan, because events with lower sequence numbers may follow them.
func (w *worker) catchUp(ctx context.Context) error {
	w.mu.Lock()
	scan, from := w.behind && w.pending.n == 0, w.progress.From
	if scan {
		w.behind = false
	}
	w.mu.Unlock()
	if !scan {
		return nil
	}
	after := events.Position{Time: later(from, w.l.o.Now().Add(-fleet.IntegrationBacklog)), ID: firstID}
	var found []events.Position
	for complete := false; !complete; {
		page, err := w.l.o.Events.Positions(ctx, w.key.tenant, after)
		if err != nil {
			w.rescan()
			return err
		}
		w.mu.Lock()
		for _, at := range page {
			if !w.pending.isTaken(at.ID) {
				found = append(found, at)
			}
		}
		w.mu.Unlock()
		if complete = len(page) < events.MaxPositions; !complete {
			after = page[len(page)-1]
		}
		if len(found) >= maxPending { // read the rest after these are delivered
			w.rescan()
			cut := found[len(found)-1].Time.Add(-maxTimeSkew)
			for n := len(found); n > maxPending/2 && found[n-1].Time.After(cut); n-- {
				found = found[:n-1]
			}
			complete = true
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, at := range found {
		w.pending.add(at)
	}
	return nil
}

// firstID sorts before all event IDs.
var firstID = fleet.NewEventID("0", "0", 0)

// deliver makes one attempt to send the current batch and records the outcome.
func (w *worker) deliver(ctx context.Context, i fleet.IntegrationRecord, r delivery.Receiver) {
	b, start := w.batch, w.l.o.Now()
	out := w.l.o.Send(ctx, r, delivery.Batch{ID: b.delivery.ID, Events: b.events}, start)
	if ctx.Err() != nil {
		return // leadership was lost
	}
	now := w.l.o.Now()
	d := &b.delivery
	d.At, d.DurationMS, d.OK, d.Status, d.Reason = start, now.Sub(start).Milliseconds(), out.OK, out.Status, out.Reason
	d.Attempts++
	w.l.delivered.Add(ctx, 1, deliveryAttrs(i.Kind, result(out)))
	if i.Kind == fleet.IntegrationChat {
		w.notBefore = now.Add(chatInterval)
	}
	if !out.OK {
		w.recordFailure(ctx, out, now, i)
		return
	}
	w.skipped = 0
	if w.batch, w.limit = nil, w.limit*2; w.limit > maxBulkEvents {
		w.limit = 0
	}
	w.updateProgress(func(a *fleet.IntegrationAdvance) {
		a.Health = fleet.IntegrationHealth{Revision: i.Revision}
		a.Sent, a.Deliveries, a.Replay = uint64(len(b.events)), []fleet.Delivery{*d}, b.replay
		a.Cursors = cursorsOf(b.positions)
	})
}

func result(o delivery.Outcome) string {
	if o.OK {
		return "ok"
	}
	return "failed"
}

// isPayloadRejection reports whether an HTTP status means that the receiver rejected the content of the batch. Other
// events may still be accepted.
func isPayloadRejection(status int) bool {
	return status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge ||
		status == http.StatusUnprocessableEntity
}

// recordFailure records a failed attempt. A rejected batch is bisected until the offending event is found, and that
// event is skipped and noted in the delivery log. If every event is rejected, the backoff grows until the integration
// is stopped.
func (w *worker) recordFailure(ctx context.Context, out delivery.Outcome, now time.Time, i fleet.IntegrationRecord) {
	b := w.batch
	rejected := isPayloadRejection(out.Status)
	skip := rejected && len(b.events) == 1
	w.updateProgress(func(a *fleet.IntegrationAdvance) {
		h := &a.Health
		if h.Failures++; h.Failures == 1 {
			h.Since = now
		}
		h.RetryAt, h.RetryBatchSize = now.Add(retryDelay(h.Failures)), len(b.positions)
		switch {
		case skip:
			w.skipped++
			h.RetryAt, h.RetryBatchSize = now.Add(retryDelay(w.skipped)), 1
			b.delivery.Reason += "; this event is skipped"
			a.Replay, a.Cursors = b.replay, cursorsOf(b.positions)
		case rejected:
			h.RetryAt, h.RetryBatchSize = now.Add(retryDelay(1)), max(1, len(b.events)/2)
		}
		switch {
		case out.Gone:
			h.Stopped = &fleet.IntegrationStop{At: now, Reason: out.Reason}
		case h.Failures >= giveUpAttempts && now.Sub(h.Since) >= giveUpAfter:
			h.Stopped = &fleet.IntegrationStop{
				At: now, Reason: "no successful delivery for " + strconv.Itoa(int(now.Sub(h.Since)/time.Hour)) +
					" hours: " + out.Reason,
			}
		}
		a.Deliveries = []fleet.Delivery{b.delivery}
	})
	h := w.currentProgress().Health
	if h.Stopped != nil {
		w.l.o.Telemetry.Logger.WarnContext(ctx, "stopped integration until it is updated", "tenant", i.Tenant,
			"integration", i.ID, "reason", h.Stopped.Reason)
		w.l.Notify(ctx, h.Stopped.Notice(i.Integration))
	}
	switch {
	case skip:
		w.batch, w.limit = nil, h.RetryBatchSize
	case rejected:
		w.discardBatch(b)
		w.limit = h.RetryBatchSize
	}
}

// discardBatch resets the worker so that the events of b, which may be nil, are selected again.
func (w *worker) discardBatch(b *batch) {
	w.reset()
	if b != nil && len(b.positions) == 0 && b.replay == nil { // notices cannot be reloaded from the store
		w.mu.Lock()
		w.notices = slices.Concat(b.events, w.notices)
		w.mu.Unlock()
	}
}
