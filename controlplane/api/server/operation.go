package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// Routing selects the member that serves an operation. By default the leader does, except for stale reads.
type Routing int

const (
	// RouteLocal serves on the receiving member, for operations that concern that member or must work without a leader.
	RouteLocal Routing = iota + 1
	// RouteLeaderFirst prefers the leader and falls back to the receiving member.
	RouteLeaderFirst
)

// Tag groups operations in the API reference.
type Tag struct {
	Name, Description string
}

// Operation declares an endpoint. Everything that the server does for a request follows from this declaration.
type Operation struct {
	// ID names the operation in the OpenAPI document, in logs and in approvals.
	ID string
	// Method and Path form the http.ServeMux pattern.
	Method, Path string
	// Tag, Summary and the optional Description appear in the API reference.
	Tag                  Tag
	Summary, Description string
	// Internal omits a Public operation from the API reference. Node and member operations are always omitted.
	Internal bool

	// Scope, Permission and Duty must all admit the caller.
	Scope      Scope
	Permission fleet.Permission
	Duty       fleet.DutyID
	// Approval selects the requests that need two-person approval. Operations that revoke access do not set it, so that
	// they take effect immediately.
	Approval ApprovalRule

	// Routing selects the member that serves the operation.
	Routing Routing
	// Watch lists the state tables that the response depends on. Setting it enables blocking queries.
	Watch []state.Table
	// LongRunning operations last as long as the caller keeps them open.
	LongRunning bool
	// NodeLimited operations share a concurrency limit, because all nodes call them at once after an outage.
	NodeLimited bool

	// Audit is the command that the operation proposes and records in the audit log.
	Audit command.Type
	// Conditional operations require an If-Match header, or If-None-Match for a PUT that creates the object.
	Conditional bool
	// NoIdempotencyKey makes the operation ignore idempotency keys. A key covers a single command, so it cannot protect
	// an operation that has other effects.
	NoIdempotencyKey bool

	// UploadLimit is the maximum size in bytes of a body that the handler streams. Zero means a buffered JSON body.
	UploadLimit int64
	// UploadType is the media type of a streamed body.
	UploadType string
	// Status is the status of a successful response. It defaults to 201 for POST and to 200 otherwise.
	Status int
	// ResponseTypes lists the media types of a response that the handler encodes itself.
	ResponseTypes []string
	// ResponseSchema is the type that documents a response in one of the ResponseTypes. If it is nil, the response is
	// documented as binary.
	ResponseSchema reflect.Type
	// Ranges reports whether the handler supports range requests.
	Ranges bool

	// query holds the kind of each query parameter. Handle derives it from the handler's input.
	query map[string]queryKind
}

// isInternal reports whether only nodes and members call op.
func (op Operation) isInternal() bool {
	return op.Internal || op.Scope == NodesOnly || op.Scope == MembersOnly
}

// pattern returns the operation's http.ServeMux pattern.
func (op Operation) pattern() string { return op.Method + " " + op.Path }

// Handle registers an operation. The handler runs after authorization, and its errors are converted to problems.
func Handle[I, O any](s *Server, op Operation, h func(ctx context.Context, in *I) (*O, error)) {
	if s.o.OmitInternal && op.isInternal() {
		return
	}
	huma.Register(s.huma, s.humaOperation(op, reflect.TypeFor[I]()), func(ctx context.Context, in *I) (*O, error) {
		out, err := s.runIdempotent(ctx, new(O), func() (any, error) {
			approved, err := s.requireApproval(ctx, op, in)
			if err != nil {
				return nil, err
			}
			return h(approved, in)
		})
		if err == nil {
			if t, ok := out.(interface{ SetETag() }); ok {
				t.SetETag()
			}
			o, _ := out.(*O)
			return o, nil
		}
		var pending pendingApprovalError
		if errors.As(err, &pending) {
			return nil, pending
		}
		c, err := CallerOf(ctx), s.confirmRejection(ctx, err)
		p := problem(revocationCause(ctx, err), c)
		if retryOnLeader(ctx, err) {
			return nil, p // discarded: the request is retried on the leader
		}
		if p.Status >= http.StatusInternalServerError {
			s.o.Telemetry.Logger.WarnContext(ctx, "request failed", "operation", op.ID, "request_id", c.RequestID, "err", err)
		}
		return nil, p
	})
	s.describe(op, reflect.TypeFor[O]())
	op.query = queryKinds(s.specOf(op))
	s.ops[op.pattern()] = op
}

func (s *Server) view() *state.View { return s.o.State.Read() }

// CommandHeader returns the command header that attributes a proposal to the caller.
func (s *Server) CommandHeader(ctx context.Context) command.Header {
	c := CallerOf(ctx)
	h := command.Header{Time: s.o.Now().UTC(), RequestID: c.RequestID, Reason: c.Reason, Approval: c.Approval, Actor: fleet.Actor{
		Name: c.Name(), Source: c.Source, Party: fleet.Vendor, User: c.Token.Owner, ApprovedBy: c.ApprovedBy,
	}}
	if c.Token.ID != "" {
		h.Party = c.Token.Party()
	}
	return h
}

// Propose commits a command as the caller, under the request's idempotency key, and returns the resulting object.
func (s *Server) Propose(ctx context.Context, b command.Body) (any, error) {
	h, k := s.CommandHeader(ctx), idempotencyFrom(ctx)
	if k != nil {
		if k.used {
			return nil, fmt.Errorf("%s: an idempotency key covers only one command", b.Type())
		}
		h.Idempotency = &k.IdempotencyKey
	}
	obj, err := s.o.Consensus.Propose(ctx, h, b)
	if err != nil {
		return nil, err
	}
	if k != nil {
		k.used = true
	}
	if _, ok := obj.(command.Replay); ok {
		return nil, errReplay
	}
	return obj, nil
}

// Route adds an endpoint that is omitted from the OpenAPI document.
func (s *Server) Route(op Operation, h http.HandlerFunc) {
	s.ops[op.pattern()] = op
	s.mux.HandleFunc(op.pattern(), h)
}

// Lookup returns the operation with the given ID.
func (s *Server) Lookup(id string) (Operation, bool) {
	for _, op := range s.ops {
		if op.ID == id {
			return op, true
		}
	}
	return Operation{}, false
}
