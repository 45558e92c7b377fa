package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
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
func (op operation) supportsIdempotencyKey() bool {
	return op.audit != 0 && !op.noIdempotencyKey && (op.scope == operators || op.scope == tenantOwn || op.scope == anyToken)
}

// withIdempotency adds the request's idempotency key to ctx if op supports it. The body must be buffered.
func (a *API) withIdempotency(ctx context.Context, r *http.Request, op operation, c caller) (context.Context, error) {
	values := r.Header.Values(headerIdempotencyKey)
	if len(values) == 0 || !op.supportsIdempotencyKey() || c.token.ID == "" {
		return ctx, nil
	}
	key := strings.TrimSpace(values[0])
	if inner, ok := strings.CutPrefix(key, `"`); ok { // a structured field string (RFC 9651)
		key, _ = strings.CutSuffix(inner, `"`)
	}
	invalid := strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' || r == '"' || r == '\\' })
	if len(values) > 1 || key == "" || len(key) > fleet.MaxIdempotencyKeyLength || invalid {
		return ctx, fleet.Invalid(headerIdempotencyKey, "send one idempotency key of 1 to %d visible ASCII characters, such as a UUID", fleet.MaxIdempotencyKeyLength)
	}
	k := &idempotency{IdempotencyKey: command.IdempotencyKey{Caller: c.idempotencyScope(), Key: key, Expires: a.o.Now().UTC().Add(fleet.IdempotencyKeyTTL)}}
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
func (c caller) idempotencyScope() string {
	if c.token.Tenant != "" {
		return "tenant/" + string(c.token.Tenant)
	}
	return c.name()
}

// runIdempotent runs handler, unless the request was already applied under the same key. In that case it fills empty
// with the stored response. It checks again after an error, which may have been caused by an earlier attempt of the
// same request.
func (a *API) runIdempotent(ctx context.Context, empty any, handler func() (any, error)) (any, error) {
	k := idempotencyFrom(ctx)
	if k == nil {
		return handler()
	}
	if done, err := a.loadStoredResponse(ctx, k, empty); done || err != nil {
		return empty, err
	}
	out, err := handler()
	if err != nil {
		if done, replayErr := a.loadStoredResponse(ctx, k, empty); done {
			return empty, replayErr
		}
	}
	return out, err
}

// loadStoredResponse fills out from the idempotency record, if there is an unexpired record for k.
func (a *API) loadStoredResponse(ctx context.Context, k *idempotency, out any) (bool, error) {
	o, ok := a.view().Idempotency(k.Caller, k.Key)
	if !ok || !a.o.Now().Before(o.Expires) {
		return false, nil
	}
	if o.RequestDigest != k.Request {
		return false, fleet.NewError(fleet.ErrKeyReused, headerIdempotencyKey, "the idempotency key %q was used for another request: repeat that request unchanged, or use a new key", k.Key)
	}
	if sum := sha256.Sum256(o.Response); hex.EncodeToString(sum[:]) != o.ResponseDigest {
		return false, fleet.NewError(fleet.ErrCorrupt, headerIdempotencyKey, "the stored response for the idempotency key is corrupt")
	}
	return true, a.restore(ctx, out, o)
}

// restore rebuilds a response from an idempotency record.
func (a *API) restore(ctx context.Context, out any, o fleet.IdempotencyRecord) error {
	b, ok := out.(interface {
		restore(ctx context.Context, a *API, o fleet.IdempotencyRecord) error
	})
	if !ok {
		return fmt.Errorf("a response of type %T cannot be replayed", out)
	}
	return b.restore(ctx, a, o)
}

// secretOmittedNote replaces the secret in a replayed response.
const secretOmittedNote = "the secret was shown once at creation and is not stored; if it is lost, revoke this token and create another"

func (b *Body[T]) restore(ctx context.Context, a *API, o fleet.IdempotencyRecord) error {
	b.Replayed = "true"
	if len(o.Response) > 0 {
		if err := json.Unmarshal(o.Response, &b.Body); err != nil {
			return fmt.Errorf("decode stored response: %w", err)
		}
	}
	switch v := any(&b.Body).(type) {
	case *apiv1.HostView:
		v.Records = a.hostView(v.Host).Body.Records
	case *apiv1.CertificateView:
		var c fleet.Certificate
		if err := json.Unmarshal(o.Response, &c); err != nil {
			return fmt.Errorf("decode stored response: %w", err)
		}
		*v = a.fullView(c)
	case *apiv1.Settled:
		*v = a.settle(ctx, o.Index)
	case *apiv1.KEKStatus:
		*v = a.kekStatus(ctx)
	case *apiv1.UserRevoked:
		v.Settled = a.settle(ctx, o.Index)
	case *apiv1.ReleaseKey:
		if releaseKeys, err := a.releaseKeys(); err == nil && len(releaseKeys) > 0 {
			*v = releaseKeys[0]
		}
	case *apiv1.TokenCreated:
		v.Note = secretOmittedNote
	case *apiv1.IntegrationCreated:
		if v.Kind == fleet.IntegrationWebhook {
			v.Note = "the secret was shown once and cannot be shown again; if it is lost, run 'fleetctl integration set " + string(v.ID) + " --rotate-secret'"
		}
	case *apiv1.JoinTokenCreated:
		v.Note = secretOmittedNote
	}
	return nil
}

// describeIdempotency adds the idempotency headers to the OpenAPI document.
func (a *API) describeIdempotency(op operation) {
	if !op.supportsIdempotencyKey() {
		return
	}
	spec := operationOf(a.huma.OpenAPI().Paths[op.path], op.method)
	length := fleet.MaxIdempotencyKeyLength
	spec.Parameters = append(spec.Parameters, &huma.Param{
		Name: headerIdempotencyKey, In: "header", Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &length}, Example: "8e03978e-40d5-43dd-bc93-6894a57f9324",
		Description: "Makes the request safe to retry: repeats with the same key within 24 hours apply the change only " +
			"once. Reusing the key for a different request returns 422.",
	})
	for status, res := range spec.Responses {
		if status < "3" {
			setHeader(res, headerReplayed, "Set to true if the change was already applied with the same key and the response is a replay.")
		}
	}
}
