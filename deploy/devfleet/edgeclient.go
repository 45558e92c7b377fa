package devfleet

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
)

// edgeClient sends requests for the demo host to one specific edge node, bypassing DNS.
type edgeClient struct {
	name   string
	addr   string
	host   string
	roots  *x509.CertPool
	client *http.Client
}

// newEdgeClient returns a client that verifies the node's certificate against roots. If noKeepAlive is set, each
// request opens a new connection.
func newEdgeClient(name, addr, host string, roots *x509.CertPool, noKeepAlive bool) *edgeClient {
	c := &edgeClient{name: name, addr: addr, host: host, roots: roots}
	c.client = &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, addr)
		},
		TLSClientConfig: c.tls(), ForceAttemptHTTP2: true, DisableKeepAlives: noKeepAlive,
	}}
	return c
}

func (c *edgeClient) tls() *tls.Config {
	return &tls.Config{ServerName: c.host, RootCAs: c.roots, MinVersion: tls.VersionTLS12}
}

func (c *edgeClient) close() { c.client.CloseIdleConnections() }

// do sends one request and returns the status and the first 64 KiB of the response body.
func (c *edgeClient) do(ctx context.Context, method, path, contentType string, body io.Reader) (int, string, error) {
	req, err := http.NewRequestWithContext(ctx, method,
		"https://"+net.JoinHostPort(c.host, fmt.Sprint(localfleet.PortHTTPS))+path, body)
	if err != nil {
		return 0, "", fmt.Errorf("create request: %w", err)
	}
	req.Header.Set("User-Agent", "devfleet/1.0")
	req.Header.Set("Accept", "*/*")
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := c.client.Do(req)
	if err != nil {
		return 0, "", fmt.Errorf("%s: %w", c.name, err)
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10))
	if err != nil {
		return resp.StatusCode, string(b), fmt.Errorf("%s: read response to %s: %w", c.name, path, err)
	}
	return resp.StatusCode, string(b), nil
}

// expect sends a request and returns the response body, or an error if the status differs from status.
func (c *edgeClient) expect(
	ctx context.Context, status int, method, path, contentType string, body io.Reader,
) (string, error) {
	got, text, err := c.do(ctx, method, path, contentType, body)
	if err != nil {
		return "", err
	}
	if got != status {
		return "", fmt.Errorf("%s returned %d for %s %s, want %d: %s", c.name, got, method, path, status,
			strings.TrimSpace(text[:min(len(text), 200)]))
	}
	return text, nil
}

func (c *edgeClient) get(ctx context.Context, status int, path string) error {
	_, err := c.expect(ctx, status, http.MethodGet, path, "", nil)
	return err
}

// attackPath returns a path with a SQL injection in its query. page identifies the attack in events.
func attackPath(page string) string {
	return "/" + page + "?" + page + "=" + url.QueryEscape("' OR 1=1--")
}

// checkBenign verifies that a GET, a POST and a WebSocket reach the origin.
func (c *edgeClient) checkBenign(ctx context.Context) error {
	text, err := c.expect(ctx, http.StatusOK, http.MethodGet, "/hello", "", nil)
	if err != nil {
		return err
	}
	if !strings.Contains(text, c.host) || !strings.Contains(text, "/hello") {
		return fmt.Errorf("%s: response to GET /hello is not from the origin: %q", c.name, text)
	}
	const body = `{"item":"tea","amount":3}`
	text, err = c.expect(ctx, http.StatusOK, http.MethodPost, "/echo", "application/json", strings.NewReader(body))
	if err != nil {
		return err
	}
	if text != body {
		return fmt.Errorf("%s: POST /echo returned a different body: %q", c.name, text)
	}
	if err := c.checkWebSocket(ctx); err != nil {
		return fmt.Errorf("%s: websocket: %w", c.name, err)
	}
	return nil
}

func (c *edgeClient) checkWebSocket(ctx context.Context) error {
	// net/http uses HTTP/1.1 for upgrade requests.
	conn, _, err := websocket.Dial(ctx, "wss://"+c.host+"/ws", &websocket.DialOptions{ //nolint:bodyclose // Dial closes it
		HTTPClient: c.client,
		HTTPHeader: http.Header{"User-Agent": {"devfleet/1.0"}, "Origin": {"https://" + c.host}},
	})
	if err != nil {
		return err
	}
	defer func() { _ = conn.CloseNow() }()
	for i := range 3 {
		sent := fmt.Sprintf("message %d", i)
		if err := conn.Write(ctx, websocket.MessageText, []byte(sent)); err != nil {
			return err
		}
		_, got, err := conn.Read(ctx)
		if err != nil {
			return err
		}
		if string(got) != sent {
			return fmt.Errorf("sent %q, got %q", sent, got)
		}
	}
	return nil
}

// upload streams size bytes without a Content-Length and verifies the size and digest that the origin reports.
func (c *edgeClient) upload(ctx context.Context, size int64) error {
	sum := sha256.New()
	// net/http cannot determine this reader's length, so it streams the body.
	body := io.TeeReader(io.LimitReader(rand.NewChaCha8([32]byte{1}), size), sum)
	text, err := c.expect(ctx, http.StatusOK, http.MethodPost, "/upload", "application/octet-stream", body)
	if err != nil {
		return err
	}
	var r Receipt
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return fmt.Errorf("%s: decode upload receipt %q: %w", c.name, text, err)
	}
	if want := (Receipt{size, hex.EncodeToString(sum.Sum(nil))}); r != want {
		return fmt.Errorf("%s: the origin received %+v, want %+v", c.name, r, want)
	}
	return nil
}

// stream is a steady flow of benign requests through several edge nodes.
type stream struct {
	group errgroup.Group
	done  chan struct{}

	mu       sync.Mutex
	total    int
	failures []string
}

// startStream sends one request every 10 ms through each client, with at most one in flight per client.
func startStream(ctx context.Context, clients []*edgeClient) *stream {
	s := &stream{done: make(chan struct{})}
	for _, c := range clients {
		s.group.Go(func() error {
			tick := time.NewTicker(10 * time.Millisecond)
			defer tick.Stop()
			for {
				select {
				case <-s.done:
					return nil
				case <-tick.C:
				}
				err := c.get(ctx, http.StatusOK, "/stream")
				s.mu.Lock()
				s.total++
				if err != nil {
					s.failures = append(s.failures, err.Error())
				}
				s.mu.Unlock()
			}
		})
	}
	return s
}

// stop waits for in-flight requests and returns the total. If any failed, the error has the count and the first
// failure.
func (s *stream) stop() (total int, err error) {
	close(s.done)
	if err := s.group.Wait(); err != nil {
		return s.total, err
	}
	if len(s.failures) > 0 {
		return s.total, fmt.Errorf("%d of %d requests failed, first error: %s", len(s.failures), s.total, s.failures[0])
	}
	return s.total, nil
}
