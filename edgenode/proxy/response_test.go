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

// inspecting is an edge that inspects the responses of origin.
func inspecting(t *testing.T, change func(*state.Host), origin http.HandlerFunc) *edge {
	t.Helper()
	judge, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	return newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Inspector, h.Sensitivity.InspectResponses = judge, true
		change(h)
	}, originServer(t, origin))
}

func TestAResponseThatLeaksIsJudgedAsARequestIs(t *testing.T) {
	ruled := func(mode fleet.Mode, spec fleet.RuleSpec) func(*state.Host) {
		return func(h *state.Host) { h.Mode, h.Rules = mode, compiled(t, fleet.BundleRule{ID: "r", Spec: spec}) }
	}
	leaks, blocking := []fleet.AttackType{fleet.AttackInfoLeak}, func(*state.Host) {}
	for name, tc := range map[string]struct {
		change             func(*state.Host)
		kind, accept, text string
		status, events     int
	}{
		"it is withheld":                        {blocking, "text/html; charset=utf-8", "", leak, 403, 1},
		"also when it is compressed":            {blocking, "text/html", "br, gzip;q=0.5", leak + strings.Repeat(" ", 10<<20), 403, 1},
		"a client cannot ask for it unreadably": {blocking, "application/ld+json", "br", leak, 403, 1},
		"monitoring reports it":                 {func(h *state.Host) { h.Mode = fleet.ModeMonitoring }, "text/html", "", leak, 200, 1},
		"a virtual patch stops it even so":      {ruled(fleet.ModeMonitoring, fleet.RuleSpec{Kind: fleet.RuleVPatch, AttackTypes: leaks}), "text/html", "", leak, 403, 2},
		"a false-positive fix lets it pass":     {ruled(fleet.ModeBlock, fleet.RuleSpec{Kind: fleet.RuleDisableAttackType, AttackTypes: leaks}), "text/html", "", leak, 200, 0},
		"a host has to ask for it":              {func(h *state.Host) { h.Sensitivity.InspectResponses = false }, "text/html", "", leak, 200, 0},
		"a download is not looked at":           {blocking, "application/zip", "", leak, 200, 0},
		"nor what is behind the limit":          {blocking, "text/html", "", strings.Repeat("kettle ", waf.ResponseLimit) + leak, 200, 0},
	} {
		t.Run(name, func(t *testing.T) {
			e := inspecting(t, tc.change, func(w http.ResponseWriter, r *http.Request) {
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
			if a.StatusCode != tc.status || tc.status == 200 && a.body != tc.text || tc.status != 200 && strings.Contains(a.body, "hunter2") {
				t.Errorf("%d with %d bytes", a.StatusCode, len(a.body))
			}
			got := e.events.list()
			if len(got) != tc.events || strings.Contains(fmt.Sprint(got), "hunter2") || len(got) > 0 && (got[0].Type != fleet.AttackInfoLeak || got[0].ResponseStatus != tc.status) {
				t.Errorf("events %+v", got)
			}
		})
	}
}

func TestTextThatIsAStreamIsNotHeldBack(t *testing.T) {
	read := make(chan struct{})
	e := inspecting(t, func(*state.Host) {}, func(w http.ResponseWriter, r *http.Request) {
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
			t.Fatalf("%q, %v", line, err)
		}
		read <- struct{}{}
		if rest, err := io.ReadAll(body); err != nil || string(rest) != "second\n" || res.Trailer.Get("Sum") != "42" {
			t.Errorf("%q, %v, %v", rest, res.Trailer, err)
		}
	})
}

func TestTheCanarySeesWhenInspectionWithholdsEveryPage(t *testing.T) {
	e := inspecting(t, func(*state.Host) {}, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" {
			_, _ = io.WriteString(w, leak)
		}
	})
	next, trial := *e.snapshot.Load(), &state.Canary{Before: &state.Host{Mode: fleet.ModeBlock}}
	next.Canaries = map[fleet.HostName]*state.Canary{hostName: trial}
	e.snapshot.Store(&next)
	for i, path := range []string{"/", "/fine"} {
		do(t, e.client(true), http.MethodGet, "https://"+hostName+path, http.NoBody)
		if got := trial.LockedOut(); got != 1-i {
			t.Errorf("after %s, %d clients are locked out", path, got)
		}
	}
}
