package proxy_test

import (
	"bufio"
	"crypto/sha1"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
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
	_, _ = fmt.Fprintf(c,
		"POST /ts2021 HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: %s\r\nContent-Length: %d\r\n\r\n%s%s",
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
		for name, origin := range map[string]fleet.Endpoint{
			"http": originServer(t, switchToAnything), "https": tlsOrigin(t, switchToAnything, hostName),
		} {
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

// socketServer is an origin that accepts a WebSocket and hands the raw connection to serve.
func socketServer(t *testing.T, serve func(c net.Conn, rw *bufio.ReadWriter)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "websocket" || r.Header.Get("Connection") != "Upgrade" {
			http.Error(w, "not a WebSocket", http.StatusBadRequest)
			return
		}
		sum := sha1.Sum([]byte(r.Header.Get("Sec-Websocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
		c, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer func() { _ = c.Close() }()
		_, _ = fmt.Fprintf(rw,
			"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n",
			base64.StdEncoding.EncodeToString(sum[:]))
		_ = rw.Flush()
		serve(c, rw)
	}
}

// echoFrames returns all bytes unchanged.
func echoFrames(c net.Conn, rw *bufio.ReadWriter) { _, _ = io.Copy(c, rw) }

// openSocket performs a WebSocket handshake and returns the connection with the response status and headers.
func openSocket(t *testing.T, e *edge, target string) (io.Writer, *bufio.Reader, int, http.Header) {
	t.Helper()
	conn := e.dial()
	_, _ = fmt.Fprintf(conn,
		"GET %s HTTP/1.1\r\nHost: %s\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n",
		target, hostName)
	r := bufio.NewReader(conn)
	res, err := http.ReadResponse(r, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = res.Body.Close() })
	return conn, r, res.StatusCode, res.Header
}

// frame returns an unmasked frame.
func frame(opcode byte, payload []byte) []byte {
	b := []byte{0x80 | opcode}
	switch n := len(payload); {
	case n < 126:
		b = append(b, byte(n))
	case n < 1<<16:
		b = binary.BigEndian.AppendUint16(append(b, 126), uint16(n))
	default:
		b = binary.BigEndian.AppendUint64(append(b, 127), uint64(n))
	}
	return append(b, payload...)
}

func TestWebSocket_Forwarded(t *testing.T) {
	lower := func(h http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			r.Header.Set("Upgrade", strings.ToLower(r.Header.Get("Upgrade")))
			h(w, r)
		}
	}
	for name, origin := range map[string]fleet.Endpoint{
		"to a plain origin": originServer(t, lower(socketServer(t, echoFrames))),
		// The origin also supports HTTP/2, which has no Upgrade.
		"to an HTTPS origin": tlsOrigin(t, lower(socketServer(t, echoFrames)), hostName),
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, nil, origin)
			w, r, status, header := openSocket(t, e, "/chat")
			if status != 101 || header.Get("Sec-Websocket-Accept") != "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=" ||
				!requestID.MatchString(header.Get("X-Request-Id")) {
				t.Fatalf("got %d %v, want a valid 101", status, header)
			}
			for _, size := range []int{0, 5, 200, 70_000} {
				want := frame(2, make([]byte, size))
				if _, err := w.Write(want); err != nil {
					t.Fatal(err)
				}
				got := make([]byte, len(want))
				if _, err := io.ReadFull(r, got); err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(want, got); diff != "" {
					t.Fatalf("a frame of %d bytes was modified", size)
				}
			}
			if got := e.scrape(); !strings.Contains(got, "edgefleet_proxy_active_requests 1") {
				t.Error("an open WebSocket is not counted")
			}
		})
	}
}

func TestWebSocket_HandshakeIsInspected(t *testing.T) {
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			return waf.Decision{
				Malicious: true, Block: strings.Contains(in.Request.Input().URI, "block"),
				Events: []fleet.Event{{Type: "sqli"}},
			}
		})
	}, originServer(t, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Upgrade", "websocket")
		socketServer(t, echoFrames)(w, r)
	}))
	if _, _, status, _ := openSocket(t, e, "/?block"); status != 403 {
		t.Errorf("status %d, want 403", status)
	}
	if _, _, status, _ := openSocket(t, e, "/"); status != 101 {
		t.Errorf("status %d, want 101", status)
	}
	got := e.events.list()
	if len(got) != 2 || got[0].ResponseStatus != 403 || got[1].ResponseStatus != 101 {
		t.Errorf("got events %+v, want statuses 403 and 101", got)
	}
}

func TestWebSocket_OriginDeclines(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	if _, _, status, _ := openSocket(t, e, "/"); status != 200 {
		t.Errorf("status %d, want the origin's 200", status)
	}
}

func TestUpgrade_UnsolicitedIsRejected(t *testing.T) {
	e := newEdge(t, nil, originServer(t, func(w http.ResponseWriter, _ *http.Request) {
		c, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer func() { _ = c.Close() }()
		_, _ = fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n")
	}))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		if a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 502 {
			t.Errorf("status %d, want 502", a.StatusCode)
		}
	})
}

func TestWebSocket_DrainSendsGoingAway(t *testing.T) {
	for name, tc := range map[string]struct {
		sent []byte
		want []byte
	}{
		"between frames":                 {frame(1, []byte("hi")), append(frame(1, []byte("hi")), 0x88, 0x02, 0x03, 0xe9)},
		"no close frame within a frame":  {frame(1, make([]byte, 300))[:200], frame(1, make([]byte, 300))[:200]},
		"no close frame within a header": {frame(1, make([]byte, 300))[:3], frame(1, make([]byte, 300))[:3]},
		"no second close frame":          {frame(8, []byte{3, 232}), frame(8, []byte{3, 232})},
		"before any frame was sent":      {nil, []byte{0x88, 0x02, 0x03, 0xe9}},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Limits.Drain = 100 * time.Millisecond },
				originServer(t, func(w http.ResponseWriter, r *http.Request) {
					r.Header.Set("Upgrade", "websocket")
					socketServer(t, func(c net.Conn, _ *bufio.ReadWriter) {
						_, _ = c.Write(tc.sent)
						_, _ = io.Copy(io.Discard, c)
					})(w, r)
				}))
			_, r, status, _ := openSocket(t, e, "/")
			if status != 101 {
				t.Fatalf("status = %d, want 101", status)
			}
			got := make([]byte, len(tc.sent))
			if _, err := io.ReadFull(r, got); err != nil {
				t.Fatal(err)
			}
			e.stop()
			rest, err := io.ReadAll(r)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tc.want, append(got, rest...)); diff != "" {
				t.Errorf("received bytes (-want +got):\n%s", diff)
			}
			e.wait()
		})
	}
}

// FuzzFrames compares frameTracker with a simple reference parser.
func FuzzFrames(f *testing.F) {
	f.Add(frame(1, []byte("hi")), 1)
	f.Add(append(frame(2, make([]byte, 130)), frame(9, nil)...), 7)
	f.Add([]byte{0x82, 0xff, 0, 0, 0, 0, 0, 0, 0, 1, 1, 2, 3, 4, 5}, 3)
	f.Add(frame(8, []byte{3, 232}), 2)
	f.Fuzz(func(t *testing.T, b []byte, piece int) {
		var got proxy.Frames
		piece = max(1, piece%64)
		for rest := b; len(rest) > 0; rest = rest[min(piece, len(rest)):] {
			got.Advance(rest[:min(piece, len(rest))])
		}
		if want := wholeFrames(b); got.AtBoundary() != want {
			t.Errorf("%x in %d-byte chunks: at frame boundary = %v, want %v", b, piece, got.AtBoundary(), want)
		}
	})
}

// wholeFrames reports whether b is a sequence of whole frames without a close frame.
func wholeFrames(b []byte) bool {
	for len(b) > 0 {
		if len(b) < 2 || b[0]&0x0f == 8 {
			return false
		}
		header, size := 2, uint64(b[1]&0x7f)
		switch size {
		case 126:
			header = 4
		case 127:
			header = 10
		}
		if b[1]&0x80 != 0 {
			header += 4
		}
		if len(b) < header {
			return false
		}
		switch size {
		case 126:
			size = uint64(binary.BigEndian.Uint16(b[2:]))
		case 127:
			size = binary.BigEndian.Uint64(b[2:])
		}
		if uint64(len(b)-header) < size {
			return false
		}
		b = b[header+int(size):]
	}
	return true
}
