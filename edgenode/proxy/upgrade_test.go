package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// switchToAnything is an origin that accepts every upgrade and then echoes the request body and the connection.
func switchToAnything(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	protocol := strings.Join(r.Header["Upgrade"], ", ")
	if protocol == "" {
		return
	}
	c, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer func() { _ = c.Close() }()
	_, _ = fmt.Fprintf(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n%s", protocol, body)
	_, _ = io.Copy(c, rw)
}

// requestUpgrade sends a POST with the given Upgrade header, followed at once by early.
func requestUpgrade(t *testing.T, e *edge, upgrade, body, early string) (conn io.ReadWriter, switchedTo string) {
	t.Helper()
	c := e.dial()
	_, _ = fmt.Fprintf(c, "POST /ts2021 HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: %s\r\nContent-Length: %d\r\n\r\n%s%s",
		hostName, upgrade, len(body), body, early)
	r := bufio.NewReader(c)
	res, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	_ = res.Body.Close()
	if res.StatusCode != http.StatusSwitchingProtocols && res.StatusCode != http.StatusOK {
		t.Fatalf("status = %d, want 101 or 200", res.StatusCode)
	}
	return struct {
		io.Reader
		io.Writer
	}{r, c}, res.Header.Get("Upgrade")
}

// Only a protocol that the host lists is forwarded (RFC 9110 section 7.8). h2c is not, even if it were listed.
func TestUpgrade_Allowlist(t *testing.T) {
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.Forwarding.UpgradeProtocols = []string{"tailscale-control-protocol", "SPDY/3.1", "h2c"}
	}, originServer(t, switchToAnything))
	for offered, want := range map[string]string{
		"tailscale-control-protocol": "tailscale-control-protocol",
		"spdy/3.1":                   "spdy/3.1",
		"other, SPDY/3.1":            "SPDY/3.1",
		"SPDY/3":                     "",
		"other":                      "",
		"websocket":                  "", // a WebSocket handshake is a GET
		"h2c":                        "",
		"H2C":                        "",
		"SPDY/3.1,\th2c":             "",
		"SPDY/3.1, HTTP/2.0":         "",
		"SPDY/3.1 h2c":               "",
		"SPDY/3.1\r\nUpgrade: h2c":   "",
	} {
		if _, got := requestUpgrade(t, e, offered, "", ""); got != want {
			t.Errorf("Upgrade %q: switched to %q, want %q", offered, got, want)
		}
	}
}

// An upgraded connection carries exactly the bytes of its two ends, also when the origin prefers HTTP/2. Draining closes
// it without a WebSocket close frame.
func TestUpgrade_Tunnel(t *testing.T) {
	for _, mode := range []fleet.Mode{fleet.ModeOff, fleet.ModeMonitoring, fleet.ModeBlock} {
		for name, origin := range map[string]fleet.Endpoint{"http": originServer(t, switchToAnything), "https": tlsOrigin(t, switchToAnything, hostName)} {
			t.Run(string(mode)+"/"+name, func(t *testing.T) {
				e := newEdge(t, func(o *proxy.Options, h *state.Host) {
					o.Limits.Drain, h.Mode, h.Forwarding.UpgradeProtocols = 2*o.Limits.Linger, mode, []string{"tcp"}
				}, origin)
				do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil) // leaves a pooled origin connection
				// Each part is a whole WebSocket frame, after which a WebSocket would receive a close frame.
				const body, early, late = "\x01\x01a", "\x01\x01b", "\x01\x01c"
				conn, protocol := requestUpgrade(t, e, "tcp", body, early)
				if protocol != "tcp" {
					t.Fatalf("switched to %q, want tcp", protocol)
				}
				_, _ = io.WriteString(conn, late)
				got := make([]byte, len(body+early+late))
				if _, err := io.ReadFull(conn, got); err != nil {
					t.Fatalf("got %q: %v", got, err)
				}
				e.stop()
				rest, _ := io.ReadAll(conn)
				if got, want := string(got)+string(rest), body+early+late; got != want {
					t.Errorf("got %q, want %q", got, want)
				}
			})
		}
	}
}
