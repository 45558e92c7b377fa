package client

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxEvent is the maximum size of a server-sent event. The API's events stay below fleet.MaxEventBytes.
const maxEvent = 1 << 20

// Stream reads server-sent events and passes the data of each to fn, which must not retain it. It returns the error
// from fn or ctx, or fleet.ErrUnavailable when the connection ends. Use Follow to reconnect automatically.
func (c *Client) Stream(ctx context.Context, path string, query url.Values, fn func(data []byte) error) error {
	return c.streamOnce(ctx, newRequest(http.MethodGet, path, query, nil, nil), dataOnly(fn))
}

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
