package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// request is an API request, independent of the member that receives it.
type request struct {
	method, path string
	query        url.Values
	body         []byte
	header       http.Header
	noRetry      bool
	// onFreshness, if set, receives the freshness of the response.
	onFreshness func(Freshness)
}

// Option customizes a single request.
type Option func(*request)

// IfMatch makes a request conditional on the revision of obj. If the object has changed, the error is fleet.ErrChanged.
func IfMatch(obj interface{ AtRevision() uint64 }) Option {
	return withHeader("If-Match", strconv.Quote(strconv.FormatUint(obj.AtRevision(), 10)))
}

// IfMatchAny updates an object regardless of its revision.
func IfMatchAny() Option { return withHeader("If-Match", "*") }

// IfNoneMatch makes a PUT succeed only if the object does not exist.
func IfNoneMatch() Option { return withHeader("If-None-Match", "*") }

// Key sets the idempotency key of a mutation, overriding the generated key.
func Key(key string) Option { return withHeader(headerIdempotencyKey, key) }

// NoRetry disables retries after an unknown outcome. Use it for operations that do not support idempotency keys.
func NoRetry() Option { return func(r *request) { r.noRetry = true } }

func withHeader(name, value string) Option {
	return func(r *request) { r.header.Set(name, value) }
}

func newRequest(method, path string, query url.Values, body []byte, opts []Option) request {
	r := request{method: method, path: path, query: query, body: body, header: http.Header{}}
	for _, o := range opts {
		o(&r)
	}
	return r
}

const headerIdempotencyKey = "Idempotency-Key"

// Backoff between retries of a mutation. It doubles after each attempt.
const (
	initialRetryBackoff = 50 * time.Millisecond
	maxRetryBackoff     = time.Second
)

// attemptsPerTimeout divides the client timeout into per-attempt timeouts, so that an unresponsive member cannot use
// all of it.
const attemptsPerTimeout = 3

// outcomeUnknownError marks an error after which a mutation may have taken effect.
type outcomeUnknownError struct{ error }

// Unwrap returns the underlying error and fleet.ErrOutcomeUnknown.
func (e outcomeUnknownError) Unwrap() []error { return []error{e.error, fleet.ErrOutcomeUnknown} }

// newIdempotencyKey returns a random idempotency key.
func newIdempotencyKey() string {
	b := make([]byte, 16)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return hex.EncodeToString(b)
}

// mutate sends r with an idempotency key. While the outcome is unknown it retries, starting with the next member each
// time, until ctx is done or the client timeout expires.
func (c *Client) mutate(ctx context.Context, r request) ([]byte, error) {
	if r.header.Get(headerIdempotencyKey) == "" {
		r.header.Set(headerIdempotencyKey, cmp.Or(c.key, newIdempotencyKey()))
	}
	overallCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	rotated, unknown := *c, error(nil)
	for backoff := initialRetryBackoff; ; backoff = min(2*backoff, maxRetryBackoff) {
		attemptCtx, cancel := context.WithTimeout(overallCtx, c.timeout/attemptsPerTimeout)
		raw, err := rotated.roundTrip(attemptCtx, r)
		cancel()
		if errors.Is(err, fleet.ErrOutcomeUnknown) {
			unknown = err
		}
		// After an unknown outcome, ErrUnavailable from another member does not settle it.
		if err == nil || unknown == nil || !errors.Is(err, fleet.ErrOutcomeUnknown) && !errors.Is(err, fleet.ErrUnavailable) {
			return raw, err
		}
		rotated.addrs = slices.Concat(rotated.addrs[1:], rotated.addrs[:1])
		select {
		case <-overallCtx.Done():
			if ctx.Err() != nil && errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, fmt.Errorf("%w; the outcome is unknown: retry with idempotency key %s to apply the change at most once", unknown, r.header.Get(headerIdempotencyKey))
		case <-time.After(backoff/2 + mathrand.N(backoff/2)):
		}
	}
}
