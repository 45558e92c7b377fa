package server

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// defaultWait and maxWait are the default and maximum wait of a blocking query. Up to 1/16 of the wait is added as
	// jitter.
	defaultWait = time.Minute
	maxWait     = 5 * time.Minute
	// minRecheckInterval is the minimum time between two evaluations of a blocking query.
	minRecheckInterval = 50 * time.Millisecond
	// maxBlocking and maxBlockingPerCaller limit the concurrent blocking queries on this member.
	maxBlocking          = 2048
	maxBlockingPerCaller = 128
)

// blockingQuery holds the parameters of a blocking query.
type blockingQuery struct {
	// index is the last index that the caller has seen.
	index uint64
	until time.Time
}

type blockingQueryKey struct{}

// blockingQueryFrom returns the request's blocking query, or nil if it does not block.
func blockingQueryFrom(ctx context.Context) *blockingQuery {
	w, _ := ctx.Value(blockingQueryKey{}).(*blockingQuery)
	return w
}

// parseBlockingQuery parses ?index=N&wait=30s. It returns nil if neither is set.
func parseBlockingQuery(op Operation, q url.Values, now time.Time) (*blockingQuery, error) {
	if !q.Has("index") && !q.Has("wait") || op.Method != http.MethodGet {
		return nil, nil
	}
	if op.Watch == nil {
		return nil, fleet.Invalid("query.index", "%s does not support blocking queries: omit index and wait", op.ID)
	}
	index, err := strconv.ParseUint(q.Get("index"), 10, 64)
	if err != nil {
		return nil, fleet.Invalid("query.index",
			"%.40q is not a valid index: use the Edgefleet-Index of a previous response, or 0 to return immediately",
			q.Get("index"))
	}
	d := defaultWait
	if q.Has("wait") {
		if d, err = time.ParseDuration(q.Get("wait")); err != nil || d <= 0 || d > maxWait {
			return nil, fleet.Invalid("query.wait", "%.40q is not a duration of at most %s, such as 30s",
				q.Get("wait"), maxWait)
		}
	}
	d += rand.N(d/16 + 1)
	return &blockingQuery{index: index, until: now.Add(d)}, nil
}

// forwardQuery encodes q for forwarding, with wait set to the remaining time.
func (w *blockingQuery) forwardQuery(q url.Values) string {
	q.Set("wait", min(max(time.Until(w.until), time.Millisecond), maxWait).String())
	return q.Encode()
}

// blockingLimiter limits concurrent blocking queries.
type blockingLimiter struct {
	maxTotal, maxPerCaller int

	mu        sync.Mutex
	total     int
	perCaller map[string]int
}

func newBlockingLimiter(total, perCaller int) *blockingLimiter {
	return &blockingLimiter{maxTotal: total, maxPerCaller: perCaller, perCaller: map[string]int{}}
}

// acquire takes a slot for the caller, or fails if a limit is reached.
func (w *blockingLimiter) acquire(key string) (release func(), err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.total >= w.maxTotal:
		err = fleet.NewError(fleet.ErrRateLimited, "query.index",
			"this member has reached its limit of %d blocking queries: try another member, or omit index", w.total)
	case key != "" && w.perCaller[key] >= w.maxPerCaller:
		err = fleet.NewError(fleet.ErrRateLimited, "query.index",
			"this caller has reached its limit of %d blocking queries on this member: cancel one, or omit index",
			w.perCaller[key])
	}
	if err != nil {
		return nil, retryError{err, time.Second}
	}
	w.total++
	w.perCaller[key]++
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.total--
		if w.perCaller[key]--; w.perCaller[key] == 0 {
			delete(w.perCaller, key)
		}
	}, nil
}

// blockingKey returns the caller's blockingLimiter key. A tenant's tokens share a key, because a tenant can create any
// number of them.
func (c Caller) blockingKey() string {
	if key := c.limitKey(); key == "" || c.Token.Tenant == "" {
		return key
	}
	return "tenant/" + string(c.Token.Tenant)
}

// startBlocking acquires a slot for a blocking query and extends its write deadline.
func (s *Server) startBlocking(
	w http.ResponseWriter, r *http.Request, op Operation, c *Caller,
) (*http.Request, func(), error) {
	q, err := parseBlockingQuery(op, r.URL.Query(), time.Now())
	if err != nil || q == nil {
		return r, func() {}, err
	}
	release, err := s.limiters.Load().blocking.acquire(c.blockingKey())
	if err != nil {
		return r, nil, err
	}
	// Only test recorders lack deadline support.
	_ = http.NewResponseController(w).SetWriteDeadline(q.until.Add(writeTimeout))
	return r.WithContext(context.WithValue(r.Context(), blockingQueryKey{}, q)), release, nil
}

// serveRead serves a read from local state. A blocking query waits until the response changes or its deadline passes.
// ensureFresh runs before each evaluation to enforce the requested consistency.
func (s *Server) serveRead(w http.ResponseWriter, r *http.Request, op Operation, ensureFresh func() error) error {
	q := blockingQueryFrom(r.Context())
	if q == nil {
		if err := ensureFresh(); err != nil {
			return err
		}
		s.mux.ServeHTTP(w, r)
		return nil
	}
	ctx, cancel := context.WithDeadline(r.Context(), q.until)
	defer cancel()
	read, tables := withoutBlockingParams(r), op.Watch
	var seen *[sha256.Size]byte
	for {
		if r.Context().Err() != nil {
			return revocationCause(r.Context(), r.Context().Err())
		}
		// Watch before reading, so that no change is missed.
		ws := s.o.State.Watch(tables...)
		ws.Add(s.stopping)
		last := ctx.Err() != nil || s.isStopping()
		if !last && q.index > 0 && s.waitIfBehind(ctx, q.index) {
			continue
		}
		if err := ensureFresh(); err != nil {
			return err
		}
		changed := s.o.State.ChangedAt(tables...)
		out := &bufferedResponse{header: w.Header().Clone()}
		s.mux.ServeHTTP(out, read)
		sum := sha256.Sum256(out.body.Bytes())
		switch {
		case last, q.index == 0, out.status != http.StatusOK:
			out.send(w)
			return nil
		case seen == nil && changed > q.index:
			out.send(w)
			return nil
		case seen == nil && s.o.State.ChangedAt(tables...) > q.index:
			continue // changed during the read, which may or may not reflect it
		case seen == nil:
			seen = &sum // unchanged since the caller's index
		case *seen != sum:
			out.send(w)
			return nil
		}
		pause := time.NewTimer(minRecheckInterval)
		_ = ws.WatchCtx(ctx) // the next iteration handles a timeout or shutdown
		select {
		case <-pause.C:
		case <-ctx.Done():
		}
		pause.Stop()
	}
}

// waitIfBehind reports whether this member has not yet applied index. If so, it first waits for the next apply.
func (s *Server) waitIfBehind(ctx context.Context, index uint64) bool {
	ws := s.o.State.Watch(state.Applied)
	ws.Add(s.stopping)
	if s.view().Index() >= index {
		return false
	}
	_ = ws.WatchCtx(ctx) // serveRead handles a timeout or shutdown
	return true
}

// isStopping reports whether the server is shutting down. Blocking queries then return the current state.
func (s *Server) isStopping() bool {
	select {
	case <-s.stopping:
		return true
	default:
		return false
	}
}

// withoutBlockingParams returns r without index and wait, which the handlers do not declare.
func withoutBlockingParams(r *http.Request) *http.Request {
	q := r.URL.Query()
	q.Del("index")
	q.Del("wait")
	return withQuery(r, q)
}

// bufferedResponse is a response that can be discarded or sent later.
type bufferedResponse struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (d *bufferedResponse) Header() http.Header { return d.header }

// WriteHeader implements http.ResponseWriter.
func (d *bufferedResponse) WriteHeader(status int) { d.status = cmp.Or(d.status, status) }

// Write implements http.ResponseWriter.
func (d *bufferedResponse) Write(b []byte) (int, error) {
	d.WriteHeader(http.StatusOK)
	return d.body.Write(b)
}

func (d *bufferedResponse) send(w http.ResponseWriter) {
	clear(w.Header())
	maps.Copy(w.Header(), d.header)
	w.WriteHeader(d.status)
	_, _ = w.Write(d.body.Bytes()) // fails only if the client disconnected
}

// describeBlocking adds the blocking query parameters to the OpenAPI document.
func (s *Server) describeBlocking(op Operation) {
	if op.Watch == nil {
		return
	}
	spec := s.specOf(op)
	zero, length := 0.0, 40
	spec.Parameters = append(spec.Parameters,
		&huma.Param{
			Name: "index", In: "query", Schema: &huma.Schema{Type: huma.TypeInteger, Format: "int64", Minimum: &zero},
			Description: "Edgefleet-Index of the previous response. The request blocks until the result changes. " +
				"Zero returns immediately.",
		},
		&huma.Param{
			Name: "wait", In: "query", Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &length}, Example: "30s",
			Description: fmt.Sprintf("Maximum time to block when index is set: at most %s, %s by default, plus up to "+
				"1/16 of jitter. On "+
				"timeout the unchanged result is returned.", maxWait, defaultWait),
		})
	setHeader(spec.Responses["200"], headerIndex, "Log index that the response reflects.")
	setHeader(spec.Responses["200"], headerIncarnation,
		"Cluster incarnation that the index belongs to. If it changes, restart from index 0.")
}
