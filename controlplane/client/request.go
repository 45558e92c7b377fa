package client

import (
	"net/http"
	"net/url"
	"strconv"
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
