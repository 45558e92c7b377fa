package proxy_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
)

// newKeywordEdge starts an edge whose Inspector flags requests with "attack" in the target or inspected body, and
// blocks them in mode block.
func newKeywordEdge(t *testing.T, mode fleet.Mode, origin http.HandlerFunc) *edge {
	t.Helper()
	return newEdge(t, func(o *proxy.Options, h *state.Host) {
		h.Mode = mode
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			req := in.Request.Input()
			if !bytes.Contains(req.Body, []byte("attack")) && !strings.Contains(req.URI, "attack") {
				return waf.Decision{}
			}
			d := waf.Decision{Malicious: true, Block: in.Mode == fleet.ModeBlock}
			status := fleet.Monitored
			if d.Block {
				status = fleet.Blocked
			}
			d.Events = []fleet.Event{
				{
					Tenant: in.Tenant, Host: in.Host, Type: "sqli", Status: status, Path: "*",
					ClientIP: in.ClientAddr.Addr().String(),
				},
			}
			return d
		})
	}, originServer(t, origin))
}

func TestBlock_ReturnsPageWithoutDetails(t *testing.T) {
	var reached atomic.Int64
	e := newKeywordEdge(t, fleet.ModeBlock, func(http.ResponseWriter, *http.Request) { reached.Add(1) })
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		for accept, contentType := range map[string]string{
			"":                                    "text/html; charset=utf-8",
			"application/json":                    "application/json",
			"text/html,application/xhtml+xml,*/*": "text/html; charset=utf-8",
		} {
			a := do(t, c, http.MethodPost, "https://"+hostName+"/x", strings.NewReader("an attack"), "Accept", accept)
			id := a.Header.Get("X-Request-Id")
			if a.StatusCode != 403 || a.Header.Get("Content-Type") != contentType ||
				a.Header.Get("Cache-Control") != "no-store" || !strings.Contains(a.body, id) || !requestID.MatchString(id) {
				t.Errorf("Accept %q: unexpected response %d %v %q", accept, a.StatusCode, a.Header, a.body)
			}
			if strings.Contains(a.body, "sqli") || strings.Contains(a.body, "127.0.0.1") {
				t.Errorf("the page reveals details: %q", a.body)
			}
		}
	})
	if n := reached.Load(); n != 0 {
		t.Errorf("%d blocked requests reached the origin", n)
	}
	want := []fleet.TenantCounters{{Tenant: "tenant-a", Requests: 6, Detected: 6, Blocked: 6}}
	if diff := cmp.Diff(want, e.proxy.Counters()); diff != "" {
		t.Errorf("counters (-want +got):\n%s", diff)
	}
	if !strings.Contains(e.scrape(), "edgefleet_proxy_blocked_total 6") {
		t.Error("blocked requests are not counted")
	}
}

func TestEvent_CompletedAndReportedOnce(t *testing.T) {
	for _, mode := range []fleet.Mode{fleet.ModeMonitoring, fleet.ModeBlock} {
		t.Run(string(mode), func(t *testing.T) {
			e := newKeywordEdge(t, mode, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
			before := time.Now()
			a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/?q=attack", nil)
			got := e.events.list()
			if len(got) != 1 {
				t.Fatalf("got %d events, want 1", len(got))
			}
			ev := got[0]
			if ev.Time.Before(before) || ev.Time.After(time.Now()) || len(ev.TraceID) != 32 {
				t.Errorf("got time %s and trace ID %q, want the request time and a valid ID", ev.Time, ev.TraceID)
			}
			ev.Time, ev.TraceID = time.Time{}, ""
			want := fleet.Event{
				NodeID: "n1", Region: "eu", Software: buildinfo.Version, Tenant: "tenant-a", Host: hostName,
				Ruleset:   fleet.Version{Incarnation: 1, Generation: 7},
				RequestID: a.Header.Get("X-Request-Id"), Type: "sqli", Status: fleet.Monitored, Path: "*",
				ClientIP: "127.0.0.1", ResponseStatus: 418,
			}
			if mode == fleet.ModeBlock {
				want.Status, want.ResponseStatus = fleet.Blocked, 403
			}
			if diff := cmp.Diff(want, ev); diff != "" {
				t.Errorf("event (-want +got):\n%s", diff)
			}
		})
	}
}

func TestEvent_ReportedWhenResponseStarts(t *testing.T) {
	release := make(chan struct{})
	e := newKeywordEdge(t, fleet.ModeMonitoring, func(w http.ResponseWriter, _ *http.Request) {
		_ = http.NewResponseController(w).Flush()
		<-release
	})
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+hostName+"/?q=attack", nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := e.client(false).Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	if n := len(e.events.list()); n != 1 {
		t.Errorf("got %d events while the response streams, want 1", n)
	}
	close(release)
}

func TestInspection_SkippedInModeOff(t *testing.T) {
	e := newKeywordEdge(t, fleet.ModeOff, hello)
	if a := do(t, e.client(false), http.MethodGet, "https://"+hostName+"/?q=attack", nil); a.StatusCode != 200 ||
		len(e.events.list()) != 0 {
		t.Errorf("got status %d and %d events, want 200 and none", a.StatusCode, len(e.events.list()))
	}
}

func TestInspection_EngineErrorPasses(t *testing.T) {
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(waf.Input) waf.Decision {
			return waf.Decision{EngineError: errors.New("engine failed")}
		})
	}, originServer(t, hello))
	if a := do(t, e.client(false), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 {
		t.Errorf("status = %d, want 200", a.StatusCode)
	}
}

func TestInspection_ReceivesBodyPrefix(t *testing.T) {
	seen := make(chan waf.Input, 1)
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Limits.InspectBytes = 10
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			seen <- in
			return waf.Decision{}
		})
	}, originServer(t, echo))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		for body, want := range map[string]struct {
			prefix    string
			truncated bool
		}{
			"":            {"", false},
			"short":       {"short", false},
			"0123456789":  {"0123456789", false},
			"0123456789+": {"0123456789", true},
		} {
			a := do(t, c, http.MethodPost, "https://"+hostName+"/a%2fb?c=d", io.MultiReader(strings.NewReader(body)),
				"X-Forwarded-For", "203.0.113.9")
			in := <-seen
			req := in.Request.Input()
			if string(req.Body) != want.prefix || req.Truncated != want.truncated {
				t.Errorf("%q: inspected %q, truncated %v", body, req.Body, req.Truncated)
			}
			if in.Host != hostName || in.Tenant != "tenant-a" || in.ClientAddr.Addr().String() != "127.0.0.1" ||
				in.ClientAddr.Port() == 0 || req.URI != "/a%2fb?c=d" || req.Scheme != "https" ||
				req.Method != http.MethodPost || req.Host != hostName {
				t.Errorf("unexpected input %+v %+v", in, req)
			}
			if got := a.echoed(t).Body; got != body {
				t.Errorf("origin got %q, want %q", got, body)
			}
		}
	})
}

func TestInspection_PanicFailsOneRequest(t *testing.T) {
	var fail atomic.Bool
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			if fail.Load() {
				panic("secret of " + in.Request.Input().URI)
			}
			return waf.Decision{}
		})
	}, originServer(t, hello))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		fail.Store(true)
		a := do(t, c, http.MethodGet, "https://"+hostName+"/?token=12345", nil)
		id := a.Header.Get("X-Request-Id")
		if a.StatusCode != 500 || !strings.Contains(a.body, id) {
			t.Errorf("got %d %q, want 500 with the request ID", a.StatusCode, a.body)
		}
		fail.Store(false)
		if a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 {
			t.Errorf("next request on the connection: status = %d, want 200", a.StatusCode)
		}
		if logs := e.logs.String(); !strings.Contains(logs, id) || strings.Contains(logs, "12345") ||
			strings.Contains(logs, "secret") {
			t.Errorf("log:\n%s", logs)
		}
	})
	if !strings.Contains(e.scrape(), "edgefleet_proxy_panics_total 2") {
		t.Error("panics are not counted")
	}
}

func TestForward_PropagatesTruncatedResponse(t *testing.T) {
	e := newEdge(t, nil, originServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = fmt.Fprint(w, "half")
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+hostName+"/", nil)
		if err != nil {
			t.Fatal(err)
		}
		res, err := c.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = res.Body.Close() }()
		if b, err := io.ReadAll(res.Body); err == nil {
			t.Errorf("truncated response %q was read without an error", b)
		}
	})
}

func TestMetrics_AreDeclared(t *testing.T) {
	e := newKeywordEdge(t, fleet.ModeBlock, hello)
	do(t, e.client(true), http.MethodGet, "https://"+hostName+"/?attack", nil)
	do(t, e.client(false), http.MethodGet, "https://"+hostName+"/", nil)
	do(t, e.client(false), http.MethodGet, "https://"+hostName+"/", nil, "Host", otherName)
	if u := e.options.Telemetry.Undeclared(); len(u) != 0 {
		t.Error(strings.Join(u, "\n"))
	}
	eventually(t, "requests are counted", func() bool {
		got := e.scrape()
		return strings.Contains(got, `edgefleet_proxy_requests_total{class="2xx"} 1`) && strings.Contains(got,
			`edgefleet_proxy_requests_total{class="4xx"} 2`) &&
			strings.Contains(got, "edgefleet_proxy_request_seconds_count 3") && strings.Contains(got,
			"edgefleet_proxy_active_requests 0") &&
			strings.Contains(got, `edgefleet_proxy_rejected_total{reason="other_host"} 1`)
	})
}

var engine = sync.OnceValues(func() (*waf.Engine, error) { return waf.NewEngine(waf.Options{}) })

// This test runs the whole request path with the real engine.
func TestInspection_WithRealEngine(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	for _, mode := range fleet.Modes {
		t.Run(string(mode), func(t *testing.T) {
			e := newEdge(t, func(o *proxy.Options, h *state.Host) { o.Inspector, h.Mode = inspector, mode },
				originServer(t, echo))
			bothProtocols(t, e, func(t *testing.T, c *http.Client) {
				for name, tc := range map[string]struct {
					method, target, contentType, body string
					malicious                         bool
				}{
					"a page": {http.MethodGet, "/shop/1?sort=price", "", "", false},
					"a document": {
						http.MethodPost, "/orders", "application/json", `{"item":"kettle","note":"please ring"}`, false,
					},
					"SQL in the query": {http.MethodGet, "/shop?id=1%27%20OR%20%271%27=%271", "", "", true},
					"script in a form": {
						http.MethodPost, "/comments", "application/x-www-form-urlencoded",
						"text=%3Cscript%3Ealert(1)%3C/script%3E", true,
					},
					"path in a field": {
						http.MethodPost, "/files", "application/json", `{"name":"../../../../etc/passwd"}`, true,
					},
					"command in a form": {
						http.MethodPost, "/ping", "application/x-www-form-urlencoded", "host=;cat+/etc/passwd", true,
					},
				} {
					t.Run(name, func(t *testing.T) {
						before := len(e.events.list())
						header := []string{"User-Agent", "Mozilla/5.0", "Accept", "*/*"}
						if tc.contentType != "" {
							header = append(header, "Content-Type", tc.contentType)
						}
						a := do(t, c, tc.method, "https://"+hostName+tc.target, strings.NewReader(tc.body), header...)
						want, reported := 200, tc.malicious && mode != fleet.ModeOff
						if tc.malicious && mode == fleet.ModeBlock {
							want = 403
						}
						if a.StatusCode != want {
							t.Errorf("status %d, want %d", a.StatusCode, want)
						}
						got := e.events.list()[before:]
						if (len(got) > 0) != reported {
							t.Errorf("unexpected number of events: %d", len(got))
						}
						for _, ev := range got {
							if ev.RequestID != a.Header.Get("X-Request-Id") || ev.ResponseStatus != want ||
								ev.Type == "" || len(ev.Rules) == 0 {
								t.Errorf("unexpected event %+v", ev)
							}
						}
					})
				}
			})
		})
	}
}

// Unusual but harmless requests pass in block mode too (Coraza 3.8.1, CRS 4.25.0). The edge's own response headers
// survive a 103, after which httputil.ReverseProxy clears the header map.
func TestProxy_BlockModePassesUnusualRequests(t *testing.T) {
	t.Parallel()
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	const hsts, form = "max-age=60", "application/x-www-form-urlencoded"
	origin := originServer(t, func(w http.ResponseWriter, r *http.Request) {
		hash(r.Body)
		w.WriteHeader(http.StatusEarlyHints)
	})
	client := newEdge(t, func(o *proxy.Options, h *state.Host) { o.Inspector, h.HSTS = inspector, hsts },
		origin).client(false)
	for name, test := range map[string]struct {
		target, body string
		header       []string
		want         int
	}{
		"Expect":           {"/", "a=1", []string{"Content-Type", form, "Expect", "100-continue"}, 200},
		"nameless cookies": {"/", "", []string{"Cookie", "plain; =value; a=1"}, 200},
		"JSON of 1,500 leaves": {
			"/", "[" + strings.Repeat("12345,", 1499) + "1]", []string{"Content-Type", "application/json"}, 200,
		},
		"form of 1,000 fields": {"/", strings.Repeat("a=1&", 999) + "a=1", []string{"Content-Type", form}, 200},
		"form of 1,001 fields": {"/", strings.Repeat("a=1&", 1000) + "a=1", []string{"Content-Type", form}, 403},
		"empty XML body":       {"/", "", []string{"Content-Type", "application/xml"}, 200},
		"; and % in the query": {"/?a=1;b=2&p=100%", "", nil, 200},
	} {
		t.Run(name, func(t *testing.T) {
			got := do(t, client, http.MethodPost, "https://"+hostName+test.target, strings.NewReader(test.body),
				test.header...)
			if got.StatusCode != test.want {
				t.Errorf("status = %d, want %d", got.StatusCode, test.want)
			}
			if v := got.Header.Get("Strict-Transport-Security"); v != hsts {
				t.Errorf("Strict-Transport-Security = %q, want %q", v, hsts)
			}
			if got.Header.Get("X-Request-Id") == "" {
				t.Error("the response has no X-Request-Id")
			}
		})
	}
}

// Secrets must not appear in events, spans, logs, metrics or responses, whether the request is forwarded, fails or is
// blocked.
func TestMasking_NoSecretLeaks(t *testing.T) {
	const secret = "Hunter2+Geheim/42"
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	unreachable := originServer(t, echo)
	unreachable.Port = 1 // nothing listens on this port
	for name, origin := range map[string]fleet.Endpoint{"an origin": originServer(t,
		func(w http.ResponseWriter, r *http.Request) {
			b, _ := io.ReadAll(r.Body)
			w.Header().Set("X-Got", fmt.Sprint(strings.Contains(string(b)+r.RequestURI+fmt.Sprint(r.Header), "Geheim")))
		}), "no origin": unreachable} {
		t.Run(name, func(t *testing.T) {
			spans := tracetest.NewSpanRecorder()
			e := newEdge(t, func(o *proxy.Options, h *state.Host) {
				o.Inspector, h.Mode = inspector, fleet.ModeMonitoring
				o.Telemetry.Tracer = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans)).Tracer("test")
			}, origin)
			c, attack := e.client(true), "q="+url.QueryEscape("' OR 1=1--")
			var output strings.Builder
			for target, body := range map[string]string{
				"/?" + attack + "&password=" + url.QueryEscape(secret): "",
				"/" + url.PathEscape(secret) + "?" + attack:            `{"password":"` + secret + `"}`,
				"/..%2f" + url.PathEscape(secret) + "?" + attack:       `{"token":"` + secret + `"}`,
				"/broken?" + attack: `{"token":"` + secret,
			} {
				a := do(t, c, http.MethodPost, "https://"+hostName+target, strings.NewReader(body), "Content-Type",
					"application/json",
					"Authorization", "Bearer "+secret, "Cookie", "SID="+secret, "Referer",
					"https://x/?token="+url.QueryEscape(secret), "User-Agent", "sqlmap "+secret)
				fmt.Fprintln(&output, a.Status, a.Header, a.body)
				if name == "an origin" && a.StatusCode == http.StatusOK && a.Header.Get("X-Got") != "true" {
					t.Errorf("%s: the origin did not receive the secret", target)
				}
			}
			e.configure(fleet.ModeMonitoring, nil, listsOf(t, fleet.BundleEntry{Target: "127.0.0.1", List: fleet.ListDeny}))
			if a := do(t, c, http.MethodPost, "https://"+hostName+"/"+url.PathEscape(secret),
				strings.NewReader(`{"password":"`+secret+`"}`)); a.StatusCode != http.StatusForbidden {
				t.Errorf("denylisted client: got %s, want 403", a.Status)
			}
			if len(e.events.list()) == 0 || len(spans.Ended()) == 0 {
				t.Fatalf("got %d spans and %d events, want both", len(spans.Ended()), len(e.events.list()))
			}
			b, err := json.Marshal(e.events.list())
			if err != nil {
				t.Fatal(err)
			}
			for _, s := range spans.Ended() {
				fmt.Fprintln(&output, s.Name(), s.Attributes(), s.Events(), s.Status())
			}
			out := strings.ToLower(string(b) + e.logs.String() + e.scrape() + output.String())
			for _, form := range []string{
				secret, url.QueryEscape(secret), url.PathEscape(secret), "hunter2", "geheim",
				base64.StdEncoding.EncodeToString([]byte(secret)),
			} {
				if i := strings.Index(out, strings.ToLower(form)); i >= 0 {
					t.Errorf("%q leaked in …%s…", form, out[max(0, i-200):min(len(out), i+100)])
				}
			}
		})
	}
}
