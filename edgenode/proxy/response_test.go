package proxy_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

const leak = "You have an error in your SQL syntax; check the manual that corresponds to your MySQL server version near 'hunter2'"

// newResponseEdge starts an edge that inspects the responses of origin.
func newResponseEdge(t *testing.T, change func(*state.Host), origin http.HandlerFunc) *edge {
	t.Helper()
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	return newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Inspector, h.Sensitivity.InspectResponses = inspector, true
		change(h)
	}, originServer(t, origin))
}

func TestResponse_LeakDetection(t *testing.T) {
	withRule := func(mode fleet.Mode, spec fleet.RuleSpec) func(*state.Host) {
		return func(h *state.Host) { h.Mode, h.Rules = mode, compileRules(t, fleet.BundleRule{ID: "r", Spec: spec}) }
	}
	leaks, blocking := []fleet.AttackType{fleet.AttackInfoLeak}, func(*state.Host) {}
	for name, tc := range map[string]struct {
		change             func(*state.Host)
		kind, accept, text string
		status, events     int
	}{
		"blocked":                 {blocking, "text/html; charset=utf-8", "", leak, 403, 1},
		"blocked when compressed": {blocking, "text/html", "br, gzip;q=0.5", leak + strings.Repeat(" ", 10<<20), 403, 1},
		"client requests an unsupported encoding": {blocking, "application/ld+json", "br", leak, 403, 1},
		"reported in monitoring": {
			func(h *state.Host) { h.Mode = fleet.ModeMonitoring }, "text/html", "", leak, 200, 1,
		},
		"virtual patch in monitoring": {
			withRule(fleet.ModeMonitoring, fleet.RuleSpec{Kind: fleet.RuleVPatch, AttackTypes: leaks}), "text/html",
			"", leak, 403, 2,
		},
		"disabled attack type": {
			withRule(fleet.ModeBlock, fleet.RuleSpec{Kind: fleet.RuleDisableAttackType, AttackTypes: leaks}),
			"text/html", "", leak, 200, 0,
		},
		"response inspection off": {
			func(h *state.Host) { h.Sensitivity.InspectResponses = false }, "text/html", "", leak, 200, 0,
		},
		"binary content type": {blocking, "application/zip", "", leak, 200, 0},
		"beyond the limit": {
			blocking, "text/html", "", strings.Repeat("kettle ", waf.ResponseLimit) + leak, 200, 0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := newResponseEdge(t, tc.change, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", tc.kind)
				body := bytes.NewBufferString(tc.text)
				if accept := r.Header.Get("Accept-Encoding"); strings.Contains(accept, "br") {
					w.Header().Set("Content-Encoding", "br")
				} else if strings.Contains(accept, "gzip") {
					w.Header().Set("Content-Encoding", "gzip")
					body.Reset()
					z := gzip.NewWriter(body)
					_, _ = io.WriteString(z, tc.text)
					_ = z.Close()
				}
				_, _ = body.WriteTo(w)
			})
			a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", http.NoBody, "Accept-Encoding", tc.accept)
			if a.StatusCode != tc.status || tc.status == 200 && a.body != tc.text ||
				tc.status != 200 && strings.Contains(a.body, "hunter2") {
				t.Errorf("unexpected status %d with %d bytes", a.StatusCode, len(a.body))
			}
			got := e.events.list()
			if len(got) != tc.events || strings.Contains(fmt.Sprint(got), "hunter2") ||
				len(got) > 0 && (got[0].Type != fleet.AttackInfoLeak || got[0].ResponseStatus != tc.status) {
				t.Errorf("unexpected events %+v", got)
			}
		})
	}
}

func TestResponse_StreamIsNotBuffered(t *testing.T) {
	read := make(chan struct{})
	e := newResponseEdge(t, func(*state.Host) {}, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Trailer", "Sum")
		_, _ = io.WriteString(w, "first\n")
		_ = http.NewResponseController(w).Flush()
		select {
		case <-read:
		case <-r.Context().Done():
		}
		_, _ = io.WriteString(w, "second\n")
		w.Header().Set("Sum", "42")
	})
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+hostName+"/", http.NoBody)
		res, err := c.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = res.Body.Close() }()
		body := bufio.NewReader(res.Body)
		if line, err := body.ReadString('\n'); line != "first\n" {
			t.Fatalf("got %q, %v; want the first line", line, err)
		}
		read <- struct{}{}
		if rest, err := io.ReadAll(body); err != nil || string(rest) != "second\n" || res.Trailer.Get("Sum") != "42" {
			t.Errorf("got %q, trailers %v, error %v; want the second line and the trailer", rest, res.Trailer, err)
		}
	})
}

func TestCanary_CountsBlockedResponses(t *testing.T) {
	e := newResponseEdge(t, func(*state.Host) {}, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" {
			_, _ = io.WriteString(w, leak)
		}
	})
	next, canary := *e.snapshot.Load(), &state.Canary{Before: &state.Host{Mode: fleet.ModeBlock}}
	next.Canaries = map[fleet.HostName]*state.Canary{hostName: canary}
	e.snapshot.Store(&next)
	for i, path := range []string{"/", "/fine"} {
		do(t, e.client(true), http.MethodGet, "https://"+hostName+path, http.NoBody)
		if got := canary.LockedOut(); got != 1-i {
			t.Errorf("after %s: unexpected number of locked-out clients: %d", path, got)
		}
	}
}
