package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
)

// ReadEvents exposes the event stream decoder to tests.
func ReadEvents(r io.Reader, fn func(data []byte) error) error {
	return readEvents(r, dataOnly(fn))
}

// Stream, Follow and Watch expose the transports of the typed methods, so that tests can send arbitrary payloads.

func Stream(ctx context.Context, c *Client, path string, fn func(data []byte) error) error {
	return c.streamOnce(ctx, newRequest(http.MethodGet, path, nil, nil, nil), dataOnly(fn))
}

func Follow(
	ctx context.Context, c *Client, path string, query url.Values, onError func(error), fn func(data []byte) error,
) error {
	return c.follow(ctx, path, query, onError, fn)
}

func Watch[T any](ctx context.Context, c *Client, path string, query url.Values, o WatchOptions, fn func(T) error) error {
	return watch(ctx, c, path, query, o, fn)
}
