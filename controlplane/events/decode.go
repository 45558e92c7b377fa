package events

import (
	"errors"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		return m, rejectedSize, fleet.NewError(fleet.ErrTooLarge, "event", "the event has %d bytes; the limit is %d", len(data), fleet.MaxEventBytes)
	}
	if err := fleet.DecodeStrict(data, &m); err != nil {
		return m, rejectedFormat, err
	}
	if m.Event.NodeID != node {
		return m, rejectedNode, fleet.NewError(fleet.ErrDenied, "node_id", "node %s sent an event of node %.63q", node, string(m.Event.NodeID))
	}
	if err := m.Event.Validate(); err != nil {
		return m, rejectedInvalid, err
	}
	if m.Watermark >= m.Event.Seq {
		return m, rejectedInvalid, fleet.Invalid("released", "event %d is not above the node's watermark %d", m.Event.Seq, m.Watermark)
	}
	if t := m.Event.Time; !accepted.contains(t) {
		return m, rejectedTime, fleet.Invalid("time", "an event from %s is past retention or in the future: check the node's clock", t.UTC().Format(time.DateOnly))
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
