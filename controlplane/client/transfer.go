package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/edgefleet/edgefleet/fleet"
)

// download streams the response of a GET request to w, with no time or size limit.
func (c *Client) download(ctx context.Context, path string, query url.Values, w io.Writer) error {
	res, err := c.send(ctx, c.stream, newRequest(http.MethodGet, path, query, nil, nil))
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }() // the body is fully read or abandoned
	if res.StatusCode >= 300 {
		_, err := readResponse(res)
		return err
	}
	if _, err := io.Copy(w, res.Body); err != nil {
		return fmt.Errorf("%w: response truncated: %w", fleet.ErrUnavailable, err)
	}
	return nil
}

// upload posts size bytes from body and returns the response body. It uses the first address that accepts a
// connection and never retries.
func (c *Client) upload(
	ctx context.Context, path string, header map[string]string, body io.ReadSeeker, size int64,
) ([]byte, error) {
	var last error
	for i, addr := range c.addrs {
		if _, err := body.Seek(0, io.SeekStart); err != nil {
			return nil, fmt.Errorf("rewind upload: %w", err)
		}
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, addr+path, io.NopCloser(body))
		if err != nil {
			return nil, fmt.Errorf("create request: %w", err)
		}
		req.ContentLength = size
		req.Header.Set("Authorization", "Bearer "+c.token)
		if c.reason != "" {
			req.Header.Set("Edgefleet-Reason", c.reason)
		}
		for name, value := range header {
			req.Header.Set(name, value)
		}
		res, err := c.stream.Do(req)
		if err == nil {
			defer func() { _ = res.Body.Close() }() // the body is fully read or abandoned
			return readResponse(res)
		}
		if last = err; ctx.Err() != nil || !notSent(err) {
			return nil, unreachableError(ctx, c.addrs[:i+1], last)
		}
	}
	return nil, unreachableError(ctx, c.addrs, last)
}
