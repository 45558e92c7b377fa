package proxy

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// The framing, status codes and compression in this file follow the gRPC project's documents PROTOCOL-HTTP2.md,
// statuscodes.md and compression.md.

// messageHeaderSize is the size of the compressed flag and the big-endian length that precede each message.
const messageHeaderSize = 5

// isGRPC reports whether r is a gRPC call. It returns false for gRPC-Web, whose requests have ordinary bodies.
func isGRPC(r *http.Request) bool {
	subtype, ok := strings.CutPrefix(r.Header.Get("Content-Type"), "application/grpc")
	return ok && r.ProtoMajor == 2 && r.Method == http.MethodPost && (subtype == "" || subtype[0] == '+' || subtype[0] == ';')
}

// scanMessages inspects the first Limits.InspectBytes of every message for as long as the call lasts.
func (s *scanner) scanMessages(ctx context.Context) error {
	limit := int64(s.inspection.x.proxy.limits.InspectBytes)
	// The headers are inspected with the first message. If that message is late, they are inspected alone, because the
	// client may be waiting for the server to send first.
	timer := time.NewTimer(streamDelay)
	defer timer.Stop()
	for first := true; ; first = false {
		err := s.fillMessage(ctx, messageHeaderSize, timer.C)
		if err == nil && s.buf[0] > 1 {
			return s.scanPrefix(ctx) // not gRPC framing, whatever the content type claims
		}
		var length int64
		if err == nil {
			length = int64(binary.BigEndian.Uint32(s.buf[1:]))
			err = s.fillMessage(ctx, messageHeaderSize+int(min(length, limit)), timer.C)
		}
		timer.Stop()
		switch {
		case err != nil && !first && len(s.buf) == 0 && len(s.trailer(err)) == 0: // between two messages
			return ignoreEOF(err)
		case errors.Is(err, io.EOF): // the body has no message, ends within a message, or ends with trailers
			return s.submit(ctx, segment{body: s.buf[:min(int64(len(s.buf)), limit)], trailer: s.trailer(err)})
		case err != nil:
			return s.abort(ctx, err)
		}
		if err := s.submit(ctx, segment{
			body: s.buf[messageHeaderSize:], truncated: length > limit, compressed: s.buf[0] == 1,
		}); err != nil {
			return err
		}
		if length > limit {
			if _, err := io.CopyN(s.writer, s.body, length-limit); err != nil {
				return s.body.err()
			}
		}
	}
}

// fillMessage reads until the buffer holds size bytes. When late fires, it submits the request headers alone.
func (s *scanner) fillMessage(ctx context.Context, size int, late <-chan time.Time) error {
	for len(s.buf) < size {
		switch err := s.fill(ctx, size, late); {
		case errors.Is(err, errPaused):
			if err := s.submitHeaders(ctx); err != nil {
				return err
			}
		case err != nil && (len(s.buf) < size || !errors.Is(err, io.EOF)):
			return err
		}
	}
	return nil
}

// submitHeaders lets the call start at the origin without forwarding any part of a message.
func (s *scanner) submitHeaders(ctx context.Context) error {
	n := s.inspection
	if !n.enforced {
		n.enqueue(ctx, segment{})
		return nil
	}
	if err := n.inspect(ctx, segment{}); err != nil {
		return err
	}
	s.release()
	return nil
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

var errUnknownCompression = errors.New("unsupported gRPC compression")

// decompress returns at most limit bytes of a compressed message, and whether the message is longer.
func decompress(encoding string, seg segment, limit int) (message []byte, truncated bool, err error) {
	var r io.Reader
	switch encoding {
	case "gzip":
		r, err = gzip.NewReader(bytes.NewReader(seg.body))
	case "deflate":
		r, err = zlib.NewReader(bytes.NewReader(seg.body))
	default:
		err = errUnknownCompression
	}
	if err != nil {
		return nil, false, err
	}
	message, err = io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if seg.truncated && errors.Is(err, io.ErrUnexpectedEOF) {
		err = nil
	}
	return message[:min(len(message), limit)], seg.truncated || len(message) > limit, err
}

// gRPC status codes.
const (
	grpcDeadlineExceeded  = 4
	grpcPermissionDenied  = 7
	grpcResourceExhausted = 8
	grpcUnimplemented     = 12
	grpcInternal          = 13
	grpcUnavailable       = 14
)

// grpcCodes maps the statuses of the edge's own responses to gRPC status codes.
var grpcCodes = map[int]int{
	http.StatusForbidden:             grpcPermissionDenied,
	http.StatusRequestTimeout:        grpcDeadlineExceeded,
	http.StatusRequestEntityTooLarge: grpcResourceExhausted,
	http.StatusUnsupportedMediaType:  grpcUnimplemented,
	http.StatusTooManyRequests:       grpcUnavailable,
	http.StatusBadGateway:            grpcUnavailable,
	http.StatusServiceUnavailable:    grpcUnavailable,
	http.StatusGatewayTimeout:        grpcUnavailable,
}

// setGRPCStatus adds the gRPC form of one of the edge's own responses to h. prefix is empty for headers and
// http.TrailerPrefix for trailers.
func setGRPCStatus(h http.Header, prefix string, status int, id string) {
	code, ok := grpcCodes[status]
	if !ok {
		code = grpcInternal
	}
	h[prefix+"Grpc-Status"] = []string{strconv.Itoa(code)}
	h[prefix+"Grpc-Message"] = []string{pageMessage(status) + " Request ID: " + id}
	if code == grpcUnimplemented {
		h[prefix+"Grpc-Accept-Encoding"] = []string{"identity,gzip,deflate"}
	}
}
