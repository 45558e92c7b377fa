package handoff

import (
	"context"
	"io"
	"net"
)

// Ping returns an error if no worker responds to HTTP at address. An address without a host refers to the local
// machine. The request uses no hostname or TLS, so it is not counted as traffic.
func Ping(ctx context.Context, address string) error {
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\n\r\n"); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, make([]byte, len("HTTP/1.")))
	return err
}
