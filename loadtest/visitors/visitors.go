// Package visitors is the traffic of a site that must not notice what happens to its edge nodes: requests over HTTP/1.1 with
// and without keep-alive and over HTTP/2, slow uploads, and WebSockets. Each answer is checked, and each failure counts.
//
// A visitor repeats nothing: whatever the edge cuts off, refuses or answers wrongly is a failure.
package visitors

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

// Site is what is visited.
type Site struct {
	// Host is the name of the site, which Origin answers for.
	Host string
	// Nodes are the HTTPS addresses of its edge nodes.
	Nodes []string
	Roots *x509.CertPool
	// Rate is how many requests a second each node gets, slow ones and WebSockets apart; about, for a visitor waits for its answer.
	Rate int
	// Only are the kinds of traffic that there are; default: all.
	Only []string
	// Apart: each connection comes from another loopback address, as those of many clients do.
	Apart bool
}

func (s Site) has(kind string) bool { return len(s.Only) == 0 || slices.Contains(s.Only, kind) }

// The kinds of traffic.
const (
	KeepAlive = "HTTP/1.1 keep-alive"
	Close     = "HTTP/1.1 close"
	HTTP2     = "HTTP/2"
	Upload    = "slow upload"
	WebSocket = "WebSocket"
)

// Kinds lists the kinds.
var Kinds = []string{KeepAlive, Close, HTTP2, Upload, WebSocket}

// Outcome is what happened to one kind.
type Outcome struct {
	Kind string
	// Done counts requests, and messages that came back on WebSockets; Failed those that did not end well.
	Done, Failed int
	// Away counts WebSockets that the edge closed with 1001, "going away".
	Away int
	// Took are the times of requests, sorted; none for uploads and WebSockets.
	Took []time.Duration
	// First is one of the errors.
	First error
}

// Crowd is the traffic while it runs.
type Crowd struct {
	site    Site
	stop    context.CancelFunc
	visits  sync.WaitGroup
	mu      sync.Mutex
	results map[string]*Outcome
}

// perNode is how many visitors of each kind a node has.
const perNode = 2

// Visit starts the traffic. It goes on until Leave.
func Visit(ctx context.Context, s Site) *Crowd {
	ctx, stop := context.WithCancel(ctx)
	c := &Crowd{site: s, stop: stop, results: map[string]*Outcome{}}
	pause := time.Second * 3 * perNode / time.Duration(max(s.Rate, 1))
	for _, node := range s.Nodes {
		for range perNode {
			for _, kind := range []string{KeepAlive, Close, HTTP2} {
				if !s.has(kind) {
					continue
				}
				web := s.client(node, kind == HTTP2, kind != Close)
				c.repeat(ctx, pause, func(ctx context.Context) {
					began := time.Now()
					err := post(ctx, web, s.Host, strings.NewReader("hello"), 5)
					c.count(kind, time.Since(began), err)
				})
			}
			if s.has(Upload) {
				web := s.client(node, false, true)
				c.repeat(ctx, 0, func(ctx context.Context) {
					c.count(Upload, 0, post(ctx, web, s.Host, slow{strings.NewReader(strings.Repeat("x", uploadBytes))}, uploadBytes))
				})
			}
			if s.has(WebSocket) {
				c.repeat(ctx, 0, func(ctx context.Context) { c.talk(ctx, node) })
			}
		}
	}
	return c
}

// Check is nil when every node serves the site.
func (s Site) Check(ctx context.Context) error {
	for _, node := range s.Nodes {
		if err := post(ctx, s.client(node, false, false), s.Host, strings.NewReader("hello"), 5); err != nil {
			return fmt.Errorf("%s through %s: %w", s.Host, node, err)
		}
	}
	return nil
}

// Take returns what happened since the last Take, by kind.
func (c *Crowd) Take() []Outcome {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []Outcome
	for _, kind := range Kinds {
		o := Outcome{Kind: kind}
		if r := c.results[kind]; r != nil {
			o = *r
		}
		slices.Sort(o.Took)
		all = append(all, o)
	}
	clear(c.results)
	return all
}

// Leave has every visitor end what is under way, and returns what happened since the last Take.
func (c *Crowd) Leave() []Outcome {
	c.stop()
	c.visits.Wait()
	return c.Take()
}

// repeat has a visitor come again and again; what is under way at the end goes on to its own.
func (c *Crowd) repeat(ctx context.Context, pause time.Duration, visit func(ctx context.Context)) {
	c.visits.Go(func() {
		for ctx.Err() == nil {
			next := time.After(pause)
			visit(ctx)
			select {
			case <-ctx.Done():
			case <-next:
			}
		}
	})
}

func (c *Crowd) count(kind string, took time.Duration, err error) {
	c.with(kind, func(o *Outcome) {
		if err != nil {
			o.fail(err)
			return
		}
		o.Done++
		if took > 0 {
			o.Took = append(o.Took, took)
		}
	})
}

func (c *Crowd) with(kind string, do func(*Outcome)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.results[kind] == nil {
		c.results[kind] = &Outcome{Kind: kind}
	}
	do(c.results[kind])
}

func (o *Outcome) fail(err error) {
	o.Failed++
	if o.First == nil {
		o.First = err
	}
}

// limit bounds one request.
const limit = 30 * time.Second

// client reaches the site by one node.
func (s Site) client(node string, h2, keep bool) *http.Client {
	t := &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: s.Roots, MinVersion: tls.VersionTLS12, ClientSessionCache: tls.NewLRUClientSessionCache(8)},
		ForceAttemptHTTP2: h2, DisableKeepAlives: !keep, MaxIdleConnsPerHost: 4,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			d := &net.Dialer{}
			if s.Apart {
				d.LocalAddr = &net.TCPAddr{IP: net.IPv4(127, 255, byte(rand.N(256)), byte(1+rand.N(254)))}
			}
			return d.DialContext(ctx, network, node)
		},
	}
	return &http.Client{Transport: t, Timeout: limit}
}

// post sends a body, which the transport never repeats once it was written, and checks the answer.
func post(ctx context.Context, c *http.Client, host string, body io.Reader, size int) error {
	req, err := http.NewRequestWithContext(context.WithoutCancel(ctx), http.MethodPost, "https://"+host+"/upload", struct{ io.Reader }{body})
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/octet-stream")
	req.Header.Set("User-Agent", "visitors")
	res, err := c.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, 1<<10))
	if err == nil && (res.StatusCode != http.StatusOK || string(b) != fmt.Sprint(size)) {
		err = fmt.Errorf("answered %s %.100q, not 200 and %d", res.Status, b, size)
	}
	return err
}

const (
	// uploadBytes go in parts of uploadPart, each after uploadPause.
	uploadBytes = 20 << 10
	uploadPart  = 1 << 10
	uploadPause = 50 * time.Millisecond
)

// slow is a body that takes its time.
type slow struct{ io.Reader }

func (s slow) Read(b []byte) (int, error) {
	<-time.After(uploadPause)
	return s.Reader.Read(b[:min(len(b), uploadPart)])
}
