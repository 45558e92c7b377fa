package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// request is an API request, independent of the member that receives it.
type request struct {
	method, path string
	query        url.Values
	// in is the value to send as JSON, if any, and body is its encoding.
	in      any
	body    []byte
	header  http.Header
	noRetry bool
	// limit and cursor select a part of a paginated list.
	limit  int
	cursor *string
	// onFreshness and onResponse, if set, receive the freshness and the body of the response.
	onFreshness func(Freshness)
	onResponse  func([]byte)
}

// Option customizes a single call.
type Option interface{ apply(*request) }

type optionFunc func(*request)

func (f optionFunc) apply(r *request) { f(r) }

// Precondition makes a change conditional on the current state of the object (RFC 9110, section 13). It prevents
// concurrent writers from overwriting each other by accident. The API rejects an empty Precondition.
type Precondition struct{ header, value string }

func (p Precondition) apply(r *request) {
	if p.header != "" {
		r.header.Set(p.header, p.value)
	}
}

// IfMatch requires that the object still has the revision of obj. Otherwise the error is [fleet.ErrChanged].
func IfMatch(obj interface{ AtRevision() uint64 }) Precondition {
	return Precondition{"If-Match", strconv.Quote(strconv.FormatUint(obj.AtRevision(), 10))}
}

// IfMatchAny accepts any revision of the object.
func IfMatchAny() Precondition { return Precondition{"If-Match", "*"} }

// IfNoneMatch requires that the object does not exist. Only the Put methods accept it.
func IfNoneMatch() Precondition { return Precondition{"If-None-Match", "*"} }

// Key sets the idempotency key of a mutation, overriding the generated key.
func Key(key string) Option {
	return optionFunc(func(r *request) { r.header.Set(headerIdempotencyKey, key) })
}

// NoRetry disables retries after an unknown outcome.
func NoRetry() Option { return optionFunc(func(r *request) { r.noRetry = true }) }

// Limit makes a paginated list return at most n items. Zero means no limit.
func Limit(n int) Option { return optionFunc(func(r *request) { r.limit = n }) }

// Cursor makes a paginated list start at *cursor, or at the beginning if it is empty. After a successful call, *cursor
// is the position of the next item, or empty at the end of the list. Use it with [Limit] to read a long list in parts.
func Cursor(cursor *string) Option { return optionFunc(func(r *request) { r.cursor = cursor }) }

// OnResponse calls fn with the JSON of each successful response, page or streamed event before it is decoded. The JSON
// includes fields that this version of the package does not know. fn must copy it to retain it.
func OnResponse(fn func(body []byte)) Option {
	return optionFunc(func(r *request) { r.onResponse = fn })
}

// newRequest returns a request with the caller's options, followed by those that the operation requires.
func newRequest(method, path string, query url.Values, in any, opts []Option, required ...Option) request {
	r := request{method: method, path: path, query: query, in: in, header: http.Header{}}
	for _, o := range slices.Concat(opts, required) {
		o.apply(&r)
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
	backoff := retry.NewBackoff(initialRetryBackoff, maxRetryBackoff)
	for {
		attemptCtx, cancel := context.WithTimeout(overallCtx, c.timeout/attemptsPerTimeout)
		raw, err := rotated.roundTrip(attemptCtx, r)
		cancel()
		if errors.Is(err, fleet.ErrOutcomeUnknown) {
			unknown = err
		}
		// Once the outcome is unknown, keep retrying on ErrUnavailable too: that error does not reveal whether the
		// earlier attempt took effect.
		if err == nil || unknown == nil || !errors.Is(err, fleet.ErrOutcomeUnknown) && !errors.Is(err, fleet.ErrUnavailable) {
			return raw, err
		}
		rotated.addrs = slices.Concat(rotated.addrs[1:], rotated.addrs[:1])
		if !retry.Sleep(overallCtx, retry.Jitter(backoff.Next(), 0.5, 1)) {
			if ctx.Err() != nil && errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, fmt.Errorf(
				"%w; the outcome is unknown: retry with idempotency key %s to apply the change at most once", unknown,
				r.header.Get(headerIdempotencyKey))
		}
	}
}
