package overload

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
)

const (
	// attackPath is the SQL injection that the demo prints.
	attackPath   = "/?id=%27%20OR%201=1--"
	harmlessPath = "/items/7?page=2"
	// orderBytes is the size of a heavy request's body.
	orderBytes = 110_000
	// heavyAddresses is the number of client addresses that share the heavy connections.
	heavyAddresses = 4
	requestTimeout = time.Minute
	// noResponse is the status recorded for a request that ended in an error.
	noResponse = 0
)

// orders returns a harmless JSON list of about orderBytes.
func orders() []byte {
	b := []byte("[")
	for i := 0; len(b) < orderBytes; i++ {
		b = fmt.Appendf(b,
			`{"id":%d,"sku":"SKU-%05d","name":"Blue cotton shirt, size %d","quantity":%d,"price":%d.95,"city":"Hamburg"},`,
			100000+i, i*7, 36+i%12, 1+i%5, 10+i%90)
	}
	b[len(b)-1] = ']'
	return b
}

// tally collects the responses to one kind of request. Read it only after all requests have ended.
type tally struct {
	mu        sync.Mutex
	statuses  map[int]int
	latencies bench.Samples
	// noRetryAfter counts the 429 and 503 responses without a Retry-After header.
	noRetryAfter int
	firstErr     error
}

// send sends one request, a POST if it has a body, and records the result.
func (t *tally) send(ctx context.Context, c *http.Client, url string, body []byte) {
	start := time.Now()
	status, header, err := roundTrip(ctx, c, url, body)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.statuses == nil {
		t.statuses = map[int]int{}
	}
	t.statuses[status]++
	t.latencies = append(t.latencies, time.Since(start))
	if t.firstErr == nil {
		t.firstErr = err
	}
	if (status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable) && header.Get("Retry-After") == "" {
		t.noRetryAfter++
	}
}

func roundTrip(ctx context.Context, c *http.Client, url string, body []byte) (int, http.Header, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, bytes.NewReader(body))
	if err != nil {
		return noResponse, nil, err
	}
	if body != nil {
		req.Method = http.MethodPost
		req.Header.Set("Content-Type", "application/json")
	}
	res, err := c.Do(req)
	if err != nil {
		return noResponse, nil, err
	}
	defer func() { _ = res.Body.Close() }()
	_, _ = io.Copy(io.Discard, res.Body) // only to reuse the connection
	return res.StatusCode, res.Header, nil
}

func (t *tally) total() int      { return len(t.latencies) }
func (t *tally) passed() int     { return t.statuses[http.StatusOK] }
func (t *tally) median() float64 { return bench.Millis(t.latencies.Sorted().Quantile(0.5)) }

func (t *tally) rejected() int {
	return t.statuses[http.StatusTooManyRequests] + t.statuses[http.StatusServiceUnavailable]
}

// String lists the number of responses per status.
func (t *tally) String() string {
	var parts []string
	for _, status := range slices.Sorted(maps.Keys(t.statuses)) {
		if status == noResponse {
			parts = append(parts, fmt.Sprintf("%d × no response (%v)", t.statuses[status], t.firstErr))
		} else {
			parts = append(parts, fmt.Sprintf("%d × %d", t.statuses[status], status))
		}
	}
	return strings.Join(parts, ", ")
}

// clientFrom returns an HTTP/1.1 client that connects to the site's node from the address 127.254.network.1.
func clientFrom(site loadgen.Site, network int) *http.Client {
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 254, byte(network), 1)}}
	return &http.Client{Timeout: requestTimeout, Transport: &http.Transport{
		TLSClientConfig:     &tls.Config{RootCAs: site.Roots, MinVersion: tls.VersionTLS12},
		MaxIdleConnsPerHost: 32,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, network, site.Nodes[0])
		},
	}}
}

// traffic is the result of one period of load.
type traffic struct {
	heavy, attacksA, attacksB, harmlessB tally
	// seconds is the time until the last response, so it can exceed the period.
	seconds float64
}

// sendTraffic runs the heavy connections against a, and the light clients against a and b, for one period.
func sendTraffic(ctx context.Context, a, b loadgen.Site, connections int, period time.Duration) *traffic {
	var wg sync.WaitGroup
	t, start, body := &traffic{}, time.Now(), orders()
	for i := range connections {
		c := clientFrom(a, i%heavyAddresses)
		defer c.CloseIdleConnections()
		wg.Go(func() {
			for time.Since(start) < period && ctx.Err() == nil {
				t.heavy.send(ctx, c, "https://"+a.Host+"/orders", body)
			}
		})
	}
	for i, light := range []struct {
		site     loadgen.Site
		path     string
		interval time.Duration
		tally    *tally
	}{
		{a, attackPath, time.Second / 4, &t.attacksA},
		{b, attackPath, time.Second / 8, &t.attacksB},
		{b, harmlessPath, time.Second / 4, &t.harmlessB},
	} {
		c := clientFrom(light.site, heavyAddresses+i)
		defer c.CloseIdleConnections()
		// An open loop: a slow response does not delay the next request.
		wg.Go(func() {
			for at := light.interval; at <= period && ctx.Err() == nil; at += light.interval {
				retry.Sleep(ctx, time.Until(start.Add(at)))
				wg.Go(func() { light.tally.send(ctx, c, "https://"+light.site.Host+light.path, nil) })
			}
		})
	}
	wg.Wait()
	t.seconds = time.Since(start).Seconds()
	return t
}
