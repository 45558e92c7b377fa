package delivery

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// facility is the syslog facility for security messages.
const facility = 4

// syslogTime has microsecond precision, the maximum that RFC 5424 allows.
const syslogTime = "2006-01-02T15:04:05.000000Z07:00"

// SyslogMessage encodes an event as an RFC 5424 message.
func SyslogMessage(f fleet.EventFormat, e fleet.Event) ([]byte, error) {
	text, err := encodeOne(f, e)
	if err != nil {
		return nil, err
	}
	severity := map[fleet.Severity]int{"critical": 2, "error": 3, "warning": 4, "notice": 5}[e.Severity()]
	var b bytes.Buffer
	// buffer writes never fail
	_, _ = fmt.Fprintf(&b, "<%d>1 %s %s edgefleet - %s - ", facility*8+severity, e.Time.UTC().Format(syslogTime),
		token(string(e.NodeID), 255), token(string(e.Type), 32))
	b.Write(text)
	return b.Bytes(), nil
}

// token converts s to a header field: printable ASCII without spaces, or "-" if empty.
func token(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if r <= ' ' || r > '~' {
			return '_'
		}
		return r
	}, s)
	if s == "" {
		return "-"
	}
	return s[:min(len(s), limit)]
}

// syslog sends the batch with octet counting (RFC 6587, RFC 5425) on a new connection. Syslog has no acknowledgments,
// so a clean close is the best available evidence of delivery.
func (l *sender) syslog(ctx context.Context, b Batch) Outcome {
	var out bytes.Buffer
	for _, e := range b.Events {
		m, err := SyslogMessage(l.Spec.Format, e)
		if err != nil {
			return Outcome{Reason: "failed to encode the events in the configured format"}
		}
		out.WriteString(strconv.Itoa(len(m)) + " ")
		out.Write(m)
	}
	address := net.JoinHostPort(l.target.Host, strconv.Itoa(int(l.target.Port)))
	conn, err := l.dial(ctx, address)
	if err != nil {
		return failure(ctx, err)
	}
	defer func() { _ = conn.Close() }()
	end, _ := ctx.Deadline()
	_ = conn.SetDeadline(end) // an open connection supports deadlines
	if _, err := conn.Write(out.Bytes()); err != nil {
		return failure(ctx, err)
	}
	if c, ok := conn.(interface{ CloseWrite() error }); !ok || c.CloseWrite() != nil {
		return Outcome{Reason: "the receiver closed the connection before all events were sent"}
	}
	_ = conn.SetDeadline(time.Now().Add(2 * time.Second))
	if _, err := io.Copy(io.Discard, io.LimitReader(conn, maxResponseBytes)); err != nil && !errors.Is(err,
		os.ErrDeadlineExceeded) {
		return failure(ctx, err)
	}
	return Outcome{OK: true}
}

func (l *sender) dial(ctx context.Context, address string) (net.Conn, error) {
	if l.target.TLS {
		return (&tls.Dialer{NetDialer: l.dialer(), Config: l.tlsConfig()}).DialContext(ctx, "tcp", address)
	}
	return l.dialer().DialContext(ctx, "tcp", address)
}
