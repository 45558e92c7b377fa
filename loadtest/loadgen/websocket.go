package loadgen

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"
)

const (
	// echoInterval is the delay between messages, and echoTimeout limits each round trip.
	echoInterval = 50 * time.Millisecond
	echoTimeout  = 20 * time.Second
)

// echo sends WebSocket messages and verifies their echoes until ctx is done or the edge closes with status 1001.
func (g *Generator) echo(ctx context.Context, node string) {
	conn, r, err := g.site.upgrade(ctx, node)
	if err != nil {
		g.record(WebSocket, 0, err)
		return
	}
	defer func() { _ = conn.Close() }()
	message, goingAway := []byte{0x82, 0x02, 'h', 'i'}, []byte{0x88, 0x02, 0x03, 0xe9} // RFC 6455, sections 5.2 and 7.4.1
	for ctx.Err() == nil {
		got := make([]byte, len(message))
		_ = conn.SetDeadline(time.Now().Add(echoTimeout))
		if _, err = conn.Write(message); err == nil {
			_, err = io.ReadFull(r, got)
		}
		switch {
		case err == nil && bytes.Equal(got, goingAway):
			g.update(WebSocket, func(o *Outcome) { o.GoingAway++ })
			return
		case err == nil && !bytes.Equal(got, message):
			err = fmt.Errorf("unexpected echo %x", got)
		}
		if g.record(WebSocket, 0, err); err != nil {
			return
		}
		<-time.After(echoInterval)
	}
}

// upgrade opens a WebSocket.
func (s Site) upgrade(ctx context.Context, node string) (net.Conn, *bufio.Reader, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), echoTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: s.Roots, MinVersion: tls.VersionTLS12, ServerName: s.Host, NextProtos: []string{"http/1.1"}}}
	conn, err := dialer.DialContext(ctx, "tcp", node)
	if err != nil {
		return nil, nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(echoTimeout))
	r := bufio.NewReader(conn)
	_, err = fmt.Fprintf(conn, "GET /chat HTTP/1.1\r\nHost: %s\r\nUser-Agent: visitors\r\nAccept: */*\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n", s.Host)
	if err == nil {
		var res *http.Response
		if res, err = http.ReadResponse(r, nil); err == nil {
			_ = res.Body.Close() // the body is empty; WebSocket frames follow in r
			if res.StatusCode != http.StatusSwitchingProtocols {
				err = fmt.Errorf("WebSocket upgrade returned %s", res.Status)
			}
		}
	}
	if err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	return conn, r, nil
}

// Origin returns the site's origin. It responds with the size of the request body and echoes WebSocket frames.
func Origin() http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") == "" {
			n, err := io.Copy(io.Discard, r.Body)
			if err != nil {
				panic(http.ErrAbortHandler)
			}
			_, _ = fmt.Fprint(rw, n)
			return
		}
		conn, rest, err := http.NewResponseController(rw).Hijack()
		if err != nil {
			return
		}
		defer func() { _ = conn.Close() }()
		_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
		_, _ = io.Copy(conn, rest)
	})
}
