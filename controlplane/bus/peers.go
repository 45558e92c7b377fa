package bus

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// peerBlobPrefix is the subject prefix for blob requests between members. Nodes may not use it.
	peerBlobPrefix = "held."
	// peerTimeout limits a request to other members. maxPeerRequests limits concurrent peer requests, and maxWaiters
	// limits the node requests waiting for them.
	peerTimeout     = 500 * time.Millisecond
	maxPeerRequests = 256
	maxWaiters      = 4096
	// peerCacheBytes limits the cache of blobs fetched from other members.
	peerCacheBytes = 16 << 20
)

// peerFetcher fetches missing blobs from other members. Under rapid change, a follower may skip a tree that the leader
// published, and a node's request can reach any member. All nodes request the same blobs at once, so identical requests
// are coalesced and the results are cached.
type peerFetcher struct {
	bus *Bus

	mu sync.Mutex
	// waiting groups pending node requests by subject and payload.
	waiting map[string][]*nats.Msg
	waiters int
	// cache contains complete blobs, and order lists them oldest first.
	cache map[fleet.Digest][]byte
	order []fleet.Digest
	size  int
}

func newPeerFetcher(b *Bus) *peerFetcher {
	return &peerFetcher{bus: b, waiting: map[string][]*nats.Msg{}, cache: map[fleet.Digest][]byte{}}
}

// serveBlob responds to a node's request from lib, the cache or another member.
func (f *peerFetcher) serveBlob(ctx context.Context, m *nats.Msg, lib Library) {
	if !hasSafeReply(m, anyInbox) {
		return
	}
	reply, err := chunk(m, "blob.", lib)
	if errors.Is(err, fleet.ErrNotFound) && f.bus.clustered() {
		if reply, err = chunk(m, "blob.", f); errors.Is(err, fleet.ErrNotFound) {
			f.enqueue(ctx, m, err)
			return
		}
	}
	if err != nil {
		respondError(m, err)
		return
	}
	_ = m.RespondMsg(reply)
}

// enqueue adds m to the waiters for a peer request, and starts the request if m is the first. If a limit is reached or
// the request fails, m is rejected with notFound.
func (f *peerFetcher) enqueue(ctx context.Context, m *nats.Msg, notFound error) {
	key := m.Subject + " " + string(m.Data)
	f.mu.Lock()
	defer f.mu.Unlock()
	first := f.waiting[key] == nil
	if f.waiters >= maxWaiters || first && len(f.waiting) >= maxPeerRequests {
		respondError(m, notFound)
		return
	}
	f.waiting[key] = append(f.waiting[key], m)
	f.waiters++
	if first {
		go f.fetch(ctx, m, key, notFound) // exits soon after Serve returns
	}
}

// fetch forwards m to the other members and responds to all waiters for the same request.
func (f *peerFetcher) fetch(ctx context.Context, m *nats.Msg, key string, notFound error) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	hex := strings.TrimPrefix(m.Subject, "blob.")
	resp, err := f.bus.conn.RequestWithContext(ctx, peerBlobPrefix+hex, m.Data)
	f.mu.Lock()
	if err == nil {
		f.addToCache(fleet.Digest("sha256:"+hex), resp)
	}
	pending := f.waiting[key]
	delete(f.waiting, key)
	f.waiters -= len(pending)
	f.mu.Unlock()
	for _, m := range pending {
		if err != nil {
			respondError(m, notFound)
			continue
		}
		reply := nats.NewMsg(m.Reply)
		reply.Header, reply.Data = resp.Header, resp.Data
		_ = m.RespondMsg(reply)
	}
}

// addToCache caches a response that contains a complete, verified blob.
func (f *peerFetcher) addToCache(d fleet.Digest, m *nats.Msg) {
	if _, known := f.cache[d]; known || m.Header.Get(fleet.BlobSizeHeader) != strconv.Itoa(len(m.Data)) ||
		fleet.DigestOf(m.Data) != d {
		return
	}
	f.cache[d], f.order, f.size = m.Data, append(f.order, d), f.size+len(m.Data)
	for f.size > peerCacheBytes {
		oldest := f.order[0]
		f.order, f.size = f.order[1:], f.size-len(f.cache[oldest])
		delete(f.cache, oldest)
	}
}

// Blob returns a cached blob, or fleet.ErrNotFound.
func (f *peerFetcher) Blob(d fleet.Digest) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if b, ok := f.cache[d]; ok {
		return b, nil
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "digest", "blob %s is not available on this or any reachable member",
		d.Short())
}

// servePeer responds to another member if the blob is available locally. Otherwise it sends nothing, because the
// requester uses the first response from any member.
func (f *peerFetcher) servePeer(m *nats.Msg, lib Library) {
	if !hasSafeReply(m, anyInbox) {
		return
	}
	reply, err := chunk(m, peerBlobPrefix, lib)
	if errors.Is(err, fleet.ErrNotFound) {
		reply, err = chunk(m, peerBlobPrefix, f)
	}
	if err == nil {
		_ = m.RespondMsg(reply)
	}
}

// clustered reports whether there are other members.
func (b *Bus) clustered() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.routes) > 0
}
