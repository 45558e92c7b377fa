package server

import (
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/fleet"
)

// queryKind defines how a query parameter takes multiple values.
type queryKind int

const (
	// queryScalar takes one value.
	queryScalar queryKind = iota + 1
	// queryList may be repeated, comma-separated or both. It is a slice field of the handler's input.
	queryList
	// queryRepeated may only be repeated, because its values can contain commas. Its field has the explode option.
	queryRepeated
)

// queryKinds returns the kind of each query parameter of an operation.
func queryKinds(spec *huma.Operation) map[string]queryKind {
	kinds := map[string]queryKind{}
	for _, p := range spec.Parameters {
		switch {
		case p.In != "query":
		case p.Schema.Type != huma.TypeArray:
			kinds[p.Name] = queryScalar
		case p.Explode != nil && *p.Explode:
			kinds[p.Name] = queryRepeated
		default:
			kinds[p.Name] = queryList
		}
	}
	return kinds
}

// normalizeQuery rejects malformed queries and repeated scalar parameters, and joins repeated list parameters with
// commas. Without it, huma would ignore malformed parameters and all values but the first.
func (op Operation) normalizeQuery(r *http.Request) (*http.Request, error) {
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, fleet.Invalid("query", "malformed query string (%v): percent-encode each value", err)
	}
	changed := false
	for _, name := range slices.Sorted(maps.Keys(q)) {
		values := q[name]
		if len(values) == 1 {
			continue
		}
		switch op.query[name] { // huma rejects unknown parameters
		case queryScalar:
			return nil, fleet.Invalid("query."+name, "%s takes one value but is given %d times", name, len(values))
		case queryList:
			q.Set(name, strings.Join(slices.DeleteFunc(values, isEmpty), ","))
			changed = true
		case queryRepeated:
			q[name] = slices.DeleteFunc(values, isEmpty) // huma skips the parameter if its first value is empty
			changed = true
		}
	}
	if !changed {
		return r, nil
	}
	return withQuery(r, q), nil
}

func isEmpty(s string) bool { return s == "" }

// withQuery returns a shallow copy of r with the given query.
func withQuery(r *http.Request, q url.Values) *http.Request {
	u := *r.URL
	u.RawQuery = q.Encode()
	out := r.WithContext(r.Context())
	out.URL = &u
	return out
}
