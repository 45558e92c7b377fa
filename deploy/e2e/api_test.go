package e2e_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestAPI_InvalidInput(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	for name, test := range map[string]func(*testing.T, cluster){
		"hosts":               testHosts,
		"origins":             testOrigins,
		"other tenant's host": testOtherTenantsHost,
		"rules":               testRules,
		"oversized body":      testOversizedBody,
		"unreachable API":     testUnreachable,
		"unknown token":       testToken,
		"tokens and settings": testSettings,
	} {
		t.Run(name, func(t *testing.T) { test(t, c.forTest(t)) })
	}
}

func testUnreachable(t *testing.T, c cluster) {
	unreachable := testenv.LoopbackIP() + ":8440"
	c.fleetctl("--addr", unreachable, "tenant", "list").expectError(t, fleet.ExitFailure, unreachable,
		"cannot be reached", "FLEETCTL_ADDR")
	run(t, "fleetctl", nil, "whoami").expectError(t, fleet.ExitFailure, "no API address", "FLEETCTL_ADDR", "--addr")
	run(t, "fleetctl", []string{"FLEETCTL_ADDR=" + c.at(8440)}, "whoami").expectError(t, fleet.ExitFailure, c.at(8440),
		"unknown CA", "FLEETCTL_CACERT", "api-ca.crt")
	// The node CA belongs to the same cluster but does not sign the API certificate.
	c.fleetctl("--cacert", c.path("node-ca.crt"), "whoami").expectError(t, fleet.ExitFailure, c.at(8440),
		"unknown CA", "FLEETCTL_CACERT")
	c.fleetctl("--cacert", c.file(), "whoami").expectError(t, fleet.ExitFailure, "no PEM certificate", "cacert")
	c.fleetctl("--cacert", "/nonexistent/ca.crt", "whoami").expectError(t, fleet.ExitFailure, "/nonexistent/ca.crt", "cacert")
}

func testToken(t *testing.T, c cluster) {
	for _, token := range []string{"eft1.tok-0000.c2VjcmV0", "garbage", c.token() + "x"} {
		r := c.fleetctlAs(token, "tenant", "list")
		r.expectError(t, fleet.ExitDenied, "token", "invalid, expired or revoked", "FLEETCTL_TOKEN")
		r.expectAbsent(t, token)
	}
	c.fleetctlAs("", "tenant", "list").expectError(t, fleet.ExitDenied, "no valid API token", "FLEETCTL_TOKEN")
	c.fleetctlAs(c.red, "tenant", "list").expectError(t, fleet.ExitDenied, "requires an operator token")
}

func testSettings(t *testing.T, c cluster) {
	c.checkUnchanged(func() {
		c.fleetctl("host", "list").expectError(t, fleet.ExitUsage, "requires a tenant", "--tenant", "FLEETCTL_TENANT")
		c.fleetctl("tenant", "add", "Not_An_Id").expectError(t, fleet.ExitFailure, "Not_An_Id", "a-z")
		c.fleetctl("tenant", "add", "red").expectError(t, fleet.ExitConflict, "tenant red already exists")
		c.fleetctl("tenant", "update", "red", "--allow-origin", "10.0.0").expectError(t, fleet.ExitFailure,
			`"10.0.0"`, "10.0.0.0/8")
		c.fleetctl("node", "join-token", "--ttl", "16m").expectError(t, fleet.ExitFailure, "16m", "15m")
		c.fleetctl("tenant", "delete", "red").expectError(t, fleet.ExitUsage, "--yes")
	})
}

func testHosts(t *testing.T, c cluster) {
	for _, tt := range []struct {
		name, host string
		words      []string
	}{
		{"IPv4 address", "203.0.113.7", []string{"is an IP address", "--origin"}},
		{"an IPv6 address", "2001:db8::1", []string{"is an IP address", "--origin"}},
		{"IPv6 address in brackets", "[2001:db8::1]", []string{"is an IP address", "--origin"}},
		{"address with a port", "203.0.113.7:443", []string{"is an IP address", "--origin"}},
		{"hex IP address", "0x7f.1", []string{"ends in a number"}},
		{"the edge zone", "edge.example", []string{"belongs to the edge zone", "CNAME"}},
		{"name in the edge zone", "shop.edge.example", []string{"belongs to the edge zone", "CNAME"}},
		{"a public suffix", "co.uk", []string{"is a public suffix", "www.co.uk"}},
		{"private public suffix", "github.io", []string{"is a public suffix"}},
		{"wildcard in the middle", "api.*.example.com", []string{"not the whole first label", "*.example.com"}},
		{"wildcard over a public suffix", "*.co.uk", []string{"public suffix"}},
		{"one label", "localhost", []string{"one label", "api.example.com"}},
		{"a URL", "https://shop.example.com/", []string{"is a URL", "only the hostname"}},
		{"name that is too long", strings.Repeat("abcdefgh.", 30) + "example.com", []string{"281 bytes", "limit is 253"}},
		{"label that is too long", strings.Repeat("a", 64) + ".example.com", []string{"1 to 63"}},
		{"empty", "", []string{"is empty", "api.example.com"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := c.forTest(t)
			c.checkUnchanged(func() {
				c.fleetctlAs(c.red, "host", "add", tt.host, "--origin", "https://203.0.113.10").expectError(t,
					fleet.ExitFailure, tt.words...)
				// The API must validate independently of fleetctl.
				status, body := c.post(c.red, "/v1/tenants/red/hosts",
					fmt.Appendf(nil, `{"name":%q,"origins":[{"url":"https://203.0.113.10"}]}`, tt.host))
				if status != http.StatusUnprocessableEntity || !strings.Contains(body, `"field":"host"`) {
					t.Errorf("got %d %s, want 422 for the host field", status, body)
				}
			})
		})
	}
}

func testOrigins(t *testing.T, c cluster) {
	private := []struct{ name, origin, allow string }{
		{"private address", "10.1.2.3", "10.0.0.0/8"},
		{"a loopback address", "127.0.0.1", "127.0.0.0/8"},
		{"IPv6 loopback address", "[::1]", "::1/128"},
		{"IPv4-mapped address", "[::ffff:10.0.0.1]", "10.0.0.0/8"},
		{"NAT64 address", "[64:ff9b::a00:1]", "10.0.0.0/8"},
	}
	for _, tt := range private {
		t.Run(tt.name, func(t *testing.T) {
			c := c.forTest(t)
			c.checkUnchanged(func() {
				c.fleetctlAs(c.red, "host", "add", "private.example.com", "--origin", "https://"+tt.origin).
					expectError(t, fleet.ExitFailure, "not public", "fleetctl tenant update", "--allow-origin "+tt.allow)
			})
		})
	}
	t.Run("tenant cannot allow private origins", func(t *testing.T) {
		c := c.forTest(t)
		c.checkUnchanged(func() {
			c.fleetctlAs(c.red, "tenant", "update", "red", "--allow-origin", "10.0.0.0/8").expectError(t,
				fleet.ExitDenied, "operator")
		})
	})
	t.Run("metadata address is always rejected", func(t *testing.T) {
		c := c.forTest(t)
		c.must("tenant", "update", "blue", "--allow-origin", "169.254.0.0/16", "--allow-origin", "::/0",
			"--allow-origin", "0.0.0.0/0")
		for _, origin := range []string{"169.254.169.254", "[::ffff:169.254.169.254]", "[64:ff9b::a9fe:a9fe]"} {
			c.checkUnchanged(func() {
				c.fleetctlAs(c.blue, "host", "add", "meta.example.com", "--origin", "http://"+origin).expectError(t,
					fleet.ExitFailure, "metadata", "never allowed")
			})
		}
	})
	t.Run("allowed range applies to one tenant", func(t *testing.T) {
		c := c.forTest(t)
		c.must("tenant", "update", "red", "--allow-origin", "10.0.0.0/8")
		for i, origin := range []string{"10.1.2.3", "[::ffff:10.0.0.1]", "[64:ff9b::a00:1]"} {
			host := fmt.Sprintf("private%d.example.com", i)
			if r := c.fleetctlAs(c.red, "host", "add", host, "--origin", "https://"+origin); r.code != fleet.ExitOK {
				t.Errorf("%s: %s", origin, r.stderr)
			}
		}
		c.fleetctlAs(c.red, "host", "add", "loop.example.com", "--origin", "https://127.0.0.1").expectError(t,
			fleet.ExitFailure, "not public")
	})
	t.Run("invalid origin URL", func(t *testing.T) {
		c := c.forTest(t)
		c.checkUnchanged(func() {
			c.fleetctlAs(c.red, "host", "add", "o.example.com", "--origin", "203.0.113.10").expectError(t,
				fleet.ExitFailure, "not a URL", "https://203.0.113.10:8443")
			c.fleetctlAs(c.red, "host", "add", "o.example.com", "--origin", "ftp://203.0.113.10").expectError(t,
				fleet.ExitFailure, "http or https")
			c.fleetctlAs(c.red, "host", "add", "o.example.com", "--origin", "https://x.edge.example").expectError(t,
				fleet.ExitFailure, "points back to the edge")
			c.fleetctlAs(c.red, "host", "add", "o.example.com").expectError(t, fleet.ExitUsage, "--origin is required")
		})
	})
}

func testOtherTenantsHost(t *testing.T, c cluster) {
	if r := c.fleetctlAs(c.red, "host", "add", "shop.red.example", "--origin",
		"https://203.0.113.10"); r.code != fleet.ExitOK {
		t.Fatal(r.stderr)
	}
	c.checkUnchanged(func() {
		c.fleetctlAs(c.red, "host", "add", "Shop.RED.example.", "--origin", "https://203.0.113.11").expectError(t,
			fleet.ExitConflict, "shop.red.example already exists", "update it")
		for _, args := range [][]string{
			{"host", "show", "shop.red.example", "--tenant", "red"},
			{"host", "list", "--tenant", "red"},
			{"host", "delete", "shop.red.example", "--tenant", "red", "--yes"},
			{"rule", "list", "--tenant", "red"},
			{"tenant", "show", "red"},
		} {
			// The error must be identical to that for a nonexistent tenant.
			existing, nonexistent := c.fleetctlAs(c.blue, args...), c.fleetctlAs(c.blue, replaceAll(args, "red", "green")...)
			existing.expectError(t, fleet.ExitNotFound, "tenant red does not exist, or this token may not see it")
			if got := strings.ReplaceAll(existing.stderr, "red", "green"); got != strings.ReplaceAll(nonexistent.stderr,
				"red", "green") || existing.code != nonexistent.code {
				t.Errorf("%v reveals that red exists: %q, %q", args, existing.stderr, nonexistent.stderr)
			}
		}
		r := c.fleetctlAs(c.blue, "host", "show", "shop.red.example")
		r.expectError(t, fleet.ExitNotFound, "host shop.red.example does not exist")
	})
	// Red has not proved ownership, so blue gets separate records.
	for _, host := range []string{"shop.red.example", "SHOP.red.example.", "red.example"} {
		r := c.fleetctlAs(c.blue, "host", "add", host, "--origin", "https://203.0.113.12")
		if r.code != fleet.ExitOK || !strings.Contains(r.stdout, "Another account has an unproven claim") {
			t.Errorf("add %s: got exit %d and %q %q, want a contested claim", host, r.code, r.stdout, r.stderr)
		}
		r.expectAbsent(t, "tenant red", `"red"`, "203.0.113.10")
		if r := c.fleetctlAs(c.blue, "host", "delete", host, "--yes"); r.code != fleet.ExitOK {
			t.Errorf("delete %s: %s", host, r.stderr)
		}
	}
}

func replaceAll(args []string, from, to string) []string {
	out := make([]string, len(args))
	for i, a := range args {
		out[i] = strings.ReplaceAll(a, from, to)
	}
	return out
}

func testRules(t *testing.T, c cluster) {
	file := filepath.Join(t.TempDir(), "rule.yaml")
	const head = "kind: regex\nattack_type: sqli\n"
	for _, tt := range []struct {
		name, text string
		words      []string
	}{
		{"an unknown field", head + "patern: x\n", []string{":3: ", `unknown field "patern"`}},
		{
			"unknown field of a condition", head + "pattern: x\nconditions:\n  - {type: equal, pint: host, value: x}\n",
			[]string{":5: ", `unknown field "pint"`},
		},
		{"list instead of string", head + "pattern: [x]\n", []string{":3: ", "(pattern)", "expected a string"}},
		{
			"string instead of boolean", head + "pattern: x\nexperimental: soon\n",
			[]string{":4: ", "(experimental)", "true or false"},
		},
		{
			"unknown attack type", "kind: regex\nattack_type: nope\npattern: x\n",
			[]string{":2: ", `"nope"`, "sqli", "(attack_type)"},
		},
		{
			"unknown point", head + "pattern: x\nconditions:\n  - {type: equal, point: hst, value: x}\n",
			[]string{"rule.yaml:", `"hst"`, "host", "(conditions)"},
		},
		{"invalid pattern", head + "pattern: (x\n", []string{":3: ", "missing closing ): `(x`", "(pattern)"}},
		{
			"pattern unsupported by RE2", head + "pattern: (?=x)\n",
			[]string{":3: ", "invalid or unsupported Perl syntax: `(?=`", "(pattern)"},
		},
		{"no pattern", head, []string{"pattern", "use 1 to 2048"}},
		{
			"pattern that is too long", head + "pattern: " + strings.Repeat("a", fleet.MaxPatternLength+1) + "\n",
			[]string{":3: ", "2049 bytes", "1 to 2048", "(pattern)"},
		},
		{"invalid YAML", "kind: [regex\n", []string{"rule.yaml:"}},
		{"file that is too large", strings.Repeat("#", 1<<20+1), []string{"rule.yaml", "1048576"}},
		{"empty file", "", []string{"rule.yaml:"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := c.forTest(t)
			write(t, file, tt.text)
			c.checkUnchanged(func() {
				c.fleetctlAs(c.red, "rule", "add", "-f", file).expectError(t, fleet.ExitFailure, tt.words...)
			})
		})
	}
	t.Run("API reports pattern error and field", func(t *testing.T) {
		c := c.forTest(t)
		c.checkUnchanged(func() {
			status, body := c.post(c.red, "/v1/tenants/red/rules",
				[]byte(`{"spec":{"kind":"regex","attack_type":"sqli","pattern":"(x"}}`))
			if status != http.StatusUnprocessableEntity || !strings.Contains(body, `"field":"pattern"`) ||
				!strings.Contains(body, "missing closing ): `(x`") {
				t.Errorf("got %d %s, want 422 for the pattern field", status, body)
			}
		})
	})
}

func testOversizedBody(t *testing.T, c cluster) {
	c.checkUnchanged(func() {
		body := []byte(`{"spec":{"kind":"regex","attack_type":"sqli","comment":"` + strings.Repeat("a", 1<<20) +
			`","pattern":"x"}}`)
		if status, respBody := c.post(c.red, "/v1/tenants/red/rules",
			body); status != http.StatusRequestEntityTooLarge || !strings.Contains(respBody, `"kind":"too_large"`) ||
			!strings.Contains(respBody, "1048576") {
			t.Errorf("got %d %s, want 413", status, respBody)
		}
	})
}

// post sends a raw request body to the API.
func (m *member) post(token, path string, body []byte) (status int, respBody string) {
	m.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(read(m.t, m.path("api-ca.crt")))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(m.t.Context(), http.MethodPost, "https://"+m.at(8440)+path, bytes.NewReader(body))
	if err != nil {
		m.t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+token)
	req.Header.Set("Content-Type", "application/json")
	res, err := transport.RoundTrip(req)
	if err != nil {
		m.t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		m.t.Fatal(err)
	}
	return res.StatusCode, string(b)
}

func TestAPI_ThrottlesInvalidTokens(t *testing.T) {
	t.Parallel()
	m := newMember(t, "m1")
	m.initialize()
	m.start()
	var last int
	for range 20 {
		last, _ = m.post("eft1.tok-0.x", "/v1/tenants", []byte(`{"id":"red"}`))
	}
	if last != http.StatusUnauthorized {
		t.Errorf("20th invalid token: got status %d, want 401", last)
	}
	m.fleetctlAs("eft1.tok-0.x", "tenant", "list").expectError(t, fleet.ExitFailure, "too many failed authentications",
		"wait a minute")
	if status, body := m.post("eft1.tok-0.x", "/v1/tenants", []byte(`{"id":"red"}`)); status != http.StatusTooManyRequests {
		t.Errorf("got %d %s, want 429", status, body)
	}
}
