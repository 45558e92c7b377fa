// Package server serves declared HTTP operations on a member of a Raft cluster. Package api supplies the handlers.
//
// Each endpoint is an [Operation], registered with [Handle]. A request passes through these steps:
//
//  1. The caller is identified by API token or client certificate.
//  2. Rate, concurrency and size limits are enforced.
//  3. The request is served locally or forwarded to the leader, with retries during a leadership change.
//  4. The caller is authorized by scope, permission and duty, and the input is validated.
//  5. A repeated idempotency key returns the stored response. A request that needs two-person approval is stored.
//  6. The handler runs. A blocking query repeats it until the response changes.
//
// Errors are reported as RFC 9457 problems.
package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Consensus is the API's interface to Raft.
type Consensus interface {
	// Propose commits a command. It returns ErrUnavailable on a follower.
	Propose(ctx context.Context, h command.Header, b command.Body) (any, error)
	// ReadIndex blocks until the local state includes everything committed before the call.
	ReadIndex(ctx context.Context) (uint64, error)
	// WaitCaughtUp blocks until the leader has applied everything committed before its term. It is cheap afterwards.
	WaitCaughtUp(ctx context.Context) error
	// Leader returns the leader's ID and whether it is this member.
	Leader() (id fleet.MemberID, self bool)
	// Status returns the current Raft term and index.
	Status() (term, index uint64)
	// Suffrage returns the role of each member in the Raft configuration.
	Suffrage() (map[fleet.MemberID]string, error)
	// Admit adds a member to Raft as a nonvoter, unless known returns an error. Remove calls retire to remove a member
	// from the state, then removes the member from Raft. Admit and Remove never run concurrently.
	Admit(ctx context.Context, id fleet.MemberID, addr string, known func() error) error
	Remove(ctx context.Context, id fleet.MemberID, retire func() error) error
	// TransferLeadership transfers leadership to the given voter, or to any voter if to is empty.
	TransferLeadership(ctx context.Context, to fleet.MemberID) error
}

// Options configures a Server.
type Options struct {
	Member    fleet.MemberID
	State     *state.Store
	Consensus Consensus
	// OwnStats returns this member's Raft status.
	OwnStats func() apiv1.RaftStats
	// Forward is the transport to other members, authenticated with this member's certificate.
	Forward http.RoundTripper
	// ForwardBlocking is the transport for blocking queries, which may take minutes. It defaults to Forward.
	ForwardBlocking http.RoundTripper
	// ClientCAs verifies the client certificates of nodes and members.
	ClientCAs *x509.CertPool
	Limits    Limits
	// TokenUsed is called for every request with a valid token.
	TokenUsed func(fleet.TokenID, time.Time)
	// Replay rebuilds a handler's output in out from the stored response to an earlier request with the same
	// idempotency key.
	Replay func(ctx context.Context, out any, stored fleet.IdempotencyRecord) error
	// OmitInternal makes Handle skip internal operations. Such a Server is only useful for its public Spec.
	OmitInternal bool
	Telemetry    *observability.Telemetry
	Now          func() time.Time
}

// Connection and request limits. Event streams extend the write timeout as they progress.
const (
	headerTimeout = 10 * time.Second
	bodyTimeout   = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	writeTimeout  = 2 * time.Minute
	maxHeader     = 32 << 10
	// maxBody is the maximum size of a request body in bytes.
	maxBody = 1 << 20
)

// Server is an http.Handler that serves the registered operations.
type Server struct {
	o           Options
	huma        huma.API
	mux         *http.ServeMux
	ops         map[string]Operation // keyed by mux pattern
	metrics     metrics
	authLimiter *authLimiter
	limiters    atomic.Pointer[limiters]
	// sessions tracks the reads to cancel when their token is revoked.
	sessions *sessions
	stopping chan struct{}
	stop     func()
}

// New returns a Server without operations.
func New(o Options) *Server {
	if o.ForwardBlocking == nil {
		o.ForwardBlocking = o.Forward
	}
	s := &Server{
		o: o, mux: http.NewServeMux(), ops: map[string]Operation{}, metrics: newMetrics(o.Telemetry),
		authLimiter: newAuthLimiter(), sessions: newSessions(), stopping: make(chan struct{}),
	}
	s.o.Consensus = trackedConsensus{o.Consensus, s.checkTokenActive}
	s.stop = sync.OnceFunc(func() { close(s.stopping) })
	s.huma = humago.New(s.mux, humaConfig())
	s.SetLimits(o.Limits)
	return s
}

// Consensus returns the Consensus that handlers must use. It records which requests have reached the log, so that
// those are not retried on another member.
func (s *Server) Consensus() Consensus { return s.o.Consensus }

// Stopping returns a channel that is closed when shutdown begins. Streams must then end.
func (s *Server) Stopping() <-chan struct{} { return s.stopping }

// HTTPServer returns an HTTP server that presents the certificate from source and verifies optional client certificates
// against ClientCAs. Its Shutdown ends event streams and blocking queries immediately.
func (s *Server) HTTPServer(source *mtls.Source) *http.Server {
	hs := &http.Server{
		Handler: s, ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout,
		WriteTimeout: writeTimeout, MaxHeaderBytes: maxHeader,
		TLSConfig: &tls.Config{
			MinVersion: tls.VersionTLS13, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: s.o.ClientCAs,
			SessionTicketsDisabled: true, // verify the client certificate on every connection
			GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return source.Certificate(), nil },
		},
	}
	hs.RegisterOnShutdown(s.stop)
	return hs
}
