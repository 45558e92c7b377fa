package events

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
)

// ProjectionOptions configures a Projection. All fields except Telemetry are required.
type ProjectionOptions struct {
	Store *Store
	// Member is this member's ID, which names its durable consumer.
	Member fleet.MemberID
	// Voters returns the current number of voters. Nothing is acknowledged while it is below 1.
	Voters    func() int
	JetStream jetstream.JetStream
	// Publish sends an acknowledgment over core NATS. A lost acknowledgment is repeated when the node resends.
	Publish func(subject string, data []byte) error
	// Telemetry receives metrics and logs. It may be nil.
	Telemetry *observability.Telemetry
}

const (
	// MaxBatch is the maximum number of events per batch.
	MaxBatch = 1000
	// maxFetched limits the bytes that the consumer buffers.
	maxFetched = 8 << 20
	// batchDelay is how long a batch waits for more messages. Large batches cost about a third as much per event.
	batchDelay = 50 * time.Millisecond
	// fetchWait is the expiry of a pull request.
	fetchWait = 2 * time.Second
	// ackWait is the JetStream redelivery timeout. It also delays a restarted member's unacknowledged messages.
	ackWait = 10 * time.Second
	// maxPending limits the delivered but unacknowledged messages.
	maxPending = 4 * MaxBatch
	// checkInterval is how often a healthy stream's configuration is checked.
	checkInterval = 15 * time.Second
	// requestTimeout limits a JetStream API request.
	requestTimeout = 2 * time.Second
	// minBackoff and maxBackoff limit the delay after a failure.
	minBackoff = 250 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// Projection moves events from the stream to the store and acknowledges them to their nodes.
type Projection struct {
	o   ProjectionOptions
	met instruments
}

// NewProjection returns a Projection. Call Run to start it.
func NewProjection(o ProjectionOptions) (*Projection, error) {
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	if o.Store == nil || o.Voters == nil || o.JetStream == nil || o.Publish == nil {
		return nil, fleet.Invalid("projection", "store, voters, jetstream and publish are required")
	}
	if err := fleet.ValidateID("member", o.Member); err != nil {
		return nil, err
	}
	return &Projection{o: o, met: newInstruments(o.Telemetry)}, nil
}

// Run consumes events until ctx is done. It recreates the stream and the consumer whenever they are missing.
func (p *Projection) Run(ctx context.Context) error {
	log := p.o.Telemetry.Logger
	backoff, failing := retry.NewBackoff(minBackoff, maxBackoff), false
	for ctx.Err() == nil {
		cons, err := p.consumer(ctx)
		p.o.Store.checkLedger(ctx)
		if err == nil {
			if failing {
				log.InfoContext(ctx, "event stream recovered")
			}
			backoff.Reset()
			failing = false
			err = p.consume(ctx, cons)
		}
		if ctx.Err() != nil {
			break
		}
		if !failing {
			log.WarnContext(ctx, "event stream unavailable, nodes are spooling events", "err", err)
		}
		failing = true
		backoff.Wait(ctx)
	}
	return nil
}

// consumer returns this member's durable consumer, creating it and the stream if needed.
func (p *Projection) consumer(ctx context.Context) (jetstream.Consumer, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := ensureStream(ctx, p.o.JetStream, p.o.Voters()); err != nil {
		return nil, err
	}
	cons, err := p.o.JetStream.CreateOrUpdateConsumer(ctx, Stream, jetstream.ConsumerConfig{
		Durable:       "store-" + string(p.o.Member),
		DeliverPolicy: jetstream.DeliverAllPolicy,
		AckPolicy:     jetstream.AckExplicitPolicy,
		AckWait:       ackWait,
		MaxAckPending: maxPending,
	})
	if err != nil {
		return nil, fmt.Errorf("ensure event consumer: %w", err)
	}
	return cons, nil
}

// consume stores messages until an error occurs. It uses one continuous subscription instead of separate fetches. Under
// load, the end of a fetch can arrive before its last messages, which then wait for ackWait and stall the watermarks.
func (p *Projection) consume(ctx context.Context, cons jetstream.Consumer) error {
	flow, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	incoming := make(chan jetstream.Msg, MaxBatch/10)
	sub, err := cons.Consume(func(m jetstream.Msg) {
		select {
		case incoming <- m:
		case <-flow.Done():
		}
	}, jetstream.PullMaxMessagesWithBytesLimit(2*MaxBatch, maxFetched), jetstream.PullExpiry(fetchWait),
		jetstream.PullHeartbeat(fetchWait/2),
		jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { fail(err) }))
	if err != nil {
		return fmt.Errorf("fetch events: %w", err)
	}
	defer sub.Stop()
	check := time.NewTicker(checkInterval)
	defer check.Stop()
	for {
		select {
		case m := <-incoming:
			p.project(ctx, gather(m, incoming))
		case <-check.C:
			_, _ = p.consumer(ctx) // adds replicas if possible; on a deleted stream, the subscription fails anyway
			p.o.Store.checkLedger(ctx)
		case <-flow.Done():
			return fmt.Errorf("fetch events: %w", context.Cause(flow))
		}
	}
}

// gather collects a batch that starts with first.
func gather(first jetstream.Msg, from <-chan jetstream.Msg) []jetstream.Msg {
	msgs, idle := []jetstream.Msg{first}, time.After(batchDelay)
	for len(msgs) < MaxBatch {
		select {
		case m := <-from:
			msgs = append(msgs, m)
		case <-idle:
			return msgs
		}
	}
	return msgs
}

// project stores a batch, retrying until it succeeds, and then acknowledges it to JetStream and to the nodes.
func (p *Projection) project(ctx context.Context, msgs []jetstream.Msg) {
	b := p.decodeBatch(ctx, msgs)
	backoff := retry.NewBackoff(minBackoff, maxBackoff)
	for {
		err := p.store(ctx, b)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return
		}
		p.o.Telemetry.Logger.ErrorContext(ctx, "failed to store events, retrying", "events", len(b.events), "err", err)
		backoff.Wait(ctx)
	}
	for _, m := range b.stored {
		_ = m.Ack() // if lost, JetStream redelivers and the store deduplicates
	}
	for _, m := range b.rejected {
		_ = m.Term()
	}
	for _, k := range b.order {
		if err := p.acknowledge(ctx, k); err != nil && ctx.Err() == nil {
			p.o.Telemetry.Logger.WarnContext(ctx, "failed to acknowledge events", "node", k.node, "err", err)
		}
	}
}

// batch is a decoded group of messages.
type batch struct {
	events           []fleet.Event
	stored, rejected []jetstream.Msg
	// order lists the affected boots. nodeWatermarks holds the watermark that each node reported.
	order          []bootKey
	nodeWatermarks map[bootKey]uint64
	// skipped holds the sequence numbers of invalid messages, and outOfWindow the events rejected for their time.
	skipped     []Span
	outOfWindow []fleet.Event
}

func (b *batch) touch(k bootKey, watermark uint64) {
	if _, ok := b.nodeWatermarks[k]; !ok {
		b.order = append(b.order, k)
	}
	b.nodeWatermarks[k] = max(b.nodeWatermarks[k], watermark)
}

func (p *Projection) decodeBatch(ctx context.Context, msgs []jetstream.Msg) batch {
	b, accepted := batch{nodeWatermarks: map[bootKey]uint64{}}, p.o.Store.window()
	for _, m := range msgs {
		node := nodeOf(m.Subject())
		em, cause, err := decode(node, m.Data(), accepted)
		if err == nil {
			b.events = append(b.events, em.Event)
			b.stored = append(b.stored, m)
			b.touch(bootKey{node, em.Event.Boot}, em.Watermark)
			continue
		}
		p.met.rejected(ctx, cause)
		if len(b.rejected) == 0 { // log once per batch, because a node may send many
			p.o.Telemetry.Logger.WarnContext(ctx, "rejected event message", "node", node, "reason", string(cause), "err", err)
		}
		b.rejected = append(b.rejected, m)
		if cause == rejectedTime {
			b.outOfWindow = append(b.outOfWindow, em.Event)
			b.touch(bootKey{node, em.Event.Boot}, 0)
			continue
		}
		if span, err := identify(node, m.Headers().Get(jetstream.MsgIDHeader)); err == nil {
			b.skipped = append(b.skipped, span)
			b.touch(bootKey{span.Node, span.Boot}, 0)
		}
	}
	return b
}

func (p *Projection) store(ctx context.Context, b batch) error {
	if len(b.events) > 0 {
		if err := p.o.Store.Put(ctx, b.events); err != nil {
			return err
		}
	}
	if len(b.skipped) > 0 {
		if _, err := p.o.Store.Skip(ctx, b.skipped...); err != nil {
			return err
		}
	}
	if len(b.outOfWindow) > 0 {
		if err := p.o.Store.Reject(ctx, b.outOfWindow...); err != nil {
			return err
		}
	}
	var missed []Span
	for _, k := range b.order {
		through, err := p.o.Store.Watermark(ctx, k.node, k.boot)
		if err != nil {
			return err
		}
		if r := b.nodeWatermarks[k]; r > through {
			missed = append(missed, Span{k.node, k.boot, 1, r})
		}
	}
	if len(missed) == 0 {
		return nil
	}
	n, err := p.o.Store.Miss(ctx, missed...)
	p.met.missed(ctx, n)
	return err
}

// acknowledge sends a boot's watermark to its node, even if the batch had no new events. A node that missed an
// acknowledgment resends its events and so receives the watermark again.
func (p *Projection) acknowledge(ctx context.Context, k bootKey) error {
	voters := p.o.Voters()
	if p.o.Store.Shared() {
		voters = 1 // a shared store counts as a majority
	}
	if voters < 1 {
		return errors.New("the number of voters is not known yet")
	}
	through, err := p.o.Store.Watermark(ctx, k.node, k.boot)
	if err != nil {
		return err
	}
	data, err := json.Marshal(fleet.EventAck{Member: p.o.Member, Voters: voters, Boot: k.boot, Through: through})
	if err != nil {
		return err
	}
	return p.o.Publish(k.node.AckSubject(), data)
}

// Stream is the name of the JetStream event stream.
const Stream = "EVENTS"

// maxReplicas limits the replicas of the stream, because it is only a buffer.
const maxReplicas = 3

// duplicateWindow is shorter than the nodes' resend interval. A resend must reach the members to recover a lost
// acknowledgment, and the store deduplicates anyway.
const duplicateWindow = 2 * time.Second

func streamConfig(replicas int) jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:        Stream,
		Description: "Attack events in transit from nodes to members. Nodes resend lost events.",
		Subjects:    []string{fleet.NodeID("*").EventSubject()},
		Retention:   jetstream.LimitsPolicy,
		Discard:     jetstream.DiscardOld,
		MaxAge:      time.Hour,
		MaxBytes:    1 << 30,
		MaxMsgSize:  fleet.MaxEventBytes + 1<<10, // allow for headers
		Storage:     jetstream.FileStorage,
		Duplicates:  duplicateWindow,
		Replicas:    max(1, min(replicas, maxReplicas)),
	}
}

// EnsureStream creates or updates the event stream with the given number of replicas, at most 3.
func EnsureStream(ctx context.Context, js jetstream.JetStream, replicas int) error {
	if _, err := js.CreateOrUpdateStream(ctx, streamConfig(replicas)); err != nil {
		return fmt.Errorf("ensure event stream: %w", err)
	}
	return nil
}

// ensureStream creates the stream if it is missing, and adds replicas to an existing stream when members are available.
// If it cannot create a replicated stream, it creates a single replica, because delivering events matters more than
// redundancy.
func ensureStream(ctx context.Context, js jetstream.JetStream, replicas int) error {
	want := streamConfig(replicas).Replicas
	st, err := js.Stream(ctx, Stream)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		if err = EnsureStream(ctx, js, want); err != nil && want > 1 {
			err = EnsureStream(ctx, js, 1)
		}
		return err
	}
	if err != nil {
		return fmt.Errorf("look up event stream: %w", err)
	}
	if st.CachedInfo().Config.Replicas < want {
		// Best effort: the next check retries.
		_ = EnsureStream(ctx, js, want)
	}
	return nil
}

// reason is the cause of a message rejection.
type reason string

const (
	rejectedSize    reason = "size"
	rejectedFormat  reason = "format"
	rejectedNode    reason = "node"
	rejectedInvalid reason = "invalid"
	rejectedTime    reason = "time"
)

var reasons = []reason{rejectedSize, rejectedFormat, rejectedNode, rejectedInvalid, rejectedTime}

// maxAhead limits how far a node's clock may be ahead, to bound the number of files for future days.
const maxAhead = 24 * time.Hour

// nodeOf returns the node that published on subject. NATS authorization lets each node publish only on its own subject.
func nodeOf(subject string) fleet.NodeID {
	node, _ := strings.CutPrefix(subject, fleet.NodeID("").EventSubject())
	return fleet.NodeID(node)
}

// decode parses a message from node. It checks the limits, that the event belongs to node, and that its time is in the
// window.
func decode(node fleet.NodeID, data []byte, accepted window) (fleet.EventMessage, reason, error) {
	var m fleet.EventMessage
	if len(data) > fleet.MaxEventBytes {
		return m, rejectedSize, fleet.NewError(fleet.ErrTooLarge, "event", "the event has %d bytes; the limit is %d",
			len(data), fleet.MaxEventBytes)
	}
	if err := fleet.DecodeStrict(data, &m); err != nil {
		return m, rejectedFormat, err
	}
	if m.Event.NodeID != node {
		return m, rejectedNode, fleet.NewError(fleet.ErrDenied, "node_id", "node %s sent an event of node %.63q", node,
			string(m.Event.NodeID))
	}
	if err := m.Event.Validate(); err != nil {
		return m, rejectedInvalid, err
	}
	if m.Watermark >= m.Event.Seq {
		return m, rejectedInvalid, fleet.Invalid("watermark", "event %d is not above the node's watermark %d",
			m.Event.Seq, m.Watermark)
	}
	if t := m.Event.Time; !accepted.contains(t) {
		return m, rejectedTime, fleet.Invalid("time",
			"an event from %s is past retention or in the future: check the node's clock", t.UTC().Format(time.DateOnly))
	}
	return m, "", nil
}

var errNoIdentity = errors.New("the message has no valid event ID")

// identify derives the sequence number of a rejected message from its message ID, so that the watermark can advance
// past it. The ID must belong to node.
func identify(node fleet.NodeID, messageID string) (Span, error) {
	n, boot, seq, err := fleet.ParseEventID(fleet.EventID(messageID))
	if err != nil || n != node || seq == 0 {
		return Span{}, errNoIdentity
	}
	return Span{n, boot, seq, seq}, nil
}
