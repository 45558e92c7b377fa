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

// memberQueue is the queue group that delivers each request to a single member.
const memberQueue = "members"

// anyInbox is the prefix of all reply subjects. Blob subjects do not identify the requesting node.
const anyInbox = "_INBOX"

// maxMessage and maxBlobRequest limit the size of node messages and blob requests.
const (
	maxMessage     = 256 << 10
	maxBlobRequest = 1 << 10
	// maxUsage limits a usage report to the maximum NATS payload.
	maxUsage = 1 << 20
)

// Library provides the data served to nodes. It returns fleet.ErrNotFound for missing data.
type Library interface {
	// ManifestSet returns a node's signed manifests and group key, or fleet.ErrSealed without the KEK.
	ManifestSet(n fleet.NodeID) (fleet.ManifestSet, error)
	// Blob returns a blob of a current or recent tree.
	Blob(d fleet.Digest) ([]byte, error)
}

// Serve serves polls and blobs from lib and passes node reports to report, until ctx is done.
func (b *Bus) Serve(ctx context.Context, lib Library, report func(fleet.Report)) error {
	var subs []*nats.Subscription
	peers := newPeerFetcher(b)
	defer func() {
		for _, s := range subs {
			_ = s.Unsubscribe()
		}
	}()
	for subj, h := range map[string]nats.MsgHandler{
		"poll.*": func(m *nats.Msg) { b.handlePoll(ctx, m, lib) },
		"blob.*": func(m *nats.Msg) { peers.serveBlob(ctx, m, lib) },
	} {
		s, err := b.conn.QueueSubscribe(subj, memberQueue, h)
		if err != nil {
			return err
		}
		subs = append(subs, s)
	}
	for subj, h := range map[string]nats.MsgHandler{
		// Every member receives every report, so a new leader already knows which nodes are alive.
		"st.*":               func(m *nats.Msg) { b.handleReport(ctx, m, "st.", report) },
		peerBlobPrefix + "*": func(m *nats.Msg) { peers.servePeer(m, lib) },
		"cnt.*":              newCounts().handle,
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

// Usage passes the nodes' endpoint usage reports to handle until ctx is done.
func (b *Bus) Usage(ctx context.Context, handle func(fleet.HostUsage)) error {
	s, err := b.conn.Subscribe("use.*", func(m *nats.Msg) {
		node := fleet.NodeID(strings.TrimPrefix(m.Subject, "use."))
		var u fleet.HostUsage
		if len(m.Data) > maxUsage || fleet.DecodeStrict(m.Data, &u) != nil || u.Node != node || u.Validate() != nil {
			b.log.WarnContext(ctx, "rejected invalid usage report", "node", node, "bytes", len(m.Data))
			return
		}
		handle(u)
	})
	if err != nil {
		return err
	}
	<-ctx.Done()
	_ = s.Unsubscribe() // the connection may already be closed
	return nil
}

// handleReport decodes a report. The sender is identified by the subject, which the server authorized.
func (b *Bus) handleReport(ctx context.Context, m *nats.Msg, prefix string, report func(fleet.Report)) (fleet.NodeID, bool) {
	node := fleet.NodeID(strings.TrimPrefix(m.Subject, prefix))
	b.countBytes(ctx, inbound, m.Data)
	var r fleet.Report
	if len(m.Data) > maxMessage {
		return node, false
	}
	if err := fleet.DecodeStrict(m.Data, &r); err != nil || r.Node != node {
		b.log.WarnContext(ctx, "rejected invalid report", "node", node, "err", err)
		return node, false
	}
	report(r)
	return node, true
}

// hasSafeReply reports whether the reply subject is in the given inbox. Members may publish to any subject, so an
// arbitrary reply subject such as $JS.API.STREAM.DELETE would let a node act with a member's permissions.
func hasSafeReply(m *nats.Msg, inbox string) bool { return strings.HasPrefix(m.Reply, inbox) }

func (b *Bus) handlePoll(ctx context.Context, m *nats.Msg, lib Library) {
	if !hasSafeReply(m, fleet.NodeID(strings.TrimPrefix(m.Subject, "poll.")).InboxPrefix()+".") {
		return
	}
	node, ok := b.handleReport(ctx, m, "poll.", func(r fleet.Report) {
		// Only one member receives a poll, so republish it as a report for the leader.
		_ = b.conn.Publish(r.Node.ReportSubject(), m.Data)
	})
	if !ok {
		return
	}
	set, err := lib.ManifestSet(node)
	if err != nil {
		b.log.DebugContext(ctx, "failed to serve poll", "node", node, "err", err)
		respondError(m, err)
		return
	}
	data, err := json.Marshal(set)
	if err != nil {
		respondError(m, err)
		return
	}
	b.countBytes(ctx, outbound, data)
	_ = m.Respond(data)
}

// blobSource looks up blobs by digest.
type blobSource interface {
	Blob(d fleet.Digest) ([]byte, error)
}

// chunk builds the response to a request for part of a blob.
func chunk(m *nats.Msg, prefix string, lib blobSource) (*nats.Msg, error) {
	var r fleet.BlobRequest
	d := fleet.Digest("sha256:" + strings.TrimPrefix(m.Subject, prefix))
	if len(m.Data) > maxBlobRequest {
		return nil, fleet.NewError(fleet.ErrTooLarge, "request", "request of %d bytes exceeds the limit of %d",
			len(m.Data), maxBlobRequest)
	}
	if err := errors.Join(d.Validate(), fleet.DecodeStrict(m.Data, &r)); err != nil {
		return nil, err
	}
	data, err := lib.Blob(d)
	if err == nil && (r.Offset < 0 || r.Offset > int64(len(data))) {
		err = fleet.Invalid("offset", "offset %d is outside the blob of %d bytes", r.Offset, len(data))
	}
	if err != nil {
		return nil, err
	}
	reply := nats.NewMsg(m.Reply)
	reply.Header.Set(fleet.BlobSizeHeader, strconv.Itoa(len(data)))
	reply.Data = data[r.Offset:min(int64(len(data)), r.Offset+fleet.BlobChunkBytes)]
	return reply, nil
}

func respondError(m *nats.Msg, err error) {
	reply := nats.NewMsg(m.Reply)
	reply.Header.Set(fleet.BlobErrorHeader, fleet.KindOf(err).Name)
	_ = m.RespondMsg(reply)
}
