package proxy_test

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/asn1"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/alpn"
)

func TestHTTP01Challenge(t *testing.T) {
	const base = "/.well-known/acme-challenge/"
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(waf.Input) waf.Decision {
			t.Error("a challenge was inspected")
			return waf.Decision{Block: true}
		})
	}, originServer(t, echo))
	c := e.client(false)
	for name, tc := range map[string]struct{ host, token, body string }{
		"known token":                   {hostName, "tok-1_A", "tok-1_A.thumb"},
		"host with port and upper case": {"API.example.com:80", "tok-1_A", "tok-1_A.thumb"},
		"host not configured yet":       {"new.example.net", "tok-2", "tok-2.thumb"},
	} {
		t.Run(name, func(t *testing.T) {
			a := do(t, c, http.MethodGet, "http://"+hostName+base+tc.token, nil, "Host", tc.host)
			if a.StatusCode != 200 || a.body != tc.body || !strings.HasPrefix(a.Header.Get("Content-Type"), "text/plain") {
				t.Errorf("unexpected response %d %v %q", a.StatusCode, a.Header, a.body)
			}
		})
	}
	t.Run("unknown token is forwarded without client headers", func(t *testing.T) {
		s := do(t, c, http.MethodGet, "http://"+hostName+base+"other", nil, "User-Agent", "${jndi:x}", "Cookie", "a=b",
			"Via", "1.1 ca").echoed(t)
		if s.URI != base+"other" || s.Host != hostName || s.Header.Get("X-Forwarded-Proto") != "http" ||
			s.Header.Get("User-Agent") != "" || s.Header.Get("Cookie") != "" {
			t.Errorf("origin got %+v", s)
		}
	})
	t.Run("another host's token goes to the origin", func(t *testing.T) {
		if s := do(t, c, http.MethodGet, "http://"+otherName+base+"tok-1_A", nil).echoed(t); s.Host != otherName {
			t.Errorf("origin got %+v", s)
		}
	})
	t.Run("loop is rejected", func(t *testing.T) {
		if a := do(t, c, http.MethodGet, "http://"+hostName+base+"other", nil, "Via",
			"1.1 edgefleet-n1"); a.StatusCode != 508 {
			t.Errorf("status = %d, want 508", a.StatusCode)
		}
	})
	for name, tc := range map[string]struct{ method, target string }{
		"with a query":              {http.MethodGet, base + "other?q=attack"},
		"with an escape":            {http.MethodGet, base + "%2e%2e"},
		"with a longer path":        {http.MethodGet, base + "other/../../admin"},
		"with a dot":                {http.MethodGet, base + "a.b"},
		"without a token":           {http.MethodGet, base},
		"with an overlong token":    {http.MethodGet, base + strings.Repeat("a", 300)},
		"sent with POST":            {http.MethodPost, base + "other"},
		"that is known but escaped": {http.MethodGet, base + "tok%2d1_A"},
	} {
		t.Run("a token "+name+" is redirected like other paths", func(t *testing.T) {
			a := do(t, c, tc.method, "http://"+hostName+tc.target, nil)
			if a.StatusCode != 308 || a.Header.Get("Location") != "https://"+hostName+tc.target {
				t.Errorf("got %d with Location %q, want a 308 redirect", a.StatusCode, a.Header.Get("Location"))
			}
		})
	}
}

func TestPlainHTTP_Redirects(t *testing.T) {
	for name, tc := range map[string]struct {
		port         uint16
		host, target string
		status       int
		location     string
	}{
		"with path and query":   {0, hostName, "/a%2Fb?c=d&e", 308, "https://api.example.com/a%2Fb?c=d&e"},
		"to the canonical name": {0, "API.Example.com.:80", "/", 308, "https://api.example.com/"},
		"to another port":       {8443, hostName, "/", 308, "https://api.example.com:8443/"},
		"to this host only":     {0, hostName, "//evil.example/", 308, "https://api.example.com//evil.example/"},
		"unknown host":          {0, "nobody.example.com", "/", 421, ""},
		"IP address":            {0, "127.0.0.1", "/", 421, ""},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.HTTPSPort = tc.port }, originServer(t, hello))
			a := do(t, e.client(false), http.MethodPost, "http://"+hostName+tc.target, nil, "Host", tc.host)
			if a.StatusCode != tc.status || a.Header.Get("Location") != tc.location {
				t.Errorf("%d, Location %q; want %d, %q", a.StatusCode, a.Header.Get("Location"), tc.status, tc.location)
			}
		})
	}
}

func TestPlainHTTP_CountsPerTenant(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	do(t, e.client(false), http.MethodGet, "http://"+otherName+"/", nil)
	if got := e.proxy.Counters(); len(got) != 1 || got[0] != (fleet.TenantCounters{Tenant: "tenant-b", Requests: 1}) {
		t.Errorf("got counters %+v, want one request for tenant-b", got)
	}
}

func TestContestedHost_IsServedWithoutHTTP01Validations(t *testing.T) {
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Contested = true }, originServer(t, hello))
	for url, want := range map[string]int{
		"https://" + hostName + "/":                                 http.StatusOK,
		"http://" + hostName + "/.well-known/acme-challenge/other":  http.StatusMisdirectedRequest,
		"https://" + hostName + "/.well-known/acme-challenge/other": http.StatusMisdirectedRequest,
	} {
		if got := do(t, e.client(false), http.MethodGet, url, nil).StatusCode; got != want {
			t.Errorf("%s: got status %d, want %d", url, got, want)
		}
	}
}

func TestTLSALPN01Challenge(t *testing.T) {
	e := newEdge(t, nil)
	cert, err := alpn.Certificate("new.example.com", "tok.print")
	if err != nil {
		t.Fatal(err)
	}
	next := *e.snapshot.Load()
	next.Validations = map[fleet.HostName]*tls.Certificate{"new.example.com": cert}
	e.snapshot.Store(&next)
	dial := func(name string, protos ...string) (tls.ConnectionState, error) {
		c, err := tls.Dial("tcp", e.https.Addr().String(), &tls.Config{ServerName: name, InsecureSkipVerify: true, NextProtos: protos}) //nolint:noctx // loopback
		if err != nil {
			return tls.ConnectionState{}, err
		}
		defer func() { _ = c.Close() }()
		return c.ConnectionState(), nil
	}
	s, err := dial("new.example.com", alpn.Protocol)
	if err != nil || s.NegotiatedProtocol != alpn.Protocol {
		t.Fatalf("got protocol %q, error %v; want acme-tls/1", s.NegotiatedProtocol, err)
	}
	want, _ := asn1.Marshal(func() []byte { d := sha256.Sum256([]byte("tok.print")); return d[:] }())
	leaf := s.PeerCertificates[0]
	found := false
	for _, x := range leaf.Extensions {
		if x.Id.String() == "1.3.6.1.5.5.7.1.31" {
			found = x.Critical && string(x.Value) == string(want)
		}
	}
	if !found || len(leaf.DNSNames) != 1 || leaf.DNSNames[0] != "new.example.com" {
		t.Errorf("got names %v, challenge extension valid: %v; want only the challenge name and a valid extension",
			leaf.DNSNames, found)
	}
	for _, tc := range []struct {
		name   string
		server string
		protos []string
	}{
		{"unknown name", "other.example.org", []string{alpn.Protocol}},
		{"served name without a challenge", hostName, []string{alpn.Protocol}},
		{"ordinary client of a pending name", "new.example.com", []string{"h2", "http/1.1"}},
		{"client that also offers other protocols", "new.example.com", []string{"h2", alpn.Protocol}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if s, err := dial(tc.server, tc.protos...); err == nil {
				t.Errorf("handshake succeeded with protocol %q, want an error", s.NegotiatedProtocol)
			}
		})
	}
	// Ordinary clients of a served host are not affected.
	if s, err := dial(hostName, "h2", alpn.Protocol); err != nil || s.NegotiatedProtocol != "h2" {
		t.Errorf("got protocol %q, error %v; want h2", s.NegotiatedProtocol, err)
	}
}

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
	if a := do(t, c, http.MethodGet, "http://"+hostName+"/x", nil); a.StatusCode != http.StatusTeapot ||
		scheme != "http" || a.Header.Get("Strict-Transport-Security") != "" {
		t.Errorf("got status %d, scheme %s at the origin and headers %v; want 418 over http without HSTS", a.StatusCode,
			scheme, a.Header)
	}
	if a := do(t, c, http.MethodGet, "http://"+hostName+"/attack", nil); a.StatusCode != http.StatusForbidden {
		t.Errorf("attack: status = %d, want 403", a.StatusCode)
	}
	if a := do(t, c, http.MethodGet, "http://"+otherName+"/x", nil); a.StatusCode != http.StatusPermanentRedirect {
		t.Errorf("other host: status = %d, want 308", a.StatusCode)
	}
}

func TestCanonicalHost(t *testing.T) {
	for name, tc := range map[string]struct {
		in   string
		want fleet.HostName
	}{
		"canonical name is unchanged":       {"api.example.com", "api.example.com"},
		"case is folded":                    {"API.Example.COM", "api.example.com"},
		"trailing dot is dropped":           {"api.example.com.", "api.example.com"},
		"port is dropped":                   {"api.example.com:8443", "api.example.com"},
		"port after a dot is dropped":       {"Api.example.com.:443", "api.example.com"},
		"empty port is dropped":             {"api.example.com:", "api.example.com"},
		"A-labels stay":                     {"xn--bcher-kva.example", "xn--bcher-kva.example"},
		"empty is rejected":                 {"", ""},
		"lone port is rejected":             {":443", ""},
		"two trailing dots are rejected":    {"api.example.com..", ""},
		"two ports are rejected":            {"api.example.com:80:443", ""},
		"port of letters is rejected":       {"api.example.com:http", ""},
		"signed port is rejected":           {"api.example.com:+443", ""},
		"port out of range is rejected":     {"api.example.com:65536", ""},
		"IPv4 address is rejected":          {"192.0.2.1", ""},
		"IPv4 address, port, is rejected":   {"192.0.2.1:443", ""},
		"decimal address is rejected":       {"a.3221225985", ""},
		"IPv6 literal is rejected":          {"[2001:db8::1]", ""},
		"IPv6 literal, port, is rejected":   {"[2001:db8::1]:443", ""},
		"bare IPv6 address is rejected":     {"2001:db8::1", ""},
		"user info is rejected":             {"api.example.com@evil.example", ""},
		"user info with port is rejected":   {"api.example.com:80@evil.example", ""},
		"path is rejected":                  {"api.example.com/x", ""},
		"space is rejected":                 {"api.example.com ", ""},
		"list is rejected":                  {"api.example.com,evil.example", ""},
		"NUL is rejected":                   {"api.example.com\x00.evil.example", ""},
		"U-labels are rejected":             {"bücher.example", ""},
		"Kelvin sign is not a k":            {"\u212aube.example", ""},
		"one label is rejected":             {"localhost", ""},
		"underscore is rejected":            {"a_b.example.com", ""},
		"percent escape is rejected":        {"api%2eexample.com", ""},
		"name over the limit is rejected":   {strings.Repeat("a.", 127) + "com", ""},
		"header over the limit is rejected": {strings.Repeat("a", 300), ""},
	} {
		t.Run(name, func(t *testing.T) {
			got, ok := proxy.CanonicalHost(tc.in)
			if ok != (tc.want != "") || (ok && got != tc.want) {
				t.Errorf("canonicalHost(%q) = %q, %v; want %q", tc.in, got, ok, tc.want)
			}
		})
	}
}

func FuzzCanonicalHost(f *testing.F) {
	for _, s := range []string{
		"api.example.com", "API.example.com.:443", "[::1]:1", "a@b.c", "\u212a.example", ":", "1.2.3.4",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		h, ok := proxy.CanonicalHost(s)
		if !ok {
			return
		}
		if again, ok := proxy.CanonicalHost(string(h)); !ok || again != h {
			t.Errorf("canonicalHost(%q) = %q is not stable: %q, %v", s, h, again, ok)
		}
		if _, err := fleet.ParseHostName(string(h)); err != nil {
			t.Errorf("canonicalHost(%q) = %q: %v", s, h, err)
		}
		if !strings.HasPrefix(strings.ToLower(s), string(h)) {
			t.Errorf("canonicalHost(%q) = %q, want a prefix of the input", s, h)
		}
	})
}

// An allocation during a handshake may have to assist the garbage collector.
func TestCanonicalHost_DoesNotAllocate(t *testing.T) {
	if n := testing.AllocsPerRun(100, func() { _, _ = proxy.CanonicalHost("www.example.com") }); n != 0 {
		t.Errorf("got %v allocations per name, want 0", n)
	}
}
