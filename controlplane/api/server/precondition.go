package server

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// Conditional request headers (RFC 9110, section 13).
const (
	headerIfMatch     = "If-Match"
	headerIfNoneMatch = "If-None-Match"
)

// Revisioned is an object with a revision.
type Revisioned interface{ AtRevision() uint64 }

// ETag returns the entity tag for a revision.
func ETag(revision uint64) string { return strconv.Quote(strconv.FormatUint(revision, 10)) }

type preconditionKey struct{}

// parsePrecondition parses the request's precondition. If-Match takes an ETag, or * for any revision. A PUT that must
// create the object sends If-None-Match: *.
func (op Operation) parsePrecondition(ctx huma.Context) (command.Put, error) {
	if !op.Conditional {
		return command.Put{}, nil
	}
	match, none := strings.TrimSpace(ctx.Header(headerIfMatch)), strings.TrimSpace(ctx.Header(headerIfNoneMatch))
	switch {
	case op.Method == http.MethodPut && match == "" && none == "*":
		return command.Put{Create: true}, nil
	case none != "":
		return command.Put{}, fleet.Invalid(headerIfNoneMatch, "%s requires If-Match, not If-None-Match: %.80q", op.ID, none)
	case match == "":
		return command.Put{}, fleet.NewError(fleet.ErrPreconditionRequired, headerIfMatch,
			"%s requires a precondition: send If-Match with the object's ETag, or If-Match: * to overwrite any revision%s",
			op.ID, op.createHint())
	case match == "*":
		return command.Put{}, nil
	}
	digits, quoted := strings.CutPrefix(match, `"`)
	digits, closed := strings.CutSuffix(digits, `"`)
	revision, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || revision == 0 || !quoted || !closed {
		return command.Put{}, fleet.Invalid(headerIfMatch,
			"%.80q is not a valid If-Match value: use a single quoted ETag, such as \"17\", or *", match)
	}
	return command.Put{IfRevision: revision}, nil
}

// createHint returns the If-None-Match hint for PUT operations.
func (op Operation) createHint() string {
	if op.Method == http.MethodPut {
		return "; If-None-Match: * creates a new object"
	}
	return ""
}

// Precondition returns the precondition of a conditional operation.
func Precondition(ctx context.Context) command.Put {
	put, _ := ctx.Value(preconditionKey{}).(command.Put)
	return put
}

// PreconditionFor returns the precondition for a read-modify-write of the object with metadata m. It uses the revision
// from If-Match if there is one, and m.Revision otherwise.
func PreconditionFor(ctx context.Context, m fleet.Meta) command.Put {
	put := Precondition(ctx)
	if put.IfRevision == 0 {
		put.IfRevision = m.Revision
	}
	return put
}

// maxConflictRetries limits the attempts of a read-modify-write.
const maxConflictRetries = 16

// RetryOnConflict runs a read-modify-write, retrying on concurrent modification unless the caller specified a revision.
func RetryOnConflict[T any](ctx context.Context, change func() (T, error)) (T, error) {
	for i := 1; ; i++ {
		out, err := change()
		if !errors.Is(err, fleet.ErrChanged) || Precondition(ctx).IfRevision != 0 || i == maxConflictRetries ||
			ctx.Err() != nil {
			return out, err
		}
	}
}

// describePrecondition adds the ETag and precondition headers to the OpenAPI document.
func (s *Server) describePrecondition(op Operation, output reflect.Type) {
	spec := s.specOf(op)
	if op.Conditional {
		spec.Parameters = append(spec.Parameters, &huma.Param{
			Name: headerIfMatch, In: "header", Required: op.Method != http.MethodPut,
			Schema: &huma.Schema{Type: huma.TypeString}, Example: `"17"`,
			Description: "ETag of the object as last read, or * to match any revision.",
		})
		if op.Method == http.MethodPut {
			spec.Parameters = append(spec.Parameters, &huma.Param{
				Name: headerIfNoneMatch, In: "header", Schema: &huma.Schema{Type: huma.TypeString, Enum: []any{"*"}},
				Description: "Send * instead of If-Match to create the object. The request fails if it already exists.",
			})
		}
	}
	body, ok := output.FieldByName("Body")
	if !ok || !body.Type.Implements(reflect.TypeFor[Revisioned]()) {
		return
	}
	for status, res := range spec.Responses {
		if status < "3" {
			setHeader(res, "ETag", "Revision of the object, for use in If-Match.")
		}
	}
}

func setHeader(res *huma.Response, name, description string) {
	if res.Headers == nil {
		res.Headers = map[string]*huma.Param{}
	}
	res.Headers[name] = &huma.Header{Description: description, Schema: &huma.Schema{Type: huma.TypeString}}
}
