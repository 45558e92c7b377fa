package proxy_test

import (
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

	"github.com/edgefleet/edgefleet/edgenode/proxy"
)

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
		control := c.Control(func(fd uintptr) { err = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 1) })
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
	if err := a.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: a.request(), EndStream: true, EndHeaders: true}); err != nil {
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
