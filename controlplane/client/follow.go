package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Overlap is how far before the last event a resumed stream starts. Late events, such as those from a spool, have past
// timestamps and reach members in different orders.
const Overlap = 10 * time.Minute

// maxSeen limits the number of event IDs that Follow retains for deduplication.
const maxSeen = 200_000

// reconnectDelay is the delay before a stream is reopened.
const reconnectDelay = 500 * time.Millisecond

// Follow streams a tenant's events to fn until ctx is done. It reconnects across members and deduplicates events. If
// onError is not nil, it is called for each disconnect and each gap that a member reports. Events that reach the
// members during a disconnect, more than Overlap after their timestamp, are missed.
func (c *Client) Follow(ctx context.Context, path string, query url.Values, onError func(error), fn func(data []byte) error) error {
	f := &follower{seen: map[string]int64{}, fn: fn, onError: onError}
	rotated := *c
	for {
		r := newRequest(http.MethodGet, path, query, nil, nil)
		if f.last != "" {
			r.header.Set("Last-Event-ID", f.last)
			if f.newest > 0 { // with no events yet, resume from the start of the stream
				q := url.Values{"overlap": {Overlap.String()}}
				maps.Copy(q, query)
				r.query = q
			}
		}
		err := rotated.streamOnce(ctx, r, f.handle)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		// capacity may free up here or on the next member
		if !errors.Is(err, fleet.ErrUnavailable) && !errors.Is(err, fleet.ErrRateLimited) {
			return err
		}
		if onError != nil {
			onError(err)
		}
		rotated.addrs = slices.Concat(rotated.addrs[1:], rotated.addrs[:1])
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(reconnectDelay):
		}
	}
}

// follower tracks the stream position and deduplicates events.
type follower struct {
	fn      func([]byte) error
	onError func(error)
	// last and newest are the ID and time of the latest event. IDs have the form <nanoseconds>-<event ID>.
	last   string
	newest int64
	seen   map[string]int64
}

func (f *follower) handle(e sse) error {
	if e.idOnly {
		f.last = cmp.Or(f.last, e.id)
		return nil
	}
	switch e.event {
	case "gap":
		if f.onError != nil {
			f.onError(fmt.Errorf("%w: events may be missing here: the member no longer has all events since the last received (%s)", fleet.ErrNotFound, e.data))
		}
		return nil
	case "resume":
		return fmt.Errorf("%w: the member requested a reconnect: %s", fleet.ErrUnavailable, e.data)
	}
	nanos, _, _ := strings.Cut(e.id, "-")
	at, err := strconv.ParseInt(nanos, 10, 64)
	if err != nil {
		return f.fn(e.data) // the server sends no IDs
	}
	if _, duplicate := f.seen[e.id]; duplicate {
		return nil
	}
	f.seen[e.id] = at
	if at >= f.newest {
		f.last, f.newest = e.id, at
	}
	if len(f.seen) > maxSeen {
		f.evict()
	}
	return f.fn(e.data)
}

// evict drops the IDs that are older than the overlap window, and at least the older half.
func (f *follower) evict() {
	limit := f.newest - int64(Overlap)
	times := make([]int64, 0, len(f.seen))
	for _, at := range f.seen {
		times = append(times, at)
	}
	slices.Sort(times)
	limit = max(limit, times[len(times)/2])
	for id, at := range f.seen {
		if at < limit {
			delete(f.seen, id)
		}
	}
}
