package session

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

const (
	// httpsTimeout limits a poll of one member. blobTimeout limits a blob transfer from one member.
	httpsTimeout = 10 * time.Second
	blobTimeout  = 2 * time.Minute
	// maxManifestSetBytes is the maximum size of a poll response.
	maxManifestSetBytes = 1 << 20
)

// errNoMembers is returned when there is no address to try.
var errNoMembers = fleet.NewError(fleet.ErrUnavailable, "members", "no member API address is known")

// httpsClient calls the members' API, authenticated with the node certificate.
type httpsClient struct{ client *http.Client }

func newHTTPSClient(o Options) *httpsClient {
	return &httpsClient{client: &http.Client{
		Transport: &http.Transport{
			DialContext:           (&net.Dialer{Timeout: requestTimeout}).DialContext,
			TLSClientConfig:       mtls.ClientTLS(o.Source, o.APIRoots, "", nil),
			TLSHandshakeTimeout:   requestTimeout,
			ResponseHeaderTimeout: httpsTimeout,
			// A short idle timeout makes a renewed node certificate take effect quickly.
			IdleConnTimeout: 30 * time.Second,
			MaxIdleConns:    8,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

func (c *httpsClient) close() { c.client.CloseIdleConnections() }

// poll tries each member until a poll succeeds.
func (c *httpsClient) poll(ctx context.Context, m *members, body []byte) (set fleet.ManifestSet, err error) {
	err = m.tryEach(func(address string) (err error) {
		set, err = c.pollOne(ctx, address, body)
		return err
	})
	return set, err
}

func (c *httpsClient) pollOne(ctx context.Context, address string, body []byte) (fleet.ManifestSet, error) {
	ctx, cancel := context.WithTimeout(ctx, httpsTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+address+"/v1/edge/poll", bytes.NewReader(body))
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll over HTTPS: %w", err)
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := c.client.Do(req)
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll over HTTPS: %w", err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, maxManifestSetBytes+1))
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll over HTTPS: %w", err)
	}
	if res.StatusCode != http.StatusOK || len(b) > maxManifestSetBytes {
		return fleet.ManifestSet{}, fmt.Errorf("%w: poll over HTTPS: %s returned %s with %d bytes",
			fleet.ErrUnavailable, address, res.Status, len(b))
	}
	var set fleet.ManifestSet
	if err := json.Unmarshal(b, &set); err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("poll over HTTPS: malformed response from %s: %w", address, err)
	}
	return set, nil
}

// blob completes t. An interrupted transfer is resumed at the next member.
func (c *httpsClient) blob(ctx context.Context, m *members, t *transfer) error {
	if err := m.tryEach(func(address string) error { return c.blobOne(ctx, address, t) }); err != nil {
		return fmt.Errorf("fetch blob %s over HTTPS: %w", t.digest.Short(), err)
	}
	return nil
}

func (c *httpsClient) blobOne(ctx context.Context, address string, t *transfer) error {
	ctx, cancel := context.WithTimeout(ctx, blobTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address+"/v1/edge/blobs/"+string(t.digest), nil)
	if err != nil {
		return err
	}
	if len(t.data) > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", len(t.data)))
	}
	res, err := c.client.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	size, err := blobSize(res, t)
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	if err := t.expect(size); err != nil {
		return err
	}
	buf := make([]byte, 64<<10)
	for {
		n, err := res.Body.Read(buf)
		if addErr := t.add(buf[:n]); addErr != nil {
			return addErr
		}
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
	}
	if !t.done() {
		return io.ErrUnexpectedEOF
	}
	return t.verify()
}

// blobSize returns the total blob size from the response headers. It resets t if the member ignored the Range header.
func blobSize(res *http.Response, t *transfer) (int64, error) {
	switch res.StatusCode {
	case http.StatusOK:
		t.reset()
		if res.ContentLength < 0 {
			return 0, fleet.NewError(fleet.ErrCorrupt, "blob", "the response has no length")
		}
		return res.ContentLength, nil
	case http.StatusPartialContent:
		// Content-Range: bytes <first>-<last>/<size>
		span, total, ok := strings.Cut(res.Header.Get("Content-Range"), "/")
		size, err := strconv.ParseInt(total, 10, 64)
		if !ok || err != nil || !strings.HasPrefix(span, fmt.Sprintf("bytes %d-", len(t.data))) {
			return 0, fleet.NewError(fleet.ErrCorrupt, "blob", "the response has a different range than requested")
		}
		return size, nil
	}
	return 0, fmt.Errorf("%w: unexpected status %s", fleet.ErrUnavailable, res.Status)
}
