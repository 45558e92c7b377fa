package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

const (
	// IntegrationBacklog is how far back an integration catches up: events that are older are not sent, unless a replay asks
	// for them.
	IntegrationBacklog = 72 * time.Hour
	// MaxDeliveries bounds the deliveries that are remembered of one integration.
	MaxDeliveries = 20
	// maxIntegrationCursors bounds the boots of nodes whose position is remembered; the longest silent ones are forgotten first.
	maxIntegrationCursors = 4096
)

// IntegrationCursor is a position in the events of one boot of a node: those up to Seq were sent, or are not wanted.
type IntegrationCursor struct {
	Node NodeID `json:"node"`
	Boot string `json:"boot"`
	Seq  uint64 `json:"seq"`
	// Time is that of the event with this number.
	Time time.Time `json:"time"`
}

// Compare orders marks by node and boot.
func (m IntegrationCursor) Compare(o IntegrationCursor) int {
	return cmp.Or(cmp.Compare(m.Node, o.Node), cmp.Compare(m.Boot, o.Boot))
}

// Delivery is one attempt to send events, or the last of several for the same ones.
type Delivery struct {
	// ID is the webhook-id: the same for each attempt.
	ID string    `json:"id"`
	At time.Time `json:"at"`
	// Events counts them, First and Last are the earliest and the latest time of one.
	Events int       `json:"events"`
	First  time.Time `json:"first"`
	Last   time.Time `json:"last"`
	// Attempts counts those so far; OK says that the last one was taken.
	Attempts int  `json:"attempts"`
	OK       bool `json:"ok"`
	// Status is the HTTP status of the answer, if there was one.
	Status int `json:"status,omitempty"`
	// Reason says in our own words why it failed; never what the receiver answered.
	Reason string `json:"reason,omitempty"`
	// DurationMS is how long the last attempt was, in milliseconds.
	DurationMS int64 `json:"took_ms"`
	// Replay: the events were asked for again.
	Replay bool `json:"replay,omitempty"`
}

// IntegrationStop is why the leader sends nothing more, until people change the integration.
type IntegrationStop struct {
	At     time.Time `json:"at"`
	Reason string    `json:"reason"`
}

// Notice is what the tenant's other integrations are told when i is stopped: an event that has i as its rule.
func (s IntegrationStop) Notice(i Integration) Event {
	return Event{
		ID: EventID(fmt.Sprintf("%s:%s:%d", i.ID, i.Tenant, s.At.UnixNano())), Time: s.At, Tenant: i.Tenant, Type: AttackIntegration,
		Rules: []MatchedRule{{ID: string(i.ID), Message: "nothing more is sent to it until somebody changes or enables it: " + s.Reason, Severity: "error"}},
	}
}

// ReplayProgress is how far a replay is.
type ReplayProgress struct {
	ID string `json:"id"`
	// At and Event are the place of the last event that was sent.
	At     time.Time `json:"at,omitzero"`
	Event  EventID   `json:"event,omitempty"`
	Events uint64    `json:"events"`
	Done   bool      `json:"done,omitempty"`
}

// IntegrationHealth is how an integration's receiver does.
type IntegrationHealth struct {
	// Revision is the integration's that this is about: whatever people change, it begins anew.
	Revision uint64 `json:"revision,omitempty"`
	// Failures counts the attempts that failed since the last that did not, Since is when the first of them was.
	Failures int       `json:"failures,omitempty"`
	Since    time.Time `json:"since,omitzero"`
	// RetryAt is when the next attempt is, Retry from how many events its own are chosen, so that the next leader sends the
	// same ones under the same id.
	RetryAt        time.Time        `json:"retry_at,omitzero"`
	RetryBatchSize int              `json:"retry,omitempty"`
	Stopped        *IntegrationStop `json:"stopped,omitempty"`
}

// IntegrationProgress is what the leader observed of an integration: how far it is, and what became of its deliveries.
type IntegrationProgress struct {
	ID     IntegrationID `json:"id"`
	Tenant TenantID      `json:"tenant"`
	// From is when the integration began: no event before it is sent.
	From time.Time `json:"from"`
	// Sent counts the events that were delivered.
	Sent       uint64              `json:"sent"`
	Health     IntegrationHealth   `json:"health"`
	Replay     *ReplayProgress     `json:"replay,omitempty"`
	Deliveries []Delivery          `json:"deliveries,omitempty"`
	Cursors    []IntegrationCursor `json:"marks,omitempty"`
}

// IntegrationAdvance is what changed of an integration's progress since the last time.
type IntegrationAdvance struct {
	ID     IntegrationID     `json:"id"`
	Tenant TenantID          `json:"tenant"`
	Sent   uint64            `json:"sent,omitempty"`
	Health IntegrationHealth `json:"health"`
	Replay *ReplayProgress   `json:"replay,omitempty"`
	// Deliveries replace those with their ids, or follow them; Marks are those that moved.
	Deliveries []Delivery          `json:"deliveries,omitempty"`
	Cursors    []IntegrationCursor `json:"marks,omitempty"`
}

// Advance is p after a, which was observed at now. Marks never go back.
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
	// An hour more than the backlog: what a mark forbids to send again must be too old before the mark goes.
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

// Cursor is how far p is in a boot's events; 0 before the first.
func (p IntegrationProgress) Cursor(node NodeID, boot string) uint64 {
	i, ok := slices.BinarySearchFunc(p.Cursors, IntegrationCursor{Node: node, Boot: boot}, IntegrationCursor.Compare)
	if !ok {
		return 0
	}
	return p.Cursors[i].Seq
}

// ForRevision is h for the integration at that revision.
func (h IntegrationHealth) ForRevision(revision uint64) IntegrationHealth {
	if h.Revision != revision {
		return IntegrationHealth{Revision: revision}
	}
	return h
}

// Status is the state of i in one word: ok, failing, stopped (given up by the leader) or disabled (by people).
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
