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
	// batchEvents bounds the events of a delivery, manyEvents those of one to a chat, which counts them, or by syslog, where some
	// receivers have the end of each connection waited for.
	batchEvents = 100
	manyEvents  = 1000
	// chatPause is the least time between two messages to a chat or pager.
	chatPause = 30 * time.Second
	// maxPending bounds the places that are remembered; what is beyond is looked up in the store again.
	maxPending = 100_000
	// slack is how far the times of a node's events may be out of the order of their numbers.
	slack = time.Minute
	// unsettledPause is how soon a worker looks again for events that others hold up.
	unsettledPause = 250 * time.Millisecond
	// errorPause is how long a worker waits when the store or the keys fail it.
	errorPause = 30 * time.Second
	// idle is how long a worker sleeps unless something wakes it.
	idle = time.Minute
)

// worker sends the events of one integration.
type worker struct {
	l    *Loop
	key  key
	stop context.CancelFunc
	wake chan struct{}

	// Only the goroutine of run uses these.

	// batch is what is being sent, until it has arrived.
	batch *batch
	// limit bounds the next batch: a receiver may have found one too large.
	limit int
	// skipped counts the events that the receiver refused one by one, since one arrived.
	skipped int
	// notBefore is the earliest time of the next delivery, whatever became of the last.
	notBefore time.Time

	mu sync.Mutex
	// progress is as it will be in the state; changed is what is not there yet.
	progress fleet.IntegrationProgress
	changed  fleet.IntegrationAdvance
	dirty    bool
	pending  *pending
	// behind: there may be events in the store that are not in pending.
	behind bool
	// notices are events that are in no store; they go first.
	notices []fleet.Event
}

// batch are events that are sent together.
type batch struct {
	delivery fleet.Delivery
	events   []fleet.Event
	// places are those of the events and of others that are not wanted.
	places []events.Position
	// replay is where the replay is after this batch; nil if it is none.
	replay *fleet.ReplayProgress
}

func newWorker(l *Loop, k key, p fleet.IntegrationProgress, stop context.CancelFunc) *worker {
	return &worker{
		l: l, key: k, stop: stop, wake: make(chan struct{}, 1), progress: p, changed: fleet.IntegrationAdvance{ID: k.id, Tenant: k.tenant},
		pending: newPending(p.Cursors), behind: true, limit: p.Health.RetryBatchSize,
	}
}

// nudge has the worker look for work.
func (w *worker) nudge() {
	select {
	case w.wake <- struct{}{}:
	default: // it will
	}
}

// offer adds the position of an event that was just stored. While earlier events may be missing, it leaves the event to
// lookBehind: delivering it first would move the mark past them.
func (w *worker) offer(at events.Position) {
	w.mu.Lock()
	if !w.behind && w.pending.n < maxPending {
		w.pending.add(at)
	} else {
		w.behind = true
	}
	w.mu.Unlock()
	w.nudge()
}

// notify gives it an event that is in no store. Of too many, the oldest are dropped.
func (w *worker) notify(e fleet.Event) {
	if e.Type == fleet.AttackIntegration && e.Rules[0].ID == string(w.key.id) {
		return // about itself
	}
	w.mu.Lock()
	w.notices = append(w.notices[max(0, len(w.notices)-maxNotices+1):], e)
	w.mu.Unlock()
	w.nudge()
}

// rescan says that events were stored which were not offered.
func (w *worker) rescan() {
	w.mu.Lock()
	w.behind = true
	w.mu.Unlock()
	w.nudge()
}

// collect is what changed since the last call, if anything did.
func (w *worker) collect() (fleet.IntegrationAdvance, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	a, dirty := w.changed, w.dirty
	a.Health = w.progress.Health
	w.changed, w.dirty = fleet.IntegrationAdvance{ID: w.key.id, Tenant: w.key.tenant}, false
	return a, dirty
}

// takeBack keeps what could not be committed.
func (w *worker) takeBack(a fleet.IntegrationAdvance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changed, w.dirty = join(a, w.changed, w.l.o.Now()), true
}

// note changes the progress, here and with the next commit in the state.
func (w *worker) note(change func(a *fleet.IntegrationAdvance)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	a := fleet.IntegrationAdvance{ID: w.key.id, Tenant: w.key.tenant, Health: w.progress.Health}
	change(&a)
	now := w.l.o.Now()
	w.progress = w.progress.Advance(a, now)
	w.changed, w.dirty = join(w.changed, a, now), true
}

// join makes one advance of two, so that it grows with the boots of nodes and not with the deliveries.
func join(a, b fleet.IntegrationAdvance, now time.Time) fleet.IntegrationAdvance {
	p := fleet.IntegrationProgress{Sent: a.Sent, Replay: a.Replay, Deliveries: a.Deliveries, Cursors: a.Cursors}.Advance(b, now)
	return fleet.IntegrationAdvance{ID: b.ID, Tenant: b.Tenant, Sent: p.Sent, Health: p.Health, Replay: p.Replay, Deliveries: p.Deliveries, Cursors: p.Cursors}
}

func (w *worker) now() fleet.IntegrationProgress {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.progress
}

// run sends events until ctx ends.
func (w *worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		wait, err := w.step(ctx)
		if err != nil && ctx.Err() == nil {
			w.l.o.Telemetry.Logger.WarnContext(ctx, "an integration cannot go on", "tenant", w.key.tenant, "integration", w.key.id, "err", err)
			wait = errorPause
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

// step does what is due, and says for how long nothing will be.
func (w *worker) step(ctx context.Context) (time.Duration, error) {
	v := w.l.o.State.Read()
	i, ok := v.Integration(w.key.tenant, w.key.id)
	if !ok {
		return idle, nil // the loop ends this worker
	}
	if h := w.now().Health; h.Revision != i.Revision { // people changed it: other events may be wanted, and it may work now
		w.note(func(a *fleet.IntegrationAdvance) { a.Health = h.ForRevision(i.Revision) })
		w.again(w.batch)
	}
	p := w.now()
	if i.Spec.Disabled || p.Health.Stopped != nil {
		return idle, nil
	}
	now := w.l.o.Now()
	if at := later(p.Health.RetryAt, w.notBefore); now.Before(at) {
		return at.Sub(now), nil
	}
	if w.batch == nil {
		wait, err := w.next(ctx, i)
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

// begin forgets what was chosen, and begins after what was sent.
func (w *worker) begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.batch, w.notBefore = nil, time.Time{}
	w.pending, w.behind = newPending(w.progress.Cursors), true
}

// next chooses the next batch: of new events, or else of those that are to be sent again.
func (w *worker) next(ctx context.Context, i fleet.IntegrationRecord) (time.Duration, error) {
	if err := w.lookBehind(ctx); err != nil {
		return 0, err
	}
	most := batchEvents
	if i.Kind == fleet.IntegrationChat || i.Kind == fleet.IntegrationSyslog {
		most = manyEvents
	}
	if w.limit > 0 {
		most = min(most, w.limit)
	}
	if b := w.noticed(i, most); b != nil {
		w.batch = b
		return 0, nil
	}
	settled, err := w.settled(ctx)
	if err != nil {
		return 0, err
	}
	w.mu.Lock()
	places, left := w.pending.take(most, w.l.o.Now(), settled), w.pending.n
	w.mu.Unlock()
	switch {
	case len(places) > 0:
		return 0, w.choose(ctx, i, places)
	case i.Replay != nil && !w.replayed(i.Replay.ID):
		return 0, w.replay(ctx, i, most)
	case left > 0:
		return unsettledPause, nil
	}
	return idle, nil
}

// noticed makes a batch of the notices that are wanted; nil without any.
func (w *worker) noticed(i fleet.IntegrationRecord, most int) *batch {
	w.mu.Lock()
	n := min(most, len(w.notices))
	evs := w.notices[:n:n]
	w.notices = w.notices[n:]
	w.mu.Unlock()
	b := &batch{}
	if b.fill(i, evs, ""); len(b.events) == 0 {
		return nil
	}
	return b
}

// settled is how far the boots are settled that have pending events. The store is asked without the lock: who offers events
// must not wait for it.
func (w *worker) settled(ctx context.Context) (map[boot]uint64, error) {
	w.mu.Lock()
	settled := w.pending.waiting()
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
	// Events are stored in any order. All settled ones must be pending before one is taken, or the mark would pass them.
	done := make(chan struct{})
	select {
	case w.l.barrier <- done:
		<-done
		return settled, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// choose makes a batch of the events at places that are wanted.
func (w *worker) choose(ctx context.Context, i fleet.IntegrationRecord, places []events.Position) error {
	evs, err := w.l.o.Events.At(ctx, places)
	if err != nil {
		w.begin()
		return err
	}
	from := w.now().From
	evs = slices.DeleteFunc(evs, func(e fleet.Event) bool { return e.Time.Before(from) })
	b := &batch{places: places}
	b.fill(i, evs, "")
	if len(b.events) == 0 {
		w.note(func(a *fleet.IntegrationAdvance) { a.Cursors = marksOf(places) })
		return nil
	}
	w.batch = b
	return nil
}

// fill takes the events that are wanted.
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
	b.delivery.ID, b.delivery.Events, b.delivery.Replay = batchID(key{i.Tenant, i.ID}, replay, b.events), len(b.events), replay != ""
}

// lookBehind reads from the store where events are that were not offered.
func (w *worker) lookBehind(ctx context.Context) error {
	w.mu.Lock()
	look, from := w.behind && w.pending.n == 0, w.progress.From
	if look {
		w.behind = false
	}
	w.mu.Unlock()
	if !look {
		return nil
	}
	after := events.Position{Time: later(from, w.l.o.Now().Add(-fleet.IntegrationBacklog)), ID: firstID}
	var found []events.Position
	for complete := false; !complete; {
		page, err := w.l.o.Events.Places(ctx, w.key.tenant, after)
		if err != nil {
			w.rescan()
			return err
		}
		w.mu.Lock()
		for _, at := range page {
			if !w.pending.took(at.ID) {
				found = append(found, at)
			}
		}
		w.mu.Unlock()
		if complete = len(page) < events.MaxPlaces; !complete {
			after = page[len(page)-1]
		}
		if len(found) >= maxPending { // the rest when these are sent
			w.rescan()
			cut := found[len(found)-1].Time.Add(-slack)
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

// firstID is before every event's.
var firstID = fleet.NewEventID("0", "0", 0)

// deliver makes an attempt to send the batch, and notes what became of it.
func (w *worker) deliver(ctx context.Context, i fleet.IntegrationRecord, r delivery.Receiver) {
	b, began := w.batch, w.l.o.Now()
	out := w.l.o.Send(ctx, r, delivery.Batch{ID: b.delivery.ID, Events: b.events}, began)
	if ctx.Err() != nil {
		return // another leader's now
	}
	now := w.l.o.Now()
	d := &b.delivery
	d.At, d.DurationMS, d.OK, d.Status, d.Reason = began, now.Sub(began).Milliseconds(), out.OK, out.Status, out.Reason
	d.Attempts++
	w.l.delivered.Add(ctx, 1, of(i.Kind, result(out)))
	if i.Kind == fleet.IntegrationChat {
		w.notBefore = now.Add(chatPause)
	}
	if !out.OK {
		w.failed(ctx, out, now, i)
		return
	}
	w.skipped = 0
	if w.batch, w.limit = nil, w.limit*2; w.limit > manyEvents {
		w.limit = 0
	}
	w.note(func(a *fleet.IntegrationAdvance) {
		a.Health = fleet.IntegrationHealth{Revision: i.Revision}
		a.Sent, a.Deliveries, a.Replay = uint64(len(b.events)), []fleet.Delivery{*d}, b.replay
		a.Cursors = marksOf(b.places)
	})
}

func result(o delivery.Outcome) string {
	if o.OK {
		return "ok"
	}
	return "failed"
}

// refuses reports whether an answer is about the events: others may be taken.
func refuses(status int) bool {
	return status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge || status == http.StatusUnprocessableEntity
}

// failed notes an attempt that failed. A batch that is refused is sent in halves, until the event is found that is at fault: it is
// skipped, and the delivery log says so. Where each one is refused the pauses grow, and at last the receiver is given up.
func (w *worker) failed(ctx context.Context, out delivery.Outcome, now time.Time, i fleet.IntegrationRecord) {
	b := w.batch
	refused := refuses(out.Status)
	skip := refused && len(b.events) == 1
	w.note(func(a *fleet.IntegrationAdvance) {
		h := &a.Health
		if h.Failures++; h.Failures == 1 {
			h.Since = now
		}
		h.RetryAt, h.RetryBatchSize = now.Add(pause(h.Failures)), len(b.places)
		switch {
		case skip:
			w.skipped++
			h.RetryAt, h.RetryBatchSize = now.Add(pause(w.skipped)), 1
			b.delivery.Reason += "; this event is skipped"
			a.Replay, a.Cursors = b.replay, marksOf(b.places)
		case refused:
			h.RetryAt, h.RetryBatchSize = now.Add(pause(1)), max(1, len(b.events)/2)
		}
		switch {
		case out.Gone:
			h.Stopped = &fleet.IntegrationStop{At: now, Reason: out.Reason}
		case h.Failures >= giveUpTries && now.Sub(h.Since) >= giveUpAfter:
			h.Stopped = &fleet.IntegrationStop{At: now, Reason: "nothing arrived for " + strconv.Itoa(int(now.Sub(h.Since)/time.Hour)) + " hours: " + out.Reason}
		}
		a.Deliveries = []fleet.Delivery{b.delivery}
	})
	h := w.now().Health
	if h.Stopped != nil {
		w.l.o.Telemetry.Logger.WarnContext(ctx, "an integration is stopped until somebody changes it", "tenant", i.Tenant, "integration", i.ID, "reason", h.Stopped.Reason)
		w.l.Notify(ctx, h.Stopped.Notice(i.Integration))
	}
	switch {
	case skip:
		w.batch, w.limit = nil, h.RetryBatchSize
	case refused:
		w.again(b)
		w.limit = h.RetryBatchSize
	}
}

// again has the events of b chosen anew, if there is one.
func (w *worker) again(b *batch) {
	w.begin()
	if b != nil && len(b.places) == 0 && b.replay == nil { // notices are in no store
		w.mu.Lock()
		w.notices = slices.Concat(b.events, w.notices)
		w.mu.Unlock()
	}
}
