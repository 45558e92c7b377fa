package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strconv"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// scope defines which callers may use an operation.
type scope int

const (
	// denyAll is the zero value, so that an operation without a scope is rejected.
	denyAll scope = iota
	// operators admits operator tokens.
	operators
	// tenantOwn admits the tenant named in the path, and operators.
	tenantOwn
	// anyToken admits every valid token. The handler filters the results by tenant.
	anyToken
	// nodesOnly and membersOnly require a node or member certificate.
	nodesOnly
	membersOnly
	// public requires no authentication. Any credentials are in the body.
	public
)

// routing selects the member that serves an operation. By default the leader does, except for stale reads.
type routing int

const (
	// routeLocal serves on the receiving member, for operations that concern that member or must work without a leader.
	routeLocal routing = iota + 1
	// routeLeaderFirst prefers the leader and falls back to the receiving member.
	routeLeaderFirst
)

// operation declares an endpoint with its scope, permission and duty.
type operation struct {
	id, method, path, summary string
	scope                     scope
	permission                fleet.Permission
	duty                      fleet.DutyID

	routing routing
	status  int
	// conditional operations modify an existing object and require a precondition.
	conditional bool
	// upload is the size limit of a body that the handler streams. Zero means a buffered JSON body.
	upload int64
	// noIdempotencyKey marks operations with effects beyond their command, which a key cannot cover.
	noIdempotencyKey bool
	// longRunning operations last as long as the caller keeps them open.
	longRunning bool
	// nodeLimited operations are called by all nodes at once after an outage, and share a concurrency limit.
	nodeLimited bool
	// audit is the command that the operation records in the audit log.
	audit command.Type
}

func op(id, method, path, summary string, s scope, permission fleet.Permission, duty fleet.DutyID) operation {
	return operation{id: id, method: method, path: path, summary: summary, scope: s, permission: permission, duty: duty}
}

func (op operation) locally() operation {
	op.routing = routeLocal
	return op
}

func (op operation) leaderFirst() operation {
	op.routing = routeLeaderFirst
	return op
}

// changes declares the command that the operation proposes.
func (op operation) changes(t command.Type) operation {
	op.audit = t
	return op
}

// withRevision requires an If-Match precondition.
func (op operation) withRevision() operation {
	op.conditional = true
	return op
}

// withoutIdempotencyKey disables idempotency keys. Each call may take effect.
func (op operation) withoutIdempotencyKey() operation {
	op.noIdempotencyKey = true
	return op
}

// withNodeLimit subjects the operation to the concurrency limit shared by all nodes.
func (op operation) withNodeLimit() operation {
	op.nodeLimited = true
	return op
}

// withStatus overrides the default 201 status of a POST.
func (op operation) withStatus(status int) operation {
	op.status = status
	return op
}

// pattern returns the operation's http.ServeMux pattern.
func (op operation) pattern() string { return op.method + " " + op.path }

// TenantPath identifies a tenant.
type TenantPath struct {
	Tenant string `path:"tenant" maxLength:"63" doc:"Tenant ID."`
}

func (p TenantPath) tenant() fleet.TenantID { return fleet.TenantID(p.Tenant) }

// ListQuery holds the pagination parameters of a list.
type ListQuery struct {
	Cursor string `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int    `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of items per page."`
	ReadQuery
}

// ReadQuery selects the consistency of a read.
type ReadQuery struct {
	Consistency string `query:"consistency" enum:"linearizable,stale" default:"linearizable" doc:"Read consistency. Any member can serve a stale read, even without a leader. The Edgefleet-Index and Edgefleet-Age (milliseconds) headers report its freshness."`
	MaxAge      string `query:"max_age" maxLength:"40" doc:"Fail a stale read with 503 if the member's last contact with the leader is older than this duration, such as 10s."`
}

// Body wraps a response body.
type Body[T any] struct {
	// ETag is the object's revision. It is omitted if the response is not a revisioned object.
	ETag string `header:"ETag" hidden:"true"`
	// Replayed reports whether the change was already applied with the same idempotency key.
	Replayed string `header:"Idempotency-Replayed" hidden:"true"`
	Body     T
}

// setETag sets the ETag from the body's revision.
func (b *Body[T]) setETag() {
	if o, ok := any(b.Body).(revisioned); ok && o.AtRevision() > 0 {
		b.ETag = etag(o.AtRevision())
	}
}

// Input wraps a request body.
type Input[T any] struct {
	Body T
}

// Empty is an empty JSON object, returned by deletions.
type Empty struct{}

// handle registers an operation. The handler runs after authorization, and its errors are converted to problems.
func handle[I, O any](a *API, op operation, h func(ctx context.Context, in *I) (*O, error)) {
	_, body := reflect.TypeFor[I]().FieldByName("Body")
	body = body || op.upload > 0
	o := huma.Operation{
		OperationID: op.id, Method: op.method, Path: op.path, Summary: op.summary, DefaultStatus: op.status,
		Tags:         []string{"v1"},
		MaxBodyBytes: maxBody + 1, BodyReadTimeout: -1, // already buffered by readBody
		Extensions:  map[string]any{"x-duty": string(op.duty), "x-permission": string(op.permission), "x-scope": op.scope.String()},
		Responses:   a.errorResponses(op, body),
		Middlewares: huma.Middlewares{a.guard(op)},
	}
	if needsApproval[op.id] != nil {
		o.Extensions["x-two-person-approval"] = true
		o.Responses["202"] = &huma.Response{Description: "The request is pending two-person approval.", Content: map[string]*huma.MediaType{
			"application/json": {Schema: a.huma.OpenAPI().Components.Schemas.Schema(reflect.TypeFor[fleet.Approval](), true, "Approval")},
		}}
	}
	if op.audit != 0 {
		o.Extensions["x-audit"] = op.audit.String()
	}
	switch op.scope {
	case operators, tenantOwn, anyToken:
		o.Security = []map[string][]string{{"token": {}}}
	case nodesOnly, membersOnly:
		o.Security = []map[string][]string{{"mtls": {}}}
	case public:
		o.Security = []map[string][]string{{}}
	case denyAll:
	}
	if op.method == http.MethodPost && op.status == 0 {
		o.DefaultStatus = http.StatusCreated
	}
	a.ops[op.pattern()] = op
	huma.Register(a.huma, o, func(ctx context.Context, in *I) (*O, error) {
		out, err := a.runIdempotent(ctx, new(O), func() (any, error) {
			approved, err := a.requireApproval(ctx, op, in)
			if err != nil {
				return nil, err
			}
			return h(approved, in)
		})
		if err == nil {
			if t, ok := out.(interface{ setETag() }); ok {
				t.setETag()
			}
			o, _ := out.(*O)
			return o, nil
		}
		var pending pendingApprovalError
		if errors.As(err, &pending) {
			return nil, pending
		}
		c, err := callerOf(ctx), a.confirmRejection(ctx, err)
		p := problem(revocationCause(ctx, err), c)
		if retryOnLeader(ctx, err) {
			return nil, p // discarded: the request is retried on the leader
		}
		if p.Status >= http.StatusInternalServerError {
			a.o.Telemetry.Logger.WarnContext(ctx, "request failed", "operation", op.id, "request_id", c.requestID, "err", err)
		}
		return nil, p
	})
	a.describePrecondition(op, reflect.TypeFor[O]())
	a.describeIdempotency(op)
	a.describeBlocking(op)
}

// guard authorizes the caller and parses preconditions before the input is validated.
func (a *API) guard(op operation) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		c := callerOf(ctx.Context())
		if err := cmp.Or(a.checkTokenActive(ctx.Context()), a.authorize(op, c, fleet.TenantID(ctx.Param("tenant")))); err != nil {
			if err = a.confirmRejection(ctx.Context(), err); retryOnLeader(ctx.Context(), err) {
				return
			}
			_, w := humago.Unwrap(ctx)
			writeProblem(w, problem(err, c))
			return
		}
		put, err := op.parsePrecondition(ctx)
		if err != nil {
			_, w := humago.Unwrap(ctx)
			writeProblem(w, problem(err, c))
			return
		}
		next(huma.WithValue(ctx, preconditionKey{}, put))
	}
}

// authorize checks the caller's scope, tenant, permission and duty against op. It denies by default.
func (a *API) authorize(op operation, c caller, tenant fleet.TenantID) error {
	switch op.scope {
	case public:
		return nil
	case nodesOnly, membersOnly:
		if op.scope == nodesOnly && c.node != "" || op.scope == membersOnly && c.member != "" {
			return nil
		}
		if c.anonymous() {
			return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "%s requires %s", op.id, op.scope)
		}
	case operators, tenantOwn, anyToken:
		if c.token.ID == "" {
			return fleet.NewError(fleet.ErrUnauthenticated, "token", "no valid API token: set FLEETCTL_TOKEN, or send 'Authorization: Bearer <token>'")
		}
		return a.authorizeToken(op, c.token, tenant)
	case denyAll:
	}
	return fleet.NewError(fleet.ErrDenied, "", "%s requires %s", op.id, op.scope)
}

func (a *API) authorizeToken(op operation, t fleet.Token, tenant fleet.TenantID) error {
	form := fleet.SecurityEdge
	switch {
	case t.Role != fleet.RoleOperator && t.Role != fleet.RoleTenant, op.scope == operators && t.Role != fleet.RoleOperator:
		return fleet.NewError(fleet.ErrDenied, "", "%s requires %s", op.id, op.scope)
	case op.scope == tenantOwn:
		own, ok := a.view().Tenant(tenant)
		if !ok || t.Role == fleet.RoleTenant && t.Tenant != tenant {
			// Do not reveal whether another tenant exists.
			return fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist, or this token may not see it", tenant)
		}
		form = own.Spec.Form
	case t.Role == fleet.RoleTenant:
		own, _ := a.view().Tenant(t.Tenant) // tokens do not outlive their tenant
		form = own.Spec.Form
	}
	if err := a.require(t, op.permission); err != nil {
		return err
	}
	return fleet.Authorize(op.duty, form, t.Party())
}

// authorizeGroup checks the caller's duty against the group's deployment form, which determines who manages its nodes.
func (a *API) authorizeGroup(ctx context.Context, duty fleet.DutyID, name fleet.GroupName) error {
	g, ok := a.view().Group(name)
	t := callerOf(ctx).token
	if !ok || t.Party() == fleet.Client && !a.ownsGroup(t, name) {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", name)
	}
	return fleet.Authorize(duty, g.Spec.Form, t.Party())
}

func (s scope) String() string {
	switch s {
	case denyAll:
		return "a scope that is never granted"
	case operators:
		return "an operator token"
	case tenantOwn:
		return "an operator token or the tenant's API token"
	case anyToken:
		return "an API token"
	case nodesOnly:
		return "a node's certificate"
	case membersOnly:
		return "a member's certificate"
	case public:
		return "nothing"
	}
	return strconv.Itoa(int(s))
}

func (a *API) view() *state.View { return a.o.State.Read() }

// header returns the command header that attributes a proposal to the caller.
func (a *API) header(ctx context.Context) command.Header {
	c := callerOf(ctx)
	h := command.Header{Time: a.o.Now().UTC(), RequestID: c.requestID, Reason: c.reason, Approval: c.approval, Actor: fleet.Actor{
		Name: c.name(), Source: c.source, Party: fleet.Vendor, User: c.token.Owner, ApprovedBy: c.approvedBy,
	}}
	if c.token.ID != "" {
		h.Party = c.token.Party()
	}
	return h
}

// propose commits a command as the caller and returns the resulting object.
func propose[T any](ctx context.Context, a *API, b command.Body) (T, error) {
	var zero T
	h, k := a.header(ctx), idempotencyFrom(ctx)
	if k != nil {
		if k.used {
			return zero, fmt.Errorf("%s: an idempotency key covers only one command", b.Type())
		}
		h.Idempotency = &k.IdempotencyKey
	}
	obj, err := a.o.Consensus.Propose(ctx, h, b)
	if err != nil {
		return zero, err
	}
	if k != nil {
		k.used = true
	}
	if _, ok := obj.(command.Replay); ok {
		return zero, errReplay
	}
	t, _ := obj.(T)
	return t, nil
}

// page builds a page from up to limit+1 items. The extra item signals a next page.
func page[T any](items []T, limit int, id func(T) string) *Body[apiv1.Page[T]] {
	p := apiv1.Page[T]{Items: items}
	if len(items) > limit {
		p.Items = items[:limit]
		p.Next = id(p.Items[limit-1])
	}
	if p.Items == nil {
		p.Items = []T{}
	}
	return &Body[apiv1.Page[T]]{Body: p}
}
