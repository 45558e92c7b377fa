package proxy_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
)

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
	client := newEdge(t, func(o *proxy.Options, h *state.Host) { o.Inspector, h.HSTS = inspector, hsts }, origin).client(false)
	for name, test := range map[string]struct {
		target, body string
		header       []string
		want         int
	}{
		"Expect":               {"/", "a=1", []string{"Content-Type", form, "Expect", "100-continue"}, 200},
		"nameless cookies":     {"/", "", []string{"Cookie", "plain; =value; a=1"}, 200},
		"JSON of 1,500 leaves": {"/", "[" + strings.Repeat("12345,", 1499) + "1]", []string{"Content-Type", "application/json"}, 200},
		"form of 1,000 fields": {"/", strings.Repeat("a=1&", 999) + "a=1", []string{"Content-Type", form}, 200},
		"form of 1,001 fields": {"/", strings.Repeat("a=1&", 1000) + "a=1", []string{"Content-Type", form}, 403},
		"empty XML body":       {"/", "", []string{"Content-Type", "application/xml"}, 200},
		"; and % in the query": {"/?a=1;b=2&p=100%", "", nil, 200},
	} {
		t.Run(name, func(t *testing.T) {
			got := do(t, client, http.MethodPost, "https://"+hostName+test.target, strings.NewReader(test.body), test.header...)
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
