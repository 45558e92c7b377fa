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

type (
	// IncarnationStart is the request to start a new cluster incarnation.
	IncarnationStart struct {
		Statement fleet.SignedIncarnation `json:"statement" doc:"Incarnation statement signed by the recovery key."`
	}
	// DrillCreate is the request to start a disaster recovery drill.
	DrillCreate struct {
		Kind         fleet.DrillKind `json:"kind" doc:"Drill type: leader-loss, region-loss or restore."`
		Target       string          `json:"target,omitempty" maxLength:"1024" doc:"Comma-separated IDs of the members to stop."`
		LoseMajority bool            `json:"lose_majority,omitempty" doc:"Allow a drill that loses quorum. Such a drill is rejected otherwise."`
	}
	// MemberCrash is the request to kill a member during a drill.
	MemberCrash struct {
		Drill string `json:"drill" maxLength:"63" doc:"ID of a running drill that targets the member."`
		Check bool   `json:"check,omitempty" doc:"Validate the request without killing the member."`
	}
	// DrillUpdate is the request to write a drill's marker or result. It is conditional on the previous write, so it
	// fails if that write was lost.
	DrillUpdate struct {
		// Drill is the updated drill.
		Drill fleet.Drill `json:"drill"`
	}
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
