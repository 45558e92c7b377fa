package loadgen

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/coder/websocket"
)

const (
	// echoInterval is the delay between messages, and echoTimeout limits the handshake and each round trip.
	echoInterval = 50 * time.Millisecond
	echoTimeout  = 20 * time.Second
)

// echo sends WebSocket messages and verifies their echoes until ctx is done or the edge closes with status 1001.
func (g *Generator) echo(ctx context.Context, node string) {
	conn, err := g.site.dialWebSocket(ctx, node)
	if err != nil {
		g.record(WebSocket, 0, err)
		return
	}
	defer func() { _ = conn.CloseNow() }()
	for ctx.Err() == nil {
		err := roundTrip(ctx, conn)
		if websocket.CloseStatus(err) == websocket.StatusGoingAway {
			g.update(WebSocket, func(o *Outcome) { o.GoingAway++ })
			return
		}
		if g.record(WebSocket, 0, err); err != nil {
			return
		}
		<-time.After(echoInterval)
	}
}

// roundTrip sends one message and verifies its echo. It finishes even if ctx is canceled.
func roundTrip(ctx context.Context, conn *websocket.Conn) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), echoTimeout)
	defer cancel()
	const message = "hi"
	if err := conn.Write(ctx, websocket.MessageBinary, []byte(message)); err != nil {
		return err
	}
	kind, got, err := conn.Read(ctx)
	if err == nil && (kind != websocket.MessageBinary || string(got) != message) {
		return fmt.Errorf("unexpected echo: %s %x", kind, got)
	}
	return err
}

// dialWebSocket opens a WebSocket through one node. It finishes even if ctx is canceled.
func (s Site) dialWebSocket(ctx context.Context, node string) (*websocket.Conn, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), echoTimeout)
	defer cancel()
	web := s.client(node, false, true)
	defer web.CloseIdleConnections()
	//nolint:bodyclose // Dial closes the response body
	conn, _, err := websocket.Dial(ctx, "wss://"+s.Host+"/chat", &websocket.DialOptions{
		HTTPClient: web,
		HTTPHeader: http.Header{"User-Agent": {userAgent}, "Accept": {"*/*"}},
	})
	return conn, err
}

// Origin returns the site's origin. It responds with the size of the request body and echoes WebSocket messages.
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
		conn, err := websocket.Accept(rw, r, nil)
		if err != nil {
			return // Accept has responded
		}
		defer func() { _ = conn.CloseNow() }()
		for {
			kind, message, err := conn.Read(r.Context())
			if err != nil || conn.Write(r.Context(), kind, message) != nil {
				return
			}
		}
	})
}
