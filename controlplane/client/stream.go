package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// maxEvent is the maximum size of a server-sent event. The API's events stay below fleet.MaxEventBytes.
const maxEvent = 1 << 20

// sse is a server-sent event. An idOnly event has no data and only sets the resume position.
type sse struct {
	id, event string
	data      []byte
	idOnly    bool
}

// dataOnly adapts fn for callers that do not resume, skipping idOnly events.
func dataOnly(fn func(data []byte) error) func(sse) error {
	return func(e sse) error {
		if e.idOnly {
			return nil
		}
		return fn(e.data)
	}
}

func (c *Client) streamOnce(ctx context.Context, r request, fn func(sse) error) error {
	res, err := c.send(ctx, c.stream, r)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }() // the rest of the stream is not needed
	if res.StatusCode >= 300 {
		_, err := readResponse(res)
		return err
	}
	err = readEvents(res.Body, fn)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// readEvents decodes the event stream format (WHATWG HTML, section 9.2).
func readEvents(r io.Reader, fn func(sse) error) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, maxEvent)
	var e sse
	pending, lastID := false, ""
	for lines.Scan() {
		line := lines.Bytes()
		if len(line) == 0 {
			if pending || e.id != lastID {
				e.idOnly, lastID = !pending, e.id
				if err := fn(e); err != nil {
					return err
				}
			}
			e, pending = sse{id: e.id, data: e.data[:0]}, false
			continue
		}
		field, value, _ := bytes.Cut(line, []byte(":"))
		value = bytes.TrimPrefix(value, []byte(" "))
		switch string(field) {
		case "id":
			e.id = string(value)
		case "event":
			e.event = string(value)
		case "data":
			if pending {
				e.data = append(e.data, '\n')
			}
			if e.data = append(e.data, value...); len(e.data) > maxEvent {
				return fmt.Errorf("%w: event exceeds %d bytes", fleet.ErrTooLarge, maxEvent)
			}
			pending = true
		}
	}
	switch err := lines.Err(); {
	case err == nil:
		return fmt.Errorf("%w: the API ended the stream", fleet.ErrUnavailable)
	case errors.Is(err, bufio.ErrTooLong):
		return fmt.Errorf("%w: event exceeds %d bytes", fleet.ErrTooLarge, maxEvent)
	default:
		return fmt.Errorf("%w: stream interrupted: %w", fleet.ErrUnavailable, err)
	}
}

// Overlap is how far before the last event a resumed stream starts. The overlap catches late events, such as those from
// a spool, which have past timestamps and reach each member in a different order.
const Overlap = 10 * time.Minute

// maxSeen limits the number of event IDs that follow retains for deduplication.
const maxSeen = 200_000

// reconnectDelay is the delay before a stream is reopened.
const reconnectDelay = 500 * time.Millisecond

// follow passes the data of each event at path to fn, which must not retain it. See Client.FollowEvents.
func (c *Client) follow(
	ctx context.Context, path string, query url.Values, onError func(error), fn func(data []byte) error,
) error {
	f := &follower{seen: map[string]int64{}, fn: fn, onError: onError}
	rotated := *c
	for {
		r := newRequest(http.MethodGet, path, query, nil, nil)
		if f.last != "" {
			r.header.Set("Last-Event-ID", f.last)
			if f.newest > 0 { // the overlap applies only after the first event
				q := url.Values{"overlap": {Overlap.String()}}
				maps.Copy(q, query)
				r.query = q
			}
		}
		err := rotated.streamOnce(ctx, r, f.handle)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		// A rate limit is retried too, because capacity may free up or be available on the next member.
		if !errors.Is(err, fleet.ErrUnavailable) && !errors.Is(err, fleet.ErrRateLimited) {
			return err
		}
		if onError != nil {
			onError(err)
		}
		rotated.addrs = slices.Concat(rotated.addrs[1:], rotated.addrs[:1])
		if !retry.Sleep(ctx, reconnectDelay) {
			return ctx.Err()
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
			f.onError(fmt.Errorf(
				"%w: events may be missing here: the member no longer has all events since the last received (%s)",
				fleet.ErrNotFound, e.data))
		}
		return nil
	case "resume":
		return fmt.Errorf("%w: the member requested a reconnect: %s", fleet.ErrUnavailable, e.data)
	}
	nanos, _, _ := strings.Cut(e.id, "-")
	at, err := strconv.ParseInt(nanos, 10, 64)
	if err != nil {
		return f.fn(e.data) // an event without a valid ID cannot be deduplicated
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

// evict drops the IDs that are older than the overlap window. If those are fewer than half, it drops the older half.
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
