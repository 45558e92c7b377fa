package proxy_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestPlainHTTP_ServedBehindCDN(t *testing.T) {
	var scheme string
	origin := originServer(t, func(w http.ResponseWriter, r *http.Request) {
		scheme = r.Header.Get("X-Forwarded-Proto")
		w.WriteHeader(http.StatusTeapot)
	})
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			return waf.Decision{Block: strings.Contains(in.Request.Input().URI, "attack")}
		})
	}, origin)
	plain := newHost(t, hostName, "a", origin, fleet.HostTLS{})
	plain.Plain, plain.Mode = true, fleet.ModeBlock
	e.serve(plain, newHost(t, otherName, "a", origin, fleet.HostTLS{}))
	c := e.client(false)
	if a := do(t, c, http.MethodGet, "http://"+hostName+"/x", nil); a.StatusCode != http.StatusTeapot || scheme != "http" || a.Header.Get("Strict-Transport-Security") != "" {
		t.Errorf("got status %d, scheme %s at the origin and headers %v; want 418 over http without HSTS", a.StatusCode, scheme, a.Header)
	}
	if a := do(t, c, http.MethodGet, "http://"+hostName+"/attack", nil); a.StatusCode != http.StatusForbidden {
		t.Errorf("attack: status = %d, want 403", a.StatusCode)
	}
	if a := do(t, c, http.MethodGet, "http://"+otherName+"/x", nil); a.StatusCode != http.StatusPermanentRedirect {
		t.Errorf("other host: status = %d, want 308", a.StatusCode)
	}
}
