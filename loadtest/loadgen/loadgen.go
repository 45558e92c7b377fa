// Package loadgen generates client traffic for a site: HTTP/1.1 with and without keep-alive, HTTP/2, slow uploads and
// WebSockets.
//
// Every response is verified and nothing is retried, so any dropped connection, rejected request or wrong response
// counts as a failure.
package loadgen

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// Site is the target of the traffic.
type Site struct {
	// Host is the site's hostname. Its origin must be Origin.
	Host string
	// Nodes are the HTTPS addresses of the edge nodes.
	Nodes []string
	Roots *x509.CertPool
	// Rate is the approximate number of requests per second to each node, excluding uploads and WebSockets. It is an
	// upper limit, because clients wait for responses.
	Rate int
	// Only restricts the kinds of traffic. The default is all kinds.
	Only []string
	// RandomSource gives each connection a random loopback source address, to simulate many clients.
	RandomSource bool
}

func (s Site) has(kind string) bool { return len(s.Only) == 0 || slices.Contains(s.Only, kind) }

// Kinds of traffic.
const (
	KeepAlive = "HTTP/1.1 keep-alive"
	Close     = "HTTP/1.1 close"
	HTTP2     = "HTTP/2"
	Upload    = "slow upload"
	WebSocket = "WebSocket"
)

// Kinds lists all kinds of traffic.
var Kinds = []string{KeepAlive, Close, HTTP2, Upload, WebSocket}

// Outcome holds the results for one kind of traffic.
type Outcome struct {
	Kind string
	// Done counts successful requests and echoed WebSocket messages. Failed counts failures.
	Done, Failed int
	// GoingAway counts WebSockets that the edge closed with status 1001 (going away).
	GoingAway int
	// Latencies are the sorted request latencies. They are not recorded for uploads and WebSockets.
	Latencies []time.Duration
	// FirstError is the first error that occurred.
	FirstError error
}

// Generator is running traffic.
type Generator struct {
	site    Site
	stop    context.CancelFunc
	wg      sync.WaitGroup
	mu      sync.Mutex
	results map[string]*Outcome
}

// perNode is the number of clients of each kind per node.
const perNode = 2

// Start starts traffic to the site. It runs until Stop is called.
func Start(ctx context.Context, s Site) *Generator {
	ctx, stop := context.WithCancel(ctx)
	g := &Generator{site: s, stop: stop, results: map[string]*Outcome{}}
	interval := time.Second * 3 * perNode / time.Duration(max(s.Rate, 1))
	for _, node := range s.Nodes {
		for range perNode {
			for _, kind := range []string{KeepAlive, Close, HTTP2} {
				if !s.has(kind) {
					continue
				}
				web := s.client(node, kind == HTTP2, kind != Close)
				g.repeat(ctx, interval, func(ctx context.Context) {
					start := time.Now()
					err := post(ctx, web, s.Host, strings.NewReader("hello"), 5)
					g.record(kind, time.Since(start), err)
				})
			}
			if s.has(Upload) {
				web := s.client(node, false, true)
				g.repeat(ctx, 0, func(ctx context.Context) {
					g.record(Upload, 0,
						post(ctx, web, s.Host, slowReader{strings.NewReader(strings.Repeat("x", uploadBytes))}, uploadBytes))
				})
			}
			if s.has(WebSocket) {
				g.repeat(ctx, 0, func(ctx context.Context) { g.echo(ctx, node) })
			}
		}
	}
	return g
}

// Check returns nil if every node serves the site.
func (s Site) Check(ctx context.Context) error {
	for _, node := range s.Nodes {
		if err := post(ctx, s.client(node, false, false), s.Host, strings.NewReader("hello"), 5); err != nil {
			return fmt.Errorf("%s through %s: %w", s.Host, node, err)
		}
	}
	return nil
}

// Take returns the results since the last Take, by kind, and resets them.
func (g *Generator) Take() []Outcome {
	g.mu.Lock()
	defer g.mu.Unlock()
	var all []Outcome
	for _, kind := range Kinds {
		o := Outcome{Kind: kind}
		if r := g.results[kind]; r != nil {
			o = *r
		}
		slices.Sort(o.Latencies)
		all = append(all, o)
	}
	clear(g.results)
	return all
}

// Stop waits for in-flight requests to finish and returns the results since the last Take.
func (g *Generator) Stop() []Outcome {
	g.stop()
	g.wg.Wait()
	return g.Take()
}

// repeat calls send in a loop, at most once per interval, until ctx is done. The last call is allowed to finish.
func (g *Generator) repeat(ctx context.Context, interval time.Duration, send func(ctx context.Context)) {
	g.wg.Go(func() {
		for ctx.Err() == nil {
			next := time.After(interval)
			send(ctx)
			select {
			case <-ctx.Done():
			case <-next:
			}
		}
	})
}

func (g *Generator) record(kind string, latency time.Duration, err error) {
	g.update(kind, func(o *Outcome) {
		if err != nil {
			o.fail(err)
			return
		}
		o.Done++
		if latency > 0 {
			o.Latencies = append(o.Latencies, latency)
		}
	})
}

func (g *Generator) update(kind string, do func(*Outcome)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.results[kind] == nil {
		g.results[kind] = &Outcome{Kind: kind}
	}
	do(g.results[kind])
}

func (o *Outcome) fail(err error) {
	o.Failed++
	if o.FirstError == nil {
		o.FirstError = err
	}
}

const userAgent = "loadgen"

// requestTimeout limits one request.
const requestTimeout = 30 * time.Second

// client returns an HTTP client that connects to one node.
func (s Site) client(node string, h2, keepAlive bool) *http.Client {
	t := &http.Transport{
		TLSClientConfig: &tls.Config{
			RootCAs: s.Roots, MinVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(8),
		},
		ForceAttemptHTTP2: h2, DisableKeepAlives: !keepAlive, MaxIdleConnsPerHost: 4,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			d := &net.Dialer{}
			if s.RandomSource {
				d.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 255, byte(rand.N(256)), byte(1+rand.N(254)))}
			}
			return d.DialContext(ctx, network, node)
		},
	}
	return &http.Client{Transport: t, Timeout: requestTimeout}
}

// post sends a body and verifies the response. The body cannot be rewound, so the transport never retries it.
func post(ctx context.Context, g *http.Client, host string, body io.Reader, size int) error {
	req, err := http.NewRequestWithContext(context.WithoutCancel(ctx), http.MethodPost, "https://"+host+"/upload",
		struct{ io.Reader }{body})
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	req.Header.Set("User-Agent", userAgent)
	res, err := g.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, 1<<10))
	if err == nil && (res.StatusCode != http.StatusOK || string(b) != fmt.Sprint(size)) {
		err = fmt.Errorf("got %s %.100q, want 200 and %d", res.Status, b, size)
	}
	return err
}

const (
	// A slow upload sends uploadBytes in chunks of uploadPart, with uploadPause before each.
	uploadBytes = 20 << 10
	uploadPart  = 1 << 10
	uploadPause = 50 * time.Millisecond
)

// slowReader throttles a request body.
type slowReader struct{ io.Reader }

func (s slowReader) Read(b []byte) (int, error) {
	<-time.After(uploadPause)
	return s.Reader.Read(b[:min(len(b), uploadPart)])
}
