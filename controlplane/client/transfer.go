package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/edgefleet/edgefleet/fleet"
)

// Download streams the response of a GET request to w, with no time or size limit.
func (c *Client) Download(ctx context.Context, path string, w io.Writer) error {
	return c.Fetch(ctx, path, nil, w)
}

// Fetch is like Download but takes query parameters.
func (c *Client) Fetch(ctx context.Context, path string, query url.Values, w io.Writer) error {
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

// Upload posts size bytes from body and decodes the response into out. It uses the first address that accepts a
// connection and never retries.
func (c *Client) Upload(ctx context.Context, path string, header map[string]string, body io.ReadSeeker, size int64, out any) ([]byte, error) {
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
			raw, err := readResponse(res)
			if err != nil || out == nil {
				return raw, err
			}
			return raw, json.Unmarshal(raw, out)
		}
		if last = err; ctx.Err() != nil || !notSent(err) {
			return nil, unreachableError(ctx, c.addrs[:i+1], last)
		}
	}
	return nil, unreachableError(ctx, c.addrs, last)
}
