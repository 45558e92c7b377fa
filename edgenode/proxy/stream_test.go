package proxy_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

const sqlInjection = "1' OR '1'='1' -- "

var streamingModes = []fleet.Mode{fleet.ModeOff, fleet.ModeMonitoring, fleet.ModeBlock}

// withEngine starts an edge that inspects with the real engine. change may be nil.
func withEngine(t *testing.T, mode fleet.Mode, origin fleet.Endpoint, change func(*proxy.Options, *state.Host)) *edge {
	t.Helper()
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	return newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Inspector, h.Mode = inspector, mode
		o.Limits.InspectWait = time.Minute // a slow machine sheds nothing
		if change != nil {
			change(o, h)
		}
	}, origin)
}

// upload is a POST whose body the test writes piece by piece.
type upload struct {
	t *testing.T
	*io.PipeWriter
	done chan struct{}
	res  *http.Response
	err  error
}

// startUpload begins a request. length is -1 for a body of unknown length.
func startUpload(t *testing.T, c *http.Client, contentType string, length int64) *upload {
	t.Helper()
	r, w := io.Pipe()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+hostName+"/stream", r)
	if err != nil {
		t.Fatal(err)
	}
	req.ContentLength = length
	req.Header.Set("Content-Type", contentType)
	u := &upload{t: t, PipeWriter: w, done: make(chan struct{})}
	go func() {
		defer close(u.done)
		u.res, u.err = c.Do(req) //nolint:bodyclose // closed in the cleanup
	}()
	t.Cleanup(func() {
		_ = w.Close()
		if <-u.done; u.err == nil {
			_ = u.res.Body.Close()
		}
	})
	return u
}

func (u *upload) send(s string) {
	u.t.Helper()
	if _, err := io.WriteString(u, s); err != nil {
		u.t.Fatalf("send %q: %v", s, err)
	}
}

func (u *upload) response() *http.Response {
	u.t.Helper()
	if <-u.done; u.err != nil {
		u.t.Fatal(u.err)
	}
	return u.res
}

// mirror responds at once and then returns the request body as it arrives.
func mirror(w http.ResponseWriter, r *http.Request) {
	c := http.NewResponseController(w)
	_ = c.EnableFullDuplex()
	w.Header().Set("Content-Type", "application/octet-stream")
	buf := make([]byte, 32<<10)
	for c.Flush() == nil {
		n, err := r.Body.Read(buf)
		_, _ = w.Write(buf[:n])
		if err != nil {
			return
		}
	}
}

// collector is an origin that records the bytes of request bodies as they arrive.
type collector struct {
	received syncBuffer
	// complete and failed count the bodies that ended normally and with an error.
	complete, failed atomic.Int64
}

func (c *collector) serve(_ http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(&c.received, r.Body); err != nil {
		c.failed.Add(1)
	} else {
		c.complete.Add(1)
	}
}

// A client may wait for a reply before it sends more (RFC 9110 section 7.5, RFC 9113 section 8.1).
func TestStream_RepliesArriveWhileTheRequestIsOpen(t *testing.T) {
	t.Parallel()
	for _, mode := range streamingModes {
		for _, length := range []int64{-1, 16} {
			t.Run(fmt.Sprintf("%s/length %d", mode, length), func(t *testing.T) {
				t.Parallel()
				e := withEngine(t, mode, originServer(t, mirror), nil)
				bothProtocols(t, e, func(t *testing.T, c *http.Client) {
					u := startUpload(t, c, "application/x-ndjson", length)
					var replies *bufio.Reader
					for i := range 2 {
						line := fmt.Sprintf("{\"n\":%d}\n", i)
						u.send(line)
						if i == 0 {
							replies = bufio.NewReader(u.response().Body) //nolint:bodyclose // closed by startUpload
						} else {
							_ = u.Close()
						}
						if got, err := replies.ReadString('\n'); got != line {
							t.Fatalf("reply %d: got %q, %v; want %q", i, got, err, line)
						}
					}
				})
				if got := e.events.list(); len(got) != 0 {
					t.Errorf("got events %+v, want none", got)
				}
			})
		}
	}
}

// Without full duplex, Go's HTTP/1 server (1.26) discards up to 256 KiB of the request body when the response begins.
func TestStream_UploadSurvivesAnEarlyResponse(t *testing.T) {
	t.Parallel()
	for _, mode := range streamingModes {
		t.Run(string(mode), func(t *testing.T) {
			e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Mode = mode },
				originServer(t, func(w http.ResponseWriter, r *http.Request) {
					c := http.NewResponseController(w)
					_ = c.EnableFullDuplex()
					_ = c.Flush()
					n, err := io.Copy(io.Discard, r.Body)
					_, _ = fmt.Fprint(w, n, err)
				}))
			bothProtocols(t, e, func(t *testing.T, c *http.Client) {
				u := startUpload(t, c, "application/octet-stream", 300_000)
				u.send(strings.Repeat("x", 200_000))
				res := u.response() //nolint:bodyclose // closed by startUpload
				u.send(strings.Repeat("x", 100_000))
				_ = u.Close()
				if got, err := io.ReadAll(res.Body); string(got) != "300000 <nil>" {
					t.Errorf("origin reported %q, %v; want the whole body", got, err)
				}
			})
		})
	}
}

// earlyOrigin responds completely without reading the request body, as nginx does for an error.
func earlyOrigin(w http.ResponseWriter, _ *http.Request) {
	c := http.NewResponseController(w)
	_ = c.EnableFullDuplex()
	w.Header().Set("Content-Length", "2")
	w.Header().Set("Connection", "close")
	w.WriteHeader(http.StatusNotFound)
	_, _ = io.WriteString(w, "no")
	_ = c.Flush()
}

func TestStream_ConnectionIsReusedAfterAnUnreadBody(t *testing.T) {
	t.Parallel()
	for _, mode := range []fleet.Mode{fleet.ModeOff, fleet.ModeMonitoring} {
		t.Run(string(mode), func(t *testing.T) {
			e := newKeywordEdge(t, mode, earlyOrigin)
			conn := e.dial()
			r := bufio.NewReader(conn)
			for i := range 5 {
				_, _ = fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: %s\r\nContent-Length: 9\r\n\r\nan ", hostName)
				res, err := http.ReadResponse(r, nil)
				if err != nil {
					t.Fatalf("request %d: %v", i, err)
				}
				if body, _ := io.ReadAll(res.Body); string(body) != "no" || res.Close {
					t.Fatalf("request %d: got body %q, close %t", i, body, res.Close)
				}
				_ = res.Body.Close()
				_, _ = io.WriteString(conn, "attack")
			}
			if got := len(e.events.list()); mode == fleet.ModeMonitoring && got != 5 {
				t.Errorf("got %d events for bodies that the origin did not read, want 5", got)
			}
		})
	}
}

func TestMonitoring_DoesNotWaitForInspection(t *testing.T) {
	t.Parallel()
	proceed := make(chan struct{})
	e := newEdge(t, func(o *proxy.Options, h *state.Host) {
		h.Mode, h.Sensitivity.InspectResponses, o.Limits.InspectWait = fleet.ModeMonitoring, true, time.Minute
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			<-proceed
			if in.Response != nil {
				return waf.Decision{}
			}
			return waf.Decision{Malicious: true, Events: []fleet.Event{{Type: "sqli"}}}
		})
	}, originServer(t, echo))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		for _, body := range []string{"", "small", strings.Repeat("x", 300<<10)} {
			if a := do(t, c, http.MethodPost, "https://"+hostName+"/", strings.NewReader(body)); a.echoed(t).Body != body {
				t.Errorf("origin did not receive the body of %d bytes", len(body))
			}
		}
	})
	close(proceed)
	got := e.events.list()
	if len(got) != 6 {
		t.Fatalf("got %d events, want 6", len(got))
	}
	for _, ev := range got {
		if ev.ResponseStatus != http.StatusOK {
			t.Errorf("event has response status %d, want 200", ev.ResponseStatus)
		}
	}
	eventually(t, "all memory is released", func() bool {
		return strings.Contains(e.scrape(), "edgefleet_waf_reserved_bytes 0")
	})
}

func TestMonitoring_ReportsAnAttackInAnOpenStreamOnce(t *testing.T) {
	t.Parallel()
	e := withEngine(t, fleet.ModeMonitoring, originServer(t, mirror), nil)
	u := startUpload(t, e.client(true), "application/x-www-form-urlencoded", -1)
	u.send("id=" + sqlInjection)
	eventually(t, "the attack is reported", func() bool { return len(e.events.soFar()) > 0 })
	u.send("&page=2")
	_ = u.Close()
	if got, _ := io.ReadAll(u.response().Body); string(got) != "id="+sqlInjection+"&page=2" { //nolint:bodyclose // closed by startUpload
		t.Errorf("origin received %q", got)
	}
	if got := e.events.list(); len(got) != 1 {
		t.Errorf("got %d events, want 1", len(got))
	}
}

func TestMonitoring_InspectsTheBodyIfTheOriginIsUnavailable(t *testing.T) {
	t.Parallel()
	l := listen(t)
	down := endpoint(t, "http", l.Addr())
	_ = l.Close()
	e := withEngine(t, fleet.ModeMonitoring, down, nil)
	a := do(t, e.client(false), http.MethodPost, "https://"+hostName+"/", strings.NewReader("id="+sqlInjection),
		"Content-Type", "application/x-www-form-urlencoded")
	if got := e.events.list(); a.StatusCode != http.StatusBadGateway || len(got) != 1 {
		t.Errorf("got status %d and %d events, want 502 and 1", a.StatusCode, len(got))
	}
}

func TestMonitoring_OriginDecidesAboutContinue(t *testing.T) {
	t.Parallel()
	e := newKeywordEdge(t, fleet.ModeMonitoring, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusUnauthorized)
	})
	conn := e.dial()
	_, _ = fmt.Fprintf(conn, "PUT /?attack HTTP/1.1\r\nHost: %s\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n",
		hostName)
	if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, "401") {
		t.Errorf("got %q, %v; want 401 without a preceding 100", line, err)
	}
	if got := e.events.list(); len(got) != 1 {
		t.Errorf("got %d events, want 1 for the target", len(got))
	}
}

// contextInspector adapts a function to proxy.Inspector.
type contextInspector func(context.Context, waf.Input) waf.Decision

func (f contextInspector) Inspect(ctx context.Context, in waf.Input) waf.Decision { return f(ctx, in) }

// Each body pauses in the middle of an attack until the edge has inspected the first part.
func TestBlock_PauseDoesNotSplitAnAttack(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct{ contentType, first, second string }{
		"form": {"application/x-www-form-urlencoded", "page=2&text=<scr", "ipt>alert(1)</script>"},
		"JSON": {"application/json", `{"page":2,"text":"<scr`, `ipt>alert(1)</script>"}`},
		"XML":  {"application/xml", `<r><q>1' O`, `R '1'='1' -- </q></r>`},
		"multipart": {
			"multipart/form-data; boundary=b", "--b\r\nContent-Disposition: form-data; name=\"q\"\r\n\r\n<scr",
			"ipt>alert(1)</script>\r\n--b--\r\n",
		},
	} {
		for _, length := range []int64{-1, int64(len(tc.first + tc.second))} {
			t.Run(fmt.Sprintf("%s/length %d", name, length), func(t *testing.T) {
				t.Parallel()
				var origin collector
				var sawFirst atomic.Bool
				e := withEngine(t, fleet.ModeBlock, originServer(t, origin.serve), func(o *proxy.Options, _ *state.Host) {
					inner := o.Inspector
					o.Inspector = contextInspector(func(ctx context.Context, in waf.Input) waf.Decision {
						defer func() { sawFirst.CompareAndSwap(false, string(in.Request.Input().Body) == tc.first) }()
						return inner.Inspect(ctx, in)
					})
				})
				u := startUpload(t, e.client(true), tc.contentType, length)
				u.send(tc.first)
				eventually(t, "the first part is inspected", sawFirst.Load)
				_, _ = io.WriteString(u, tc.second) // fails if the first part was enough
				_ = u.Close()
				if got := u.response().StatusCode; got != http.StatusForbidden { //nolint:bodyclose // closed by startUpload
					t.Errorf("got status %d, want 403", got)
				}
				if got := origin.received.String(); !strings.HasPrefix(tc.first, got) || origin.complete.Load() != 0 {
					t.Errorf("origin received %q in %d complete requests, want at most %q and none", got,
						origin.complete.Load(), tc.first)
				}
				if got := e.events.list(); len(got) == 0 || got[0].Status != fleet.Blocked {
					t.Errorf("got events %+v, want a blocked attack", got)
				}
			})
		}
	}
}

// A document that is cut by a pause does not parse. That is neither an attack nor a reason to forward it.
func TestBlock_IncompleteDocumentIsHeld(t *testing.T) {
	t.Parallel()
	const first, second = `{"items":[{"name":"blue wid`, `get"}]}`
	var origin collector
	var sawFirst atomic.Bool
	e := withEngine(t, fleet.ModeBlock, originServer(t, origin.serve), func(o *proxy.Options, h *state.Host) {
		h.FailPolicy.OverLimit = fleet.FailClose
		inner := o.Inspector
		o.Inspector = contextInspector(func(ctx context.Context, in waf.Input) waf.Decision {
			req := in.Request.Input()
			if string(req.Body) == first+second && origin.received.String() != "" {
				t.Errorf("origin received %q before the document was complete", origin.received.String())
			}
			defer func() { sawFirst.CompareAndSwap(false, req.Truncated) }()
			return inner.Inspect(ctx, in)
		})
	})
	u := startUpload(t, e.client(false), "application/json", -1)
	u.send(first)
	eventually(t, "the first part is inspected", sawFirst.Load)
	u.send(second)
	_ = u.Close()
	if got := u.response().StatusCode; got != http.StatusOK || origin.received.String() != first+second { //nolint:bodyclose // closed by startUpload
		t.Errorf("got status %d, origin received %q; want 200 and the document", got, origin.received.String())
	}
	if got := e.events.list(); len(got) != 0 {
		t.Errorf("got events %+v, want none", got)
	}
}

func TestBlock_ForwardsOnlyInspectedBytes(t *testing.T) {
	t.Parallel()
	const limit = 128 << 10
	var inspected atomic.Int64
	var received int64
	var mu sync.Mutex
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			inspected.Store(int64(len(in.Request.Input().Body)))
			return waf.Decision{}
		})
	}, originServer(t, func(_ http.ResponseWriter, r *http.Request) {
		for buf := make([]byte, 4096); ; {
			n, err := r.Body.Read(buf)
			mu.Lock()
			if received += int64(n); min(received, limit) > inspected.Load() {
				t.Errorf("origin has %d bytes, of which %d were inspected", received, inspected.Load())
			}
			mu.Unlock()
			if err != nil {
				return
			}
		}
	}))
	u := startUpload(t, e.client(false), "text/plain", -1)
	var sent int64
	for _, size := range []int{1, 100, 5000, limit - 5101, 1, 50_000} {
		u.send(strings.Repeat("x", size))
		sent += int64(size)
		eventually(t, "the piece arrives", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return received == sent
		})
	}
}

func TestBlock_InspectsTrailers(t *testing.T) {
	t.Parallel()
	var origin collector
	e := withEngine(t, fleet.ModeBlock, originServer(t, origin.serve), nil)
	conn := e.dial()
	_, _ = fmt.Fprintf(conn,
		"POST / HTTP/1.1\r\nHost: %s\r\nUser-Agent: test\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n"+
			"2\r\nhi\r\n0\r\nX-Note: <script>alert(1)</script>\r\n\r\n", hostName)
	if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, "403") || origin.complete.Load() != 0 {
		t.Errorf("got %q, %v; want 403", line, err)
	}
}

func TestBlock_RejectedStreamsDoNotEjectTheOrigin(t *testing.T) {
	t.Parallel()
	var origin collector
	e := newKeywordEdge(t, fleet.ModeBlock, origin.serve)
	for i := range int64(4) {
		u := startUpload(t, e.client(true), "text/plain", -1)
		u.send("x")
		eventually(t, "the first byte arrives", func() bool { return int64(len(origin.received.String())) == i+1 })
		u.send("attack")
		if got := u.response().StatusCode; got != http.StatusForbidden { //nolint:bodyclose // closed by startUpload
			t.Fatalf("got status %d, want 403", got)
		}
		eventually(t, "the origin sees an error", func() bool { return origin.failed.Load() == i+1 })
	}
	if got := e.scrape(); strings.Contains(got, "origin_errors_total{") ||
		!strings.Contains(got, "edgefleet_proxy_ejected_origins 0") {
		t.Errorf("the origin was blamed:\n%s", got)
	}
}

// Each exchange takes longer than the timeout, but never pauses for that long while the timeout applies.
func TestTimeouts_MeasureLackOfProgress(t *testing.T) {
	t.Parallel()
	const timeout, step, steps = 1500 * time.Millisecond, 100 * time.Millisecond, 20
	start := func(t *testing.T, mode fleet.Mode, h http.HandlerFunc) *http.Client {
		t.Parallel()
		return newEdge(t, func(o *proxy.Options, host *state.Host) {
			host.Mode, o.Limits.ProgressTimeout, o.Limits.ResponseTimeout = mode, timeout, timeout
		}, originServer(t, h)).client(false)
	}
	for _, mode := range streamingModes {
		t.Run(string(mode)+"/slow upload", func(t *testing.T) {
			var origin collector
			u := startUpload(t, start(t, mode, origin.serve), "text/plain", -1)
			for range steps {
				u.send("x")
				time.Sleep(step)
			}
			_ = u.Close()
			if got := u.response().StatusCode; got != http.StatusOK || len(origin.received.String()) != steps { //nolint:bodyclose // closed by startUpload
				t.Errorf("got status %d, origin received %q", got, origin.received.String())
			}
		})
		t.Run(string(mode)+"/silent duplex stream", func(t *testing.T) {
			u := startUpload(t, start(t, mode, mirror), "text/plain", -1)
			res := u.response() //nolint:bodyclose // closed by startUpload
			time.Sleep(steps * step)
			u.send("late")
			_ = u.Close()
			if got, err := io.ReadAll(res.Body); !bytes.Equal(got, []byte("late")) {
				t.Errorf("got %q, %v", got, err)
			}
		})
	}
	t.Run("informational responses", func(t *testing.T) {
		c := start(t, fleet.ModeOff, func(w http.ResponseWriter, _ *http.Request) {
			for range steps {
				w.WriteHeader(http.StatusProcessing)
				time.Sleep(step)
			}
		})
		if got := do(t, c, http.MethodGet, "https://"+hostName+"/", nil).StatusCode; got != http.StatusOK {
			t.Errorf("got status %d, want 200", got)
		}
	})
}

// Node.js 20 does this for a response with "Connection: close". The unread body makes the kernel reset the connection.
func TestStream_EarlyResponseSurvivesAReset(t *testing.T) {
	t.Parallel()
	e := newKeywordEdge(t, fleet.ModeOff, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.CopyN(io.Discard, r.Body, 200<<10)
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_, _ = io.WriteString(conn, "HTTP/1.1 401 Unauthorized\r\nConnection: close\r\nContent-Length: 2\r\n\r\nno")
			_ = conn.Close()
		}
	})
	c := e.client(true)
	for i := range 40 {
		if a := do(t, c, http.MethodPut, "https://"+hostName+"/",
			io.LimitReader(&endless{}, 64<<20)); a.StatusCode != http.StatusUnauthorized || a.body != "no" {
			t.Fatalf("request %d: got %d %q, want the origin's 401", i, a.StatusCode, a.body)
		}
	}
}

func TestBlock_ShortPauseDoesNotChangeTheVerdict(t *testing.T) {
	t.Parallel()
	const first, second = "q=wait+;+ls", "d+is+bad"
	sawFirst := make(chan struct{})
	sent := make(chan struct{})
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			if req := in.Request.Input(); string(req.Body) != first {
				return waf.Decision{}
			} else if !req.Truncated {
				close(sawFirst)
				<-sent
			}
			return waf.Decision{Malicious: true, Block: true}
		})
	}, originServer(t, echo))
	u := startUpload(t, e.client(true), "application/x-www-form-urlencoded", -1)
	u.send(first)
	<-sawFirst
	u.send(second)
	_ = u.Close()
	close(sent)
	if got := u.response().StatusCode; got != http.StatusOK { //nolint:bodyclose // closed by startUpload
		t.Errorf("got status %d, want 200", got)
	}
}
