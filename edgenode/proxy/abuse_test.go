package proxy_test

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
)

// attacker is an HTTP/2 client that writes raw frames.
type attacker struct {
	t      *testing.T
	conn   *tls.Conn
	framer *http2.Framer
	block  bytes.Buffer
	hpack  *hpack.Encoder
}

func newAttacker(t *testing.T, e *edge) *attacker {
	t.Helper()
	conn, err := tls.Dial("tcp", e.https.Addr().String(), &tls.Config{ServerName: hostName, RootCAs: testCA().pool(), NextProtos: []string{"h2"}}) //nolint:noctx // loopback
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(60 * time.Second)); err != nil {
		t.Fatal(err)
	}
	a := &attacker{t: t, conn: conn, framer: http2.NewFramer(conn, conn)}
	a.hpack = hpack.NewEncoder(&a.block)
	if _, err := io.WriteString(conn, http2.ClientPreface); err != nil {
		t.Fatal(err)
	}
	if err := a.framer.WriteSettings(); err != nil {
		t.Fatal(err)
	}
	return a
}

// request returns the header block of a request with additional fields.
func (a *attacker) request(fields ...hpack.HeaderField) []byte {
	a.t.Helper()
	a.block.Reset()
	for _, f := range append([]hpack.HeaderField{
		{Name: ":method", Value: "GET"},
		{Name: ":scheme", Value: "https"},
		{Name: ":authority", Value: hostName},
		{Name: ":path", Value: "/"},
	}, fields...) {
		if err := a.hpack.WriteField(f); err != nil {
			a.t.Fatal(err)
		}
	}
	return bytes.Clone(a.block.Bytes())
}

// readUntilClosed reads frames until the connection ends, and then sends the last GOAWAY code.
func (a *attacker) readUntilClosed() <-chan http2.ErrCode {
	end := make(chan http2.ErrCode, 1)
	go func() {
		code := http2.ErrCodeNo
		for {
			f, err := a.framer.ReadFrame()
			if err != nil {
				end <- code
				return
			}
			if goAway, ok := f.(*http2.GoAwayFrame); ok {
				code = goAway.ErrCode
			}
		}
	}()
	return end
}

func TestHTTP2_RapidReset(t *testing.T) {
	var active, peak atomic.Int64
	release := make(chan struct{})
	e := newLimitedEdge(t, proxy.Limits{}, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/other" {
			return
		}
		n := active.Add(1)
		defer active.Add(-1)
		for {
			if m := peak.Load(); n <= m || peak.CompareAndSwap(m, n) {
				break
			}
		}
		select {
		case <-r.Context().Done():
		case <-release:
		}
	})
	defer close(release)
	a := newAttacker(t, e)
	end := a.readUntilClosed()
	const streams = 20_000
	sent := 0
	for ; sent < streams; sent++ {
		id := uint32(2*sent + 1)
		if a.framer.WriteHeaders(http2.HeadersFrameParam{
			StreamID: id, BlockFragment: a.request(), EndHeaders: true, EndStream: true,
		}) != nil ||
			a.framer.WriteRSTStream(id, http2.ErrCodeCancel) != nil {
			break // the server closed the connection
		}
	}
	if got := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/other", nil); got.StatusCode != 200 {
		t.Errorf("other client: status = %d, want 200", got.StatusCode)
	}
	_ = a.conn.CloseWrite()
	select {
	case code := <-end:
		t.Logf("%d streams, ended with %s", sent, code)
	case <-time.After(60 * time.Second):
		t.Error("the connection was not closed")
	}
	if n := peak.Load(); n > 128 {
		t.Errorf("peak concurrent requests at the origin = %d, want at most 128", n)
	}
	eventually(t, "all origin requests have ended", func() bool { return active.Load() == 0 })
}

func TestHTTP2_ContinuationFlood(t *testing.T) {
	e := newLimitedEdge(t, proxy.Limits{}, hello)
	a := newAttacker(t, e)
	end := a.readUntilClosed()
	if err := a.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: a.request()}); err != nil {
		t.Fatal(err)
	}
	// Send unindexed fields and never end the header block.
	a.block.Reset()
	for a.block.Len() < 15<<10 {
		if err := a.hpack.WriteField(hpack.HeaderField{
			Name: "x-flood", Value: "0123456789abcdef0123456789abcdef", Sensitive: true,
		}); err != nil {
			t.Fatal(err)
		}
	}
	const limit = 64 << 20
	sent := 0
	for sent < limit && a.framer.WriteContinuation(1, false, a.block.Bytes()) == nil {
		sent += a.block.Len()
	}
	if sent >= limit {
		t.Errorf("the server accepted %d bytes of headers", sent)
	}
	select {
	case <-end:
	case <-time.After(60 * time.Second):
		t.Error("the connection was not closed")
	}
	if got := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); got.StatusCode != 200 {
		t.Errorf("other client: status = %d, want 200", got.StatusCode)
	}
}

func TestHTTP2_HPACKBomb(t *testing.T) {
	e := newLimitedEdge(t, proxy.Limits{}, hello)
	a := newAttacker(t, e)
	end := a.readUntilClosed()
	// One field fills most of the dynamic table. Each one-byte reference expands to 4,000 bytes.
	value := string(bytes.Repeat([]byte("b"), 4000))
	first := a.request(hpack.HeaderField{Name: "x-bomb", Value: value})
	a.block.Reset()
	if err := a.hpack.WriteField(hpack.HeaderField{Name: "x-bomb", Value: value}); err != nil {
		t.Fatal(err)
	}
	if a.block.Len() != 1 {
		t.Fatalf("the repeated field takes %d bytes, want 1", a.block.Len())
	}
	bomb := bytes.Repeat(a.block.Bytes(), 15<<10)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if err := a.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: first, EndStream: true}); err != nil {
		t.Fatal(err)
	}
	const frames = 16 // each expands to 60 MB
	for i := range frames {
		if a.framer.WriteContinuation(1, i == frames-1, bomb) != nil {
			break
		}
	}
	if got := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); got.StatusCode != 200 {
		t.Errorf("other client: status = %d, want 200", got.StatusCode)
	}
	_ = a.conn.CloseWrite()
	select {
	case <-end:
	case <-time.After(60 * time.Second):
		t.Error("the connection was not closed")
	}
	runtime.ReadMemStats(&after)
	if got := after.TotalAlloc - before.TotalAlloc; got > 100<<20 {
		t.Errorf("allocated %d MB for 240 KB of input", got>>20)
	}
}

// endlessResponse returns a handler that writes until a write fails, and then increments released.
func endlessResponse(released *atomic.Int64) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		chunk := make([]byte, 64<<10)
		for {
			if _, err := w.Write(chunk); err != nil {
				released.Add(1)
				return
			}
		}
	}
}

// slowConn reads one byte per millisecond once slow is set.
type slowConn struct {
	net.Conn
	slow atomic.Bool
}

func (d *slowConn) Read(p []byte) (int, error) {
	if d.slow.Load() {
		time.Sleep(time.Millisecond) // simulates the attacker's pace
		p = p[:1]
	}
	return d.Conn.Read(p)
}

// readSlowly requests a page with the smallest receive window and reads one byte at a time until the edge closes the
// connection.
func readSlowly(t *testing.T, e *edge) error {
	small := func(_, _ string, c syscall.RawConn) (err error) {
		control := c.Control(func(fd uintptr) {
			err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 1)
		})
		return errors.Join(control, err)
	}
	tcp, err := (&net.Dialer{Control: small}).DialContext(t.Context(), "tcp", e.https.Addr().String())
	if err != nil {
		return err
	}
	d := &slowConn{Conn: tcp}
	conn := tls.Client(d, &tls.Config{ServerName: hostName, RootCAs: testCA().pool(), NextProtos: []string{"http/1.1"}})
	defer func() { _ = conn.Close() }()
	if err := errors.Join(conn.SetDeadline(time.Now().Add(time.Minute)), conn.HandshakeContext(t.Context())); err != nil {
		return err
	}
	d.slow.Store(true)
	if _, err := fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", hostName); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return fmt.Errorf("the edge did not close the connection: %w", err)
	}
	return nil // closed, between two records or within one
}

func TestSlowRead_HTTP1(t *testing.T) {
	const clients, bytesPerClient = 40, 512 << 10
	var released atomic.Int64
	e := newLimitedEdge(t, proxy.Limits{ProgressTimeout: 2 * time.Second}, endlessResponse(&released))
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	results := make(chan error, clients)
	for range clients {
		go func() { results <- readSlowly(t, e) }()
	}
	for range clients {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
	eventually(t, "the origin is released", func() bool { return released.Load() == clients })
	// HeapSys never shrinks, so its growth bounds the combined peak of edge, origin and clients.
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapSys) - int64(before.HeapSys); grown > clients*bytesPerClient {
		t.Errorf("the heap grew by %d MiB for %d clients", grown>>20, clients)
	}
}

func TestSlowRead_HTTP2Window(t *testing.T) {
	var released atomic.Int64
	e := newLimitedEdge(t, proxy.Limits{ProgressTimeout: 300 * time.Millisecond}, endlessResponse(&released))
	a := newAttacker(t, e)
	if err := a.framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1}); err != nil {
		t.Fatal(err)
	}
	if err := a.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID: 1, BlockFragment: a.request(), EndStream: true, EndHeaders: true,
	}); err != nil {
		t.Fatal(err)
	}
	for total := 0; ; {
		f, err := a.framer.ReadFrame()
		if err != nil {
			t.Fatalf("after %d bytes: %v", total, err)
		}
		if reset, ok := f.(*http2.RSTStreamFrame); ok && reset.StreamID == 1 {
			break
		}
		data, ok := f.(*http2.DataFrame)
		if !ok {
			continue
		}
		if total += len(data.Data()); total > 256<<10 {
			t.Fatalf("the edge sent %d bytes without a timeout", total)
		}
		time.Sleep(time.Millisecond) // simulates the attacker's pace
		if err := a.framer.WriteWindowUpdate(1, 1); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "the origin is released", func() bool { return released.Load() == 1 })
}
