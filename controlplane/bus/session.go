package bus

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/fleet"
)

// memberQueue is the queue group of members: one of them answers a request.
const memberQueue = "members"

// anyInbox begins the reply subjects of nodes and members; the subject of a blob does not say which node asks.
const anyInbox = "_INBOX"

// maxMessage bounds what is decoded from a node, maxBlobRequest a request for a blob.
const (
	maxMessage     = 256 << 10
	maxBlobRequest = 1 << 10
	// maxUsage bounds what a node says of a host: a NATS message.
	maxUsage = 1 << 20
)

// Library is what a member answers nodes from. It is nil-safe to ask for what is not there: ErrNotFound.
type Library interface {
	// ManifestSet returns all heads of the node, signed, and its group key: ErrSealed on a member without the KEK.
	ManifestSet(n fleet.NodeID) (fleet.ManifestSet, error)
	// Blob returns a blob of the current or previous trees.
	Blob(d fleet.Digest) ([]byte, error)
}

// Serve answers nodes until ctx ends: polls and blobs from the library, and hands each report to report.
func (b *Bus) Serve(ctx context.Context, lib Library, report func(fleet.Report)) error {
	var subs []*nats.Subscription
	others := newOthers(b)
	defer func() {
		for _, s := range subs {
			_ = s.Unsubscribe()
		}
	}()
	for subj, h := range map[string]nats.MsgHandler{
		"poll.*": func(m *nats.Msg) { b.poll(ctx, m, lib) },
		"blob.*": func(m *nats.Msg) { others.blob(ctx, m, lib) },
	} {
		s, err := b.conn.QueueSubscribe(subj, memberQueue, h)
		if err != nil {
			return err
		}
		subs = append(subs, s)
	}
	for subj, h := range map[string]nats.MsgHandler{
		// Every member hears every report, so that whoever leads knows who is alive.
		"st.*":           func(m *nats.Msg) { b.report(ctx, m, "st.", report) },
		heldPrefix + "*": func(m *nats.Msg) { others.held(m, lib) },
		"cnt.*":          newCounts().answer,
	} {
		s, err := b.conn.Subscribe(subj, h)
		if err != nil {
			return err
		}
		subs = append(subs, s)
	}
	<-ctx.Done()
	return nil
}

// Usage hands on what nodes count of endpoints, until ctx ends.
func (b *Bus) Usage(ctx context.Context, take func(fleet.HostUsage)) error {
	s, err := b.conn.Subscribe("use.*", func(m *nats.Msg) {
		node := fleet.NodeID(strings.TrimPrefix(m.Subject, "use."))
		var u fleet.HostUsage
		if len(m.Data) > maxUsage || fleet.DecodeStrict(m.Data, &u) != nil || u.Node != node || u.Validate() != nil {
			b.log.WarnContext(ctx, "usage refused", "node", node, "bytes", len(m.Data))
			return
		}
		take(u)
	})
	if err != nil {
		return err
	}
	<-ctx.Done()
	_ = s.Unsubscribe() // the connection may be closed
	return nil
}

// report decodes a report; the subject, which the server checked, says who sent it.
func (b *Bus) report(ctx context.Context, m *nats.Msg, prefix string, report func(fleet.Report)) (fleet.NodeID, bool) {
	node := fleet.NodeID(strings.TrimPrefix(m.Subject, prefix))
	b.count(ctx, inward, m.Data)
	var r fleet.Report
	if len(m.Data) > maxMessage {
		return node, false
	}
	if err := fleet.DecodeStrict(m.Data, &r); err != nil || r.Node != node {
		b.log.WarnContext(ctx, "report refused", "node", node, "err", err)
		return node, false
	}
	report(r)
	return node, true
}

// answerable reports whether the sender asks for the answer in an inbox of its own. Members may publish anything, so
// that a node must not choose where: with $JS.API.STREAM.DELETE as reply subject, a member would delete a stream for it.
func answerable(m *nats.Msg, inbox string) bool { return strings.HasPrefix(m.Reply, inbox) }

func (b *Bus) poll(ctx context.Context, m *nats.Msg, lib Library) {
	if !answerable(m, fleet.NodeID(strings.TrimPrefix(m.Subject, "poll.")).InboxPrefix()+".") {
		return
	}
	node, ok := b.report(ctx, m, "poll.", func(r fleet.Report) {
		// A poll is answered by one member; the leader hears of it like of any report.
		_ = b.conn.Publish(r.Node.ReportSubject(), m.Data)
	})
	if !ok {
		return
	}
	set, err := lib.ManifestSet(node)
	if err != nil {
		b.log.DebugContext(ctx, "poll not answered", "node", node, "err", err)
		refuse(m, err)
		return
	}
	data, err := json.Marshal(set)
	if err != nil {
		refuse(m, err)
		return
	}
	b.count(ctx, outward, data)
	_ = m.Respond(data)
}

// blobs is where a blob is taken from.
type blobs interface {
	Blob(d fleet.Digest) ([]byte, error)
}

// chunk is the answer to a request for a part of a blob.
func chunk(m *nats.Msg, prefix string, lib blobs) (*nats.Msg, error) {
	var r fleet.BlobRequest
	d := fleet.Digest("sha256:" + strings.TrimPrefix(m.Subject, prefix))
	if len(m.Data) > maxBlobRequest {
		return nil, fleet.NewError(fleet.ErrTooLarge, "request", "a request of %d bytes; the limit is %d", len(m.Data), maxBlobRequest)
	}
	if err := errors.Join(d.Validate(), fleet.DecodeStrict(m.Data, &r)); err != nil {
		return nil, err
	}
	data, err := lib.Blob(d)
	if err == nil && (r.Offset < 0 || r.Offset > int64(len(data))) {
		err = fleet.Invalid("offset", "offset %d is outside of the blob of %d bytes", r.Offset, len(data))
	}
	if err != nil {
		return nil, err
	}
	reply := nats.NewMsg(m.Reply)
	reply.Header.Set(fleet.BlobSizeHeader, strconv.Itoa(len(data)))
	reply.Data = data[r.Offset:min(int64(len(data)), r.Offset+fleet.BlobChunkBytes)]
	return reply, nil
}

func refuse(m *nats.Msg, err error) {
	reply := nats.NewMsg(m.Reply)
	reply.Header.Set(fleet.BlobErrorHeader, fleet.KindOf(err).Name)
	_ = m.RespondMsg(reply)
}
