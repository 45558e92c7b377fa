package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// Freshness describes how current a read response is.
type Freshness struct {
	// Index is a log index that the response is guaranteed to reflect, or 0 if unknown.
	Index uint64
	// Incarnation is the cluster incarnation that Index belongs to, or 0 if unknown.
	Incarnation uint64
	// Age is the time since the responding member's last contact with the leader. HasAge is false for linearizable
	// reads and if the member has never had contact with a leader.
	Age    time.Duration
	HasAge bool
}

// OnFreshness calls fn with the freshness of a read response.
func OnFreshness(fn func(Freshness)) Option {
	return optionFunc(func(r *request) { r.onFreshness = fn })
}

// parseFreshness parses the freshness headers of a response.
func parseFreshness(h http.Header) (f Freshness) {
	f.Index, _ = strconv.ParseUint(h.Get("Edgefleet-Index"), 10, 64) // 0 means unknown
	f.Incarnation, _ = strconv.ParseUint(h.Get("Edgefleet-Incarnation"), 10, 64)
	ms, err := strconv.ParseInt(h.Get("Edgefleet-Age"), 10, 64)
	f.Age, f.HasAge = time.Duration(ms)*time.Millisecond, err == nil
	return f
}

// withConsistency adds the client's read consistency parameters to query.
func (c *Client) withConsistency(query url.Values) url.Values {
	if !c.reads.Stale {
		return query
	}
	q := maps.Clone(query)
	if q == nil {
		q = url.Values{}
	}
	q.Set("consistency", "stale")
	if c.reads.MaxAge > 0 {
		q.Set("max_age", c.reads.MaxAge.String())
	}
	return q
}

// WatchOptions configures a watch. The zero value selects the defaults.
//
// A watch calls its function with an object, and again whenever the object changes, until the context is done or the
// function returns an error. It uses blocking queries, so states between two responses are not reported. It fails over
// when a member is unavailable or rate-limited, and returns other errors, such as [fleet.ErrNotFound].
type WatchOptions struct {
	// Wait is the duration of each blocking query. The default and maximum is half the client timeout.
	Wait time.Duration
	// Backoff is the initial delay after a failed request. It doubles up to a minute and defaults to 500ms. The delay
	// after a successful request is about a tenth of Backoff, which limits the request rate for an object that changes
	// often.
	Backoff time.Duration
	// OnError, if set, is called with each error before the retry.
	OnError func(error)
}

const (
	defaultWatchBackoff = 500 * time.Millisecond
	maxWatchBackoff     = time.Minute
)

// watch calls fn with the object at path, and again whenever it changes. See WatchOptions.
func watch[T any](
	ctx context.Context, c *Client, path string, query url.Values, o WatchOptions, fn func(T) error, opts ...Option,
) error {
	r := newRequest(http.MethodGet, path, query, nil, opts)
	w := &watcher{client: *c, path: path, query: query, o: o}
	w.o.Wait = min(cmp.Or(o.Wait, c.timeout/2), c.timeout/2)
	w.o.Backoff = cmp.Or(o.Backoff, defaultWatchBackoff)
	for {
		raw, err := w.next(ctx)
		if err != nil {
			return err
		}
		v, err := decode[T](r, raw)
		if err != nil {
			return err
		}
		if err := fn(v); err != nil {
			return err
		}
	}
}

// watcher is the state of a watch call.
type watcher struct {
	client Client
	path   string
	query  url.Values
	o      WatchOptions

	last  []byte
	index uint64
	// incarnation is the cluster incarnation that index belongs to.
	incarnation uint64
}

// next blocks until the response differs from the previous response.
func (w *watcher) next(ctx context.Context) ([]byte, error) {
	backoff := retry.NewBackoff(w.o.Backoff, maxWatchBackoff)
	for {
		if w.last != nil && !retry.Sleep(ctx, jittered(w.interval())) {
			return nil, ctx.Err()
		}
		raw, err := w.poll(ctx)
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err == nil && !bytes.Equal(raw, w.last):
			w.last = raw
			return raw, nil
		case err == nil:
			backoff.Reset()
			continue
		case !errors.Is(err, fleet.ErrUnavailable) && !errors.Is(err, fleet.ErrTimeout) && !errors.Is(err,
			fleet.ErrRateLimited):
			return nil, err
		}
		if w.o.OnError != nil {
			w.o.OnError(err)
		}
		w.client.addrs = slices.Concat(w.client.addrs[1:], w.client.addrs[:1])
		if !retry.Sleep(ctx, jittered(backoff.Next())) {
			return nil, ctx.Err()
		}
	}
}

// interval returns the delay between requests. It is longer if the API returns no index and so does not block.
func (w *watcher) interval() time.Duration {
	if w.index == 0 {
		return w.o.Backoff
	}
	return w.o.Backoff / 10
}

// poll sends a blocking query and records the index of the response.
func (w *watcher) poll(ctx context.Context) ([]byte, error) {
	q := url.Values{}
	maps.Copy(q, w.query)
	q.Set("index", strconv.FormatUint(w.index, 10))
	q.Set("wait", w.o.Wait.String())
	var f Freshness
	raw, err := w.client.Raw(ctx, http.MethodGet, w.path, q, nil, OnFreshness(func(now Freshness) { f = now }))
	if err != nil {
		return nil, err
	}
	// Restart from index 0 if the index decreased or the incarnation changed. Indexes are comparable only within an
	// incarnation.
	if f.Index < w.index || w.incarnation != 0 && f.Incarnation != w.incarnation {
		f.Index = 0
	}
	w.index, w.incarnation = f.Index, f.Incarnation
	return raw, nil
}

// jittered returns a random duration between 0.5d and 1.5d, to spread out retries.
func jittered(d time.Duration) time.Duration {
	return retry.Jitter(d, 0.5, 1.5)
}
