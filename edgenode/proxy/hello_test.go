package proxy_test

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
)

// rewritingConn passes its first write, the ClientHello, to send.
type rewritingConn struct {
	net.Conn
	send func(c net.Conn, record []byte) error
	sent bool
}

func (r *rewritingConn) Write(b []byte) (int, error) {
	if r.sent {
		return r.Conn.Write(b)
	}
	r.sent = true
	return len(b), r.send(r.Conn, b)
}

func (e *edge) dialTCP() net.Conn {
	e.t.Helper()
	c, err := net.Dial("tcp", e.https.Addr().String()) //nolint:noctx // loopback
	if err != nil {
		e.t.Fatal(err)
	}
	e.t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		e.t.Fatal(err)
	}
	return c
}

// fragments splits a TLS record into records of n payload bytes.
func fragments(record []byte, n int) (out []byte) {
	for rest := record[5:]; len(rest) > 0; {
		part := rest[:min(n, len(rest))]
		rest = rest[len(part):]
		out = append(out, record[0], record[1], record[2])
		out = binary.BigEndian.AppendUint16(out, uint16(len(part)))
		out = append(out, part...)
	}
	return out
}

func TestHandshake_FragmentedClientHello(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	for name, send := range map[string]func(c net.Conn, record []byte) error{
		"byte by byte": func(c net.Conn, record []byte) error {
			for i := range record {
				if _, err := c.Write(record[i : i+1]); err != nil {
					return err
				}
			}
			return nil
		},
		"in records that split the name": func(c net.Conn, record []byte) error {
			_, err := c.Write(fragments(record, 40))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := tls.Client(&rewritingConn{Conn: e.dialTCP(), send: send}, &tls.Config{ServerName: hostName, RootCAs: testCA().pool()})
			if err := c.HandshakeContext(t.Context()); err != nil {
				t.Fatal(err)
			}
			_, _ = fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", hostName)
			if b, err := io.ReadAll(c); err != nil || !strings.Contains(string(b), "200 OK") {
				t.Errorf("got %q, %v; want 200", b, err)
			}
		})
	}
}

// The edge must close a connection with an incomplete ClientHello long before the test's deadline.
func TestHandshake_IncompleteClientHello(t *testing.T) {
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Limits.HeaderTimeout = 300 * time.Millisecond }, originServer(t, hello))
	huge := []byte{1, 0xff, 0xff, 0xff, 3, 3} // a ClientHello of 16 MB
	for name, tc := range map[string]struct {
		first []byte
		more  []byte // repeated until the edge closes the connection
	}{
		"no data":                  {nil, nil},
		"half a record header":     {[]byte{22, 3, 1}, nil},
		"half a record":            {[]byte{22, 3, 1, 1, 0, 1, 0}, nil},
		"one byte at a time":       {[]byte{22, 3, 1, 0x40, 0}, []byte{1}},
		"endless one-byte records": {[]byte{22, 3, 1, 0, 4, 1, 0, 0xff, 0xff}, []byte{22, 3, 1, 0, 1, 0}},
		"oversized ClientHello":    {append([]byte{22, 3, 1, 0, 6}, huge...), append([]byte{22, 3, 1, 0x40, 0}, make([]byte, 1<<14)...)},
	} {
		t.Run(name, func(t *testing.T) {
			c := e.dialTCP()
			if _, err := c.Write(tc.first); err != nil {
				t.Fatal(err)
			}
			written := make(chan int, 1)
			go func() {
				n := 0
				for tc.more != nil {
					if _, err := c.Write(tc.more); err != nil {
						break
					}
					n += len(tc.more)
				}
				written <- n
			}()
			_, err := io.Copy(io.Discard, c) // an alert may come before the end
			var timeout net.Error
			if errors.As(err, &timeout) && timeout.Timeout() {
				t.Error("the edge did not close the connection")
			}
			_ = c.Close()
			if n := <-written; name == "oversized ClientHello" && n > 16<<20 {
				t.Errorf("the edge accepted %d bytes of one ClientHello", n)
			}
		})
	}
	if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 {
		t.Errorf("next request: status = %d, want 200", a.StatusCode)
	}
}

func TestHandshake_UnknownNameFlood(t *testing.T) {
	var lookups atomic.Int64
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Resolver = resolver(t, func(string) []string {
			lookups.Add(1)
			return nil
		})
		o.Inspector = inspectorFunc(func(waf.Input) waf.Decision {
			t.Error("a handshake was inspected")
			return waf.Decision{}
		})
	}, originServer(t, hello))
	const n = 300
	before := e.certificates.Len()
	for i := range n {
		if _, err := handshake(e, &tls.Config{ServerName: fmt.Sprintf("flood-%d.example.net", i)}); err == nil {
			t.Fatal("an unknown name was served")
		}
	}
	eventually(t, "the failures are counted under one label", func() bool {
		return strings.Contains(e.scrape(), fmt.Sprintf(`edgefleet_proxy_tls_handshake_failures_total{reason="unknown_name"} %d`, n))
	})
	if strings.Contains(e.scrape(), "flood-") || strings.Contains(e.logs.String(), "flood-") {
		t.Error("a client-chosen name appears in a metric or log")
	}
	if len(e.events.list()) != 0 || lookups.Load() != 0 || e.certificates.Len() != before {
		t.Errorf("got %d events, %d lookups and %d certificates, want no side effects", len(e.events.list()), lookups.Load(), e.certificates.Len())
	}
}
