package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

const (
	// IntegrationBacklog is the maximum age of events that an integration catches up on. Older events are sent only by
	// a replay.
	IntegrationBacklog = 72 * time.Hour
	// MaxDeliveries is the number of recent deliveries stored per integration.
	MaxDeliveries = 20
	// maxIntegrationCursors is the maximum number of cursors per integration. The least recently advanced are evicted
	// first.
	maxIntegrationCursors = 4096
)

// IntegrationCursor is an integration's position in the events of one boot of a node.
type IntegrationCursor struct {
	// Node is the node that recorded the events.
	Node NodeID `json:"node"`
	// Boot is the ID of the worker process that recorded the events.
	Boot string `json:"boot"`
	// Seq is the sequence number up to which events were delivered or filtered out.
	Seq uint64 `json:"seq"`
	// Time is the time of the event at that sequence number.
	Time time.Time `json:"time"`
}

// Compare orders cursors by node and boot.
func (m IntegrationCursor) Compare(o IntegrationCursor) int {
	return cmp.Or(cmp.Compare(m.Node, o.Node), cmp.Compare(m.Boot, o.Boot))
}

// Delivery is the latest attempt to send a batch of events.
type Delivery struct {
	// ID is the webhook-id of the batch. It is the same for all attempts.
	ID string `json:"id"`
	// At is the time of the attempt.
	At time.Time `json:"at"`
	// Events is the number of events in the batch.
	Events int `json:"events"`
	// First is the time of the earliest event in the batch.
	First time.Time `json:"first"`
	// Last is the time of the latest event in the batch.
	Last time.Time `json:"last"`
	// Attempts is the number of attempts so far.
	Attempts int `json:"attempts"`
	// OK reports whether the receiver accepted the last attempt.
	OK bool `json:"ok"`
	// Status is the HTTP status of the response, if there was one.
	Status int `json:"status,omitempty"`
	// Reason is the cause of the failure. It never includes content from the receiver's response.
	Reason string `json:"reason,omitempty"`
	// DurationMS is the duration of the last attempt in milliseconds.
	DurationMS int64 `json:"duration_ms"`
	// Replay reports whether the batch is part of a replay.
	Replay bool `json:"replay,omitempty"`
}

// IntegrationStop records that the leader suspended delivery. Delivery resumes when the integration is updated.
type IntegrationStop struct {
	// At is when delivery stopped.
	At time.Time `json:"at"`
	// Reason is the cause of the stop.
	Reason string `json:"reason"`
}

// Notice returns the event that notifies the tenant's other integrations that i stopped. The integration appears as the
// matched rule.
func (s IntegrationStop) Notice(i Integration) Event {
	return Event{
		ID: EventID(fmt.Sprintf("%s:%s:%d", i.ID, i.Tenant, s.At.UnixNano())), Time: s.At, Tenant: i.Tenant,
		Type: AttackIntegration,
		Rules: []MatchedRule{
			{
				ID:      string(i.ID),
				Message: "delivery is stopped until the integration is updated or enabled: " + s.Reason, Severity: "error",
			},
		},
	}
}

// ReplayProgress is the progress of a replay.
type ReplayProgress struct {
	// ID is the identifier of the replay request.
	ID string `json:"id"`
	// At is the time of the last event that was sent.
	At time.Time `json:"at,omitzero"`
	// Event is the ID of the last event that was sent.
	Event EventID `json:"event,omitempty"`
	// Events is the number of events sent so far.
	Events uint64 `json:"events"`
	// Done reports whether the replay is complete.
	Done bool `json:"done,omitempty"`
}

// IntegrationHealth is the health of an integration's receiver.
type IntegrationHealth struct {
	// Revision is the integration revision that this status applies to. Any update resets the status.
	Revision uint64 `json:"revision,omitempty"`
	// Failures is the number of consecutive failed attempts.
	Failures int `json:"failures,omitempty"`
	// Since is the time of the first of the consecutive failures.
	Since time.Time `json:"since,omitzero"`
	// RetryAt is the time of the next attempt.
	RetryAt time.Time `json:"retry_at,omitzero"`
	// RetryBatchSize is the number of pending events, before filtering, that the next attempt covers. It lets a new
	// leader resend the same batch under the same ID.
	RetryBatchSize int `json:"retry_batch_size,omitempty"`
	// Stopped is set if the leader suspended delivery.
	Stopped *IntegrationStop `json:"stopped,omitempty"`
}

// IntegrationProgress is the delivery state of an integration, maintained by the leader.
type IntegrationProgress struct {
	// ID is the identifier of the integration.
	ID IntegrationID `json:"id"`
	// Tenant is the tenant that owns the integration.
	Tenant TenantID `json:"tenant"`
	// From is when the integration started. Earlier events are not sent.
	From time.Time `json:"from"`
	// Sent is the total number of delivered events.
	Sent uint64 `json:"sent"`
	// Health is the health of the receiver.
	Health IntegrationHealth `json:"health"`
	// Replay is the progress of the most recent replay.
	Replay *ReplayProgress `json:"replay,omitempty"`
	// Deliveries is the list of the last 20 (MaxDeliveries) deliveries, oldest first.
	Deliveries []Delivery `json:"deliveries,omitempty"`
	// Cursors is the list of delivery positions, sorted by node and boot.
	Cursors []IntegrationCursor `json:"cursors,omitempty"`
}

// IntegrationAdvance is an incremental update to an IntegrationProgress.
type IntegrationAdvance struct {
	// ID is the identifier of the integration.
	ID IntegrationID `json:"id"`
	// Tenant is the tenant that owns the integration.
	Tenant TenantID `json:"tenant"`
	// Sent is the number of events delivered since the previous update.
	Sent uint64 `json:"sent,omitempty"`
	// Health is the current health of the receiver.
	Health IntegrationHealth `json:"health"`
	// Replay is the current replay progress, if it changed.
	Replay *ReplayProgress `json:"replay,omitempty"`
	// Deliveries is the list of deliveries to append. Each replaces any earlier delivery with the same ID.
	Deliveries []Delivery `json:"deliveries,omitempty"`
	// Cursors is the list of cursors that advanced.
	Cursors []IntegrationCursor `json:"cursors,omitempty"`
}

// Advance returns p with the update a applied at now. Cursors never move backward.
func (p IntegrationProgress) Advance(a IntegrationAdvance, now time.Time) IntegrationProgress {
	p.Sent += a.Sent
	p.Health = a.Health
	if a.Replay != nil {
		p.Replay = a.Replay
	}
	for _, d := range a.Deliveries {
		p.Deliveries = slices.DeleteFunc(slices.Clone(p.Deliveries), func(o Delivery) bool { return o.ID == d.ID })
		p.Deliveries = append(p.Deliveries, d)
	}
	p.Deliveries = p.Deliveries[max(0, len(p.Deliveries)-MaxDeliveries):]
	p.Cursors = slices.Clone(p.Cursors)
	for _, m := range a.Cursors {
		i, ok := slices.BinarySearchFunc(p.Cursors, m, IntegrationCursor.Compare)
		switch {
		case !ok:
			p.Cursors = slices.Insert(p.Cursors, i, m)
		case m.Seq > p.Cursors[i].Seq:
			p.Cursors[i] = m
		}
	}
	// Retain cursors an hour longer than the backlog, so that removing a cursor cannot cause its events to be resent.
	oldest := now.Add(-IntegrationBacklog - time.Hour)
	p.Cursors = slices.DeleteFunc(p.Cursors, func(m IntegrationCursor) bool { return m.Time.Before(oldest) })
	if over := len(p.Cursors) - maxIntegrationCursors; over > 0 {
		times := make([]time.Time, len(p.Cursors))
		for i, m := range p.Cursors {
			times[i] = m.Time
		}
		slices.SortFunc(times, time.Time.Compare)
		p.Cursors = slices.DeleteFunc(p.Cursors, func(m IntegrationCursor) bool { return m.Time.Before(times[over]) })
	}
	return p
}

// Cursor returns the last processed sequence number for a boot of a node, or 0 if there is none.
func (p IntegrationProgress) Cursor(node NodeID, boot string) uint64 {
	i, ok := slices.BinarySearchFunc(p.Cursors, IntegrationCursor{Node: node, Boot: boot}, IntegrationCursor.Compare)
	if !ok {
		return 0
	}
	return p.Cursors[i].Seq
}

// ForRevision returns h if it applies to the given integration revision, and a reset status otherwise.
func (h IntegrationHealth) ForRevision(revision uint64) IntegrationHealth {
	if h.Revision != revision {
		return IntegrationHealth{Revision: revision}
	}
	return h
}

// Status returns ok, failing, stopped (by the leader) or disabled (by a user).
func (h IntegrationHealth) Status(i Integration) string {
	h = h.ForRevision(i.Revision)
	switch {
	case i.Spec.Disabled:
		return "disabled"
	case h.Stopped != nil:
		return "stopped"
	case h.Failures > 0:
		return "failing"
	}
	return "ok"
}
