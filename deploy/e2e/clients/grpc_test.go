package clients_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding/gzip"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
)

// echoService implements the four call types of gRPC's interoperability test service.
type echoService struct {
	pb.UnimplementedTestServiceServer
	// received gets the texts of a bidirectional stream when that stream ends.
	received chan []string
}

func (*echoService) UnaryCall(ctx context.Context, in *pb.SimpleRequest) (*pb.SimpleResponse, error) {
	if s := in.GetResponseStatus(); s != nil {
		return nil, status.Error(codes.Code(s.GetCode()), s.GetMessage())
	}
	err := grpc.SetTrailer(ctx, metadata.MD{"echo-bin": metadata.ValueFromIncomingContext(ctx, "echo-bin")})
	return &pb.SimpleResponse{Payload: in.GetPayload()}, err
}

func (*echoService) StreamingOutputCall(
	in *pb.StreamingOutputCallRequest, stream pb.TestService_StreamingOutputCallServer,
) error {
	for _, p := range in.GetResponseParameters() {
		if err := stream.Send(&pb.StreamingOutputCallResponse{
			Payload: &pb.Payload{Body: make([]byte, p.GetSize())},
		}); err != nil {
			return err
		}
	}
	return nil
}

func (*echoService) StreamingInputCall(stream pb.TestService_StreamingInputCallServer) error {
	var total int32
	for {
		in, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return stream.SendAndClose(&pb.StreamingInputCallResponse{AggregatedPayloadSize: total})
		}
		if err != nil {
			return err
		}
		total += int32(len(in.GetPayload().GetBody()))
	}
}

func (s *echoService) FullDuplexCall(stream pb.TestService_FullDuplexCallServer) error {
	var texts []string
	defer func() { s.received <- texts }()
	for {
		in, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		text := in.GetResponseStatus().GetMessage()
		texts = append(texts, text)
		if err := stream.Send(&pb.StreamingOutputCallResponse{Payload: &pb.Payload{Body: []byte(text)}}); err != nil {
			return err
		}
	}
}

// grpcTest is a client that is connected to an echoService through the edge.
type grpcTest struct {
	pb.TestServiceClient
	conn   *grpc.ClientConn
	origin *echoService
}

func newGRPCTest(t *testing.T, e *edge, hostFlags ...string) grpcTest {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	server, origin := grpc.NewServer(), &echoService{received: make(chan []string, 16)}
	pb.RegisterTestServiceServer(server, origin)
	reflection.Register(server)
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() {
		server.Stop()
		wg.Wait()
	})
	host := e.addHost(t, "h2c://"+listener.Addr().String(), hostFlags...)
	conn, err := grpc.NewClient(e.address, grpc.WithTransportCredentials(credentials.NewTLS(e.tlsConfig(t, host))),
		grpc.WithNoProxy())
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return grpcTest{pb.NewTestServiceClient(conn), conn, origin}
}

func callContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

// sqlInjection is a textbook attack.
const sqlInjection = "1' OR '1'='1' --"

func TestGRPC_Monitoring(t *testing.T) {
	t.Parallel()
	newGRPCTest(t, useFleet(t)).run(t, codes.OK)
}

// This test is not parallel. All tests are one client of one tenant, and on a slow machine the uploads of the others
// would exhaust that client's share of inspection time, for which block returns 429.
func TestGRPC_Block(t *testing.T) {
	newGRPCTest(t, useFleet(t), "--mode", "block").run(t, codes.PermissionDenied)
}

// run checks that grpc-go 1.83.2 works with a host's default settings (gRPC's PROTOCOL-HTTP2). A stream that contains an
// attack must end with the code onAttack.
func (g grpcTest) run(t *testing.T, onAttack codes.Code) {
	t.Helper()
	for encoding, options := range map[string][]grpc.CallOption{"identity": nil, "gzip": {grpc.UseCompressor(gzip.Name)}} {
		t.Run(encoding, func(t *testing.T) {
			t.Run("unary", func(t *testing.T) { g.unary(t, options) })
			t.Run("server stream", func(t *testing.T) { g.serverStream(t, options) })
			t.Run("client stream", func(t *testing.T) { g.clientStream(t, options) })
			t.Run("bidirectional", func(t *testing.T) { g.pingPong(t, orders(20), 20, codes.OK, options) })
			t.Run("attack in the tenth message", func(t *testing.T) {
				texts, delivered := slices.Insert(orders(11), 9, sqlInjection), 9
				if onAttack == codes.OK {
					delivered = len(texts)
				}
				g.pingPong(t, texts, delivered, onAttack, options)
			})
		})
	}
	t.Run("reflection", g.reflection)
	t.Run("error statuses", g.errorStatuses)
}

func orders(n int) []string {
	texts := make([]string, n)
	for i := range texts {
		texts[i] = fmt.Sprintf("order %d for the kitchen", i+1)
	}
	return texts
}

func (g grpcTest) unary(t *testing.T, options []grpc.CallOption) {
	t.Helper()
	const binary = "\x00\xff\x10"
	ctx := metadata.AppendToOutgoingContext(callContext(t), "echo-bin", binary)
	for _, body := range [][]byte{nil, []byte("hello"), noise(300 << 10)} {
		var trailer metadata.MD
		out, err := g.UnaryCall(ctx, &pb.SimpleRequest{Payload: &pb.Payload{Body: body}},
			append(options, grpc.Trailer(&trailer))...)
		if err != nil {
			t.Fatalf("%d bytes: %v", len(body), err)
		}
		if got := out.GetPayload().GetBody(); !bytes.Equal(got, body) {
			t.Errorf("got %d bytes that differ from the %d sent", len(got), len(body))
		}
		if got := trailer.Get("echo-bin"); !slices.Equal(got, []string{binary}) {
			t.Errorf("trailer = %q, want %q", got, binary)
		}
	}
}

func (g grpcTest) serverStream(t *testing.T, options []grpc.CallOption) {
	t.Helper()
	sizes := []*pb.ResponseParameters{{Size: 1}, {Size: 300 << 10}, {Size: 0}, {Size: 2653}}
	stream, err := g.StreamingOutputCall(callContext(t), &pb.StreamingOutputCallRequest{ResponseParameters: sizes},
		options...)
	must(t, err)
	for _, want := range sizes {
		out, err := stream.Recv()
		must(t, err)
		if got := len(out.GetPayload().GetBody()); got != int(want.GetSize()) {
			t.Errorf("got %d bytes, want %d", got, want.GetSize())
		}
	}
	if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("end of stream: got %v, want EOF", err)
	}
}

func (g grpcTest) clientStream(t *testing.T, options []grpc.CallOption) {
	t.Helper()
	const messages, size = 50, 4096 // more in total than the inspection limit
	stream, err := g.StreamingInputCall(callContext(t), options...)
	must(t, err)
	for body := range slices.Chunk(noise(messages*size), size) {
		if stream.Send(&pb.StreamingInputCallRequest{Payload: &pb.Payload{Body: body}}) != nil {
			break // CloseAndRecv returns the status
		}
	}
	out, err := stream.CloseAndRecv()
	must(t, err)
	if got := out.GetAggregatedPayloadSize(); got != messages*size {
		t.Errorf("origin received %d bytes, want %d", got, messages*size)
	}
}

// pingPong sends each text in a string field and waits for its echo before it sends the next. The origin must receive
// exactly the first delivered texts, and the call must end with the code want.
func (g grpcTest) pingPong(t *testing.T, texts []string, delivered int, want codes.Code, options []grpc.CallOption) {
	t.Helper()
	ctx := callContext(t)
	stream, err := g.FullDuplexCall(ctx, options...)
	must(t, err)
	var echoed []string
	for err == nil {
		// Recv reports a failure of Send or CloseSend.
		if len(echoed) < len(texts) {
			_ = stream.Send(&pb.StreamingOutputCallRequest{ResponseStatus: &pb.EchoStatus{Message: texts[len(echoed)]}})
		} else {
			_ = stream.CloseSend()
		}
		var out *pb.StreamingOutputCallResponse
		if out, err = stream.Recv(); err == nil {
			echoed = append(echoed, string(out.GetPayload().GetBody()))
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	if status.Code(err) != want {
		t.Errorf("call ended with %v, want %s", err, want)
	}
	if !slices.Equal(echoed, texts[:delivered]) {
		t.Fatalf("client received %q, want %q", echoed, texts[:delivered])
	}
	select {
	case got := <-g.origin.received:
		if !slices.Equal(got, texts[:delivered]) {
			t.Errorf("origin received %q, want %q", got, texts[:delivered])
		}
	case <-ctx.Done():
		t.Error("the stream did not end at the origin")
	}
}

// reflection lists and describes services as grpcurl does, on one bidirectional stream.
func (g grpcTest) reflection(t *testing.T) {
	const service = "grpc.testing.TestService"
	stream, err := reflectionpb.NewServerReflectionClient(g.conn).ServerReflectionInfo(callContext(t))
	must(t, err)
	must(t, stream.Send(&reflectionpb.ServerReflectionRequest{
		MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{ListServices: "*"},
	}))
	out, err := stream.Recv()
	must(t, err)
	listed := out.GetListServicesResponse().GetService()
	if !slices.ContainsFunc(listed, func(s *reflectionpb.ServiceResponse) bool { return s.GetName() == service }) {
		t.Errorf("got services %v, want %s among them", listed, service)
	}
	must(t, stream.Send(&reflectionpb.ServerReflectionRequest{
		MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: service},
	}))
	out, err = stream.Recv()
	must(t, err)
	if len(out.GetFileDescriptorResponse().GetFileDescriptorProto()) == 0 {
		t.Errorf("got %v, want file descriptors", out)
	}
}

// errorStatuses checks responses that consist of one HEADERS frame ("Trailers-Only"). A proxy that flushes the headers
// early loses the status of a few calls in a hundred.
func (g grpcTest) errorStatuses(t *testing.T) {
	ctx := callContext(t)
	for i := range int32(1000) {
		want := &pb.EchoStatus{Code: 1 + i%16, Message: fmt.Sprintf("order %d not found", i)}
		_, err := g.UnaryCall(ctx, &pb.SimpleRequest{ResponseStatus: want})
		if got := status.Convert(err).Proto(); got.GetCode() != want.GetCode() || got.GetMessage() != want.GetMessage() {
			t.Fatalf("call %d: got %v, want %v", i, got, want)
		}
	}
}
