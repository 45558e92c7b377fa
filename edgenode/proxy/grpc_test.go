package proxy_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// The tests in this file run grpc-go 1.83 on both sides of the edge. The protocol is described in gRPC's
// PROTOCOL-HTTP2.md.

// grpcEdge starts an edge in front of a gRPC server that runs handle for every method, and connects a client to it.
func grpcEdge(
	t *testing.T, mode fleet.Mode, handle func(grpc.ServerStream) error, change func(*proxy.Options, *state.Host),
) (*edge, *grpc.ClientConn) {
	t.Helper()
	l := listen(t)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error { return handle(s) }))
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	e := withEngine(t, mode, endpoint(t, "h2c", l.Addr()), change)
	conn, err := grpc.NewClient("passthrough:///"+e.https.Addr().String(), grpc.WithAuthority(hostName),
		grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: testCA().pool()})))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return e, conn
}

func openCall(ctx context.Context, t *testing.T, conn *grpc.ClientConn, options ...grpc.CallOption) grpc.ClientStream {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	t.Cleanup(cancel)
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/shop.Notes/Chat", options...)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// echoMessages returns every message, and counts it in received if that is not nil.
func echoMessages(received *atomic.Int64) func(grpc.ServerStream) error {
	return func(s grpc.ServerStream) error {
		for {
			var m wrapperspb.StringValue
			if err := s.RecvMsg(&m); errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			if received != nil {
				received.Add(1)
			}
			if err := s.SendMsg(&m); err != nil {
				return err
			}
		}
	}
}

// exchangeMessage sends text and waits for its echo.
func exchangeMessage(s grpc.ClientStream, text string) error {
	_ = s.SendMsg(wrapperspb.String(text)) // RecvMsg returns the status
	var m wrapperspb.StringValue
	if err := s.RecvMsg(&m); err != nil {
		return err
	}
	if m.GetValue() != text {
		return fmt.Errorf("got %.40q, want %.40q", m.GetValue(), text)
	}
	return nil
}

func TestGRPC_BidirectionalStream(t *testing.T) {
	t.Parallel()
	for _, mode := range streamingModes {
		t.Run(string(mode), func(t *testing.T) {
			e, conn := grpcEdge(t, mode, echoMessages(nil), nil)
			s := openCall(t.Context(), t, conn)
			for _, text := range []string{
				"hello", "", strings.Repeat("a", 200<<10), "after a message over the inspection limit",
			} {
				if err := exchangeMessage(s, text); err != nil {
					t.Fatal(err)
				}
			}
			_ = s.CloseSend()
			if err := s.RecvMsg(&wrapperspb.StringValue{}); !errors.Is(err, io.EOF) {
				t.Errorf("got %v, want status OK", err)
			}
			if got := e.events.list(); len(got) != 0 {
				t.Errorf("got events %+v, want none", got)
			}
			eventually(t, "all memory is released", func() bool {
				return strings.Contains(e.scrape(), "edgefleet_waf_reserved_bytes 0")
			})
		})
	}
}

func TestGRPC_ServerEndsCallWithIdleClient(t *testing.T) {
	t.Parallel()
	for _, mode := range streamingModes {
		t.Run(string(mode), func(t *testing.T) {
			_, conn := grpcEdge(t, mode, func(s grpc.ServerStream) error {
				_ = s.SendMsg(wrapperspb.String("greeting"))
				return status.Error(codes.Aborted, "done")
			}, nil)
			s := openCall(t.Context(), t, conn)
			var m wrapperspb.StringValue
			if err := s.RecvMsg(&m); err != nil {
				t.Fatal(err)
			}
			if err := s.RecvMsg(&m); status.Code(err) != codes.Aborted {
				t.Errorf("got %v, want Aborted", err)
			}
		})
	}
}

func TestGRPC_IdleCallDoesNotTimeOut(t *testing.T) {
	t.Parallel()
	const timeout = 500 * time.Millisecond
	for _, mode := range streamingModes {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			_, conn := grpcEdge(t, mode, func(s grpc.ServerStream) error {
				var m wrapperspb.StringValue
				if err := s.RecvMsg(&m); err != nil {
					return err
				}
				time.Sleep(2 * timeout)
				return s.SendMsg(&m)
			}, func(o *proxy.Options, _ *state.Host) {
				o.Limits.ProgressTimeout, o.Limits.ResponseTimeout = timeout, timeout
			})
			s := openCall(t.Context(), t, conn)
			time.Sleep(2 * timeout)
			_ = s.SendMsg(wrapperspb.String("late"))
			_ = s.CloseSend()
			if err := s.RecvMsg(&wrapperspb.StringValue{}); err != nil {
				t.Error(err)
			}
		})
	}
}

// An error without a message is one HEADERS frame with END_STREAM ("Trailers-Only"). If the proxy flushes the headers,
// grpc-go reports Internal for some calls.
func TestGRPC_ErrorStatusIsKept(t *testing.T) {
	t.Parallel()
	_, conn := grpcEdge(t, fleet.ModeOff, func(grpc.ServerStream) error {
		return status.Error(codes.NotFound, "no such note")
	}, nil)
	for i := range 1000 {
		if err := conn.Invoke(t.Context(), "/shop.Notes/Get", wrapperspb.String("7"),
			&wrapperspb.StringValue{}); status.Code(err) != codes.NotFound {
			t.Fatalf("call %d: got %v, want NotFound", i, err)
		}
	}
}

func TestGRPC_AttackInALaterMessage(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		benign  string
		options []grpc.CallOption
	}{
		"small messages":             {"an ordinary note", nil},
		"compressed messages":        {"an ordinary note", []grpc.CallOption{grpc.UseCompressor(gzip.Name)}},
		"after the inspection limit": {strings.Repeat("a", 16<<10), nil},
	} {
		for _, mode := range []fleet.Mode{fleet.ModeMonitoring, fleet.ModeBlock} {
			t.Run(name+"/"+string(mode), func(t *testing.T) {
				var received atomic.Int64
				e, conn := grpcEdge(t, mode, echoMessages(&received), nil)
				s := openCall(t.Context(), t, conn, tc.options...)
				for range 9 {
					if err := exchangeMessage(s, tc.benign); err != nil {
						t.Fatal(err)
					}
				}
				err := exchangeMessage(s, sqlInjection)
				wantCode, wantReceived, wantStatus := codes.OK, int64(10), fleet.Monitored
				if mode == fleet.ModeBlock {
					wantCode, wantReceived, wantStatus = codes.PermissionDenied, 9, fleet.Blocked
				}
				if status.Code(err) != wantCode || received.Load() != wantReceived {
					t.Errorf("got %v with %d messages at the origin, want %s and %d", err, received.Load(),
						wantCode, wantReceived)
				}
				_ = s.CloseSend()
				if got := e.events.list(); len(got) != 1 || got[0].Type != "sqli" || got[0].Status != wantStatus {
					t.Errorf("got events %+v, want one %s SQL injection", got, wantStatus)
				}
			})
		}
	}
}

func TestGRPC_AttackInMetadata(t *testing.T) {
	t.Parallel()
	withAttack := func(ctx context.Context) context.Context {
		return metadata.AppendToOutgoingContext(ctx, "x-filter", "<script>alert(1)</script>")
	}
	t.Run("is blocked before the first message", func(t *testing.T) {
		_, conn := grpcEdge(t, fleet.ModeBlock, func(grpc.ServerStream) error { return errors.New("origin was called") }, nil)
		err := openCall(withAttack(t.Context()), t, conn).RecvMsg(&wrapperspb.StringValue{})
		if status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "Request ID") {
			t.Errorf("got %v, want PermissionDenied with the request ID", err)
		}
	})
	t.Run("is reported once per call", func(t *testing.T) {
		e, conn := grpcEdge(t, fleet.ModeMonitoring, echoMessages(nil), nil)
		s := openCall(withAttack(t.Context()), t, conn)
		for range 5 {
			if err := exchangeMessage(s, "hello"); err != nil {
				t.Fatal(err)
			}
		}
		_ = s.CloseSend()
		if got := e.events.list(); len(got) != 1 {
			t.Errorf("got %d events, want 1", len(got))
		}
	})
}

func grpcFrame(flag byte, length int, payload string) string {
	return string([]byte{flag, byte(length >> 24), byte(length >> 16), byte(length >> 8), byte(length)}) + payload
}

func TestGRPC_ContentTypeDoesNotBypassInspection(t *testing.T) {
	t.Parallel()
	var origin collector
	e := withEngine(t, fleet.ModeBlock, originServer(t, origin.serve), nil)
	const script = "<script>alert(1)</script>"
	for name, tc := range map[string]struct {
		body, encoding string
		want           int
	}{
		"no framing":            {script, "", http.StatusForbidden},
		"framing ends":          {grpcFrame(0, 2, "hi") + script, "", http.StatusForbidden},
		"incomplete message":    {grpcFrame(0, 1000, script), "", http.StatusForbidden},
		"unknown compression":   {grpcFrame(1, len(script), script), "unknown", http.StatusUnsupportedMediaType},
		"undeclared compressor": {grpcFrame(1, len(script), script), "", http.StatusUnsupportedMediaType},
		"corrupt compression":   {grpcFrame(1, len(script), script), "gzip", http.StatusBadRequest},
	} {
		a := do(t, e.client(true), http.MethodPost, "https://"+hostName+"/shop.Notes/Get", strings.NewReader(tc.body),
			"Content-Type", "application/grpc", "Grpc-Encoding", tc.encoding)
		if a.StatusCode != tc.want || strings.Contains(origin.received.String(), "script") {
			t.Errorf("%s: got status %d, origin received %q; want %d", name, a.StatusCode, origin.received.String(), tc.want)
		}
	}
}

// Whatever the framing, a body that is not blocked reaches the origin unchanged.
func FuzzGRPCFraming(f *testing.F) {
	for _, seed := range []string{
		"", "\x00", grpcFrame(0, 0, ""), grpcFrame(0, 2, "hi") + grpcFrame(1, 1, "x"),
		grpcFrame(0, 40, strings.Repeat("a", 40)) + "\x07rest", grpcFrame(0, 1<<30, "a"),
	} {
		f.Add([]byte(seed))
	}
	origin := originServer(f, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body)
	})
	var clients []*http.Client
	for _, mode := range []fleet.Mode{fleet.ModeMonitoring, fleet.ModeBlock} {
		clients = append(clients,
			newEdge(f, func(o *proxy.Options, h *state.Host) { h.Mode, o.Limits.InspectBytes = mode, 16 },
				origin).client(true))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		for i, c := range clients {
			a := do(t, c, http.MethodPost, "https://"+hostName+"/", io.MultiReader(bytes.NewReader(body)),
				"Content-Type", "application/grpc")
			if rejected := i == 1 && a.StatusCode == http.StatusUnsupportedMediaType; !rejected && a.body != string(body) {
				t.Errorf("edge %d: got status %d and %q, want %q", i, a.StatusCode, a.body, body)
			}
		}
	})
}
