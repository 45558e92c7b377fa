package server

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// Idempotency headers (draft-ietf-httpapi-idempotency-key-header).
const (
	headerIdempotencyKey = "Idempotency-Key"
	headerReplayed       = "Idempotency-Replayed"
)

// idempotency is the idempotency state of a request.
type idempotency struct {
	command.IdempotencyKey
	// used reports that the request has applied its single command.
	used bool
}

type idempotencyKey struct{}

func idempotencyFrom(ctx context.Context) *idempotency {
	k, _ := ctx.Value(idempotencyKey{}).(*idempotency)
	return k
}

// errReplay aborts a handler whose command was already applied.
var errReplay = errors.New("already applied with the same idempotency key")

// supportsIdempotencyKey reports whether op accepts an idempotency key. Only token-authenticated mutations do. Node and
// member operations need none: join tokens are single-use, and status reports are idempotent.
func (op Operation) supportsIdempotencyKey() bool {
	return op.Audit != 0 && !op.NoIdempotencyKey && (op.Scope == Operators || op.Scope == TenantOwn || op.Scope == AnyToken)
}

// withIdempotency adds the request's idempotency key to ctx if op supports it. The body must be buffered.
func (s *Server) withIdempotency(ctx context.Context, r *http.Request, op Operation, c Caller) (context.Context, error) {
	values := r.Header.Values(headerIdempotencyKey)
	if len(values) == 0 || !op.supportsIdempotencyKey() || c.Token.ID == "" {
		return ctx, nil
	}
	key := strings.TrimSpace(values[0])
	if inner, ok := strings.CutPrefix(key, `"`); ok { // a structured field string (RFC 9651)
		key, _ = strings.CutSuffix(inner, `"`)
	}
	invalid := strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' || r == '"' || r == '\\' })
	if len(values) > 1 || key == "" || len(key) > fleet.MaxIdempotencyKeyLength || invalid {
		return ctx, fleet.Invalid(headerIdempotencyKey,
			"send one idempotency key of 1 to %d visible ASCII characters, such as a UUID", fleet.MaxIdempotencyKeyLength)
	}
	k := &idempotency{
		IdempotencyKey: command.IdempotencyKey{
			Caller: c.idempotencyScope(), Key: key, Expires: s.o.Now().UTC().Add(fleet.IdempotencyKeyTTL),
		},
	}
	sum := sha256.New()
	_, _ = fmt.Fprintf(sum, "%s\n%s\n%s\n", k.Caller, r.Method, r.URL.RequestURI()) // hash writes never fail
	if r.GetBody != nil {
		body, err := r.GetBody()
		if err != nil {
			return ctx, err
		}
		if _, err := io.Copy(sum, body); err != nil {
			return ctx, fmt.Errorf("hash request: %w", err)
		}
	}
	k.Request = hex.EncodeToString(sum.Sum(nil))
	return context.WithValue(ctx, idempotencyKey{}, k), nil
}

// idempotencyScope returns the namespace of the caller's keys. A tenant's tokens share a namespace, so that a retry can
// use a rotated token.
func (c Caller) idempotencyScope() string {
	if c.Token.Tenant != "" {
		return "tenant/" + string(c.Token.Tenant)
	}
	return c.Name()
}

// runIdempotent runs handler, unless the request was already applied under the same key. In that case it returns empty,
// filled with the stored response. If handler fails, it looks for a stored response again, because an earlier attempt
// of the same request may have caused the failure.
func (s *Server) runIdempotent(ctx context.Context, empty any, handler func() (any, error)) (any, error) {
	k := idempotencyFrom(ctx)
	if k == nil {
		return handler()
	}
	if done, err := s.loadStoredResponse(ctx, k, empty); done || err != nil {
		return empty, err
	}
	out, err := handler()
	if err != nil {
		if done, replayErr := s.loadStoredResponse(ctx, k, empty); done {
			return empty, replayErr
		}
	}
	return out, err
}

// loadStoredResponse fills out from the idempotency record, if there is an unexpired record for k.
func (s *Server) loadStoredResponse(ctx context.Context, k *idempotency, out any) (bool, error) {
	o, ok := s.view().Idempotency(k.Caller, k.Key)
	if !ok || !s.o.Now().Before(o.Expires) {
		return false, nil
	}
	if o.RequestDigest != k.Request {
		return false, fleet.NewError(fleet.ErrKeyReused, headerIdempotencyKey,
			"the idempotency key %q was used for another request: repeat that request unchanged, or use a new key", k.Key)
	}
	if sum := sha256.Sum256(o.Response); hex.EncodeToString(sum[:]) != o.ResponseDigest {
		return false, fleet.NewError(fleet.ErrCorrupt, headerIdempotencyKey,
			"the stored response for the idempotency key is corrupt")
	}
	return true, s.o.Replay(ctx, out, o)
}

// describeIdempotency adds the idempotency headers to the OpenAPI document.
func (s *Server) describeIdempotency(op Operation) {
	if !op.supportsIdempotencyKey() {
		return
	}
	spec := s.specOf(op)
	length := fleet.MaxIdempotencyKeyLength
	spec.Parameters = append(spec.Parameters, &huma.Param{
		Name: headerIdempotencyKey, In: "header", Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &length},
		Example: "8e03978e-40d5-43dd-bc93-6894a57f9324",
		Description: "Makes the request safe to retry: repeats with the same key within 24 hours apply the change only " +
			"once. Reusing the key for a different request returns 422.",
	})
	for status, res := range spec.Responses {
		if status < "3" {
			setHeader(res, headerReplayed,
				"Set to true if the change was already applied with the same key and the response is a replay.")
		}
	}
}
