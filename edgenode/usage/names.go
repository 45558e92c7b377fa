package usage

import (
	"cmp"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// take returns the reportable usage of e and resets its counters.
func (e *endpoint) take(method, path string) fleet.EndpointUsage {
	out := fleet.EndpointUsage{Method: method, Path: path, Requests: e.requests, RateExceeded: e.overRate}
	e.requests, e.overRate = 0, 0
	for _, p := range e.parameters {
		if p.clients.isFull() && p.use.Requests() > 0 {
			out.Parameters = append(out.Parameters, p.use)
			p.use.Numbers, p.use.Words, p.use.Texts = 0, 0, 0
		}
	}
	slices.SortFunc(out.Parameters, func(a, b fleet.ParameterUsage) int {
		return cmp.Or(cmp.Compare(b.Requests(), a.Requests()),
			strings.Compare(request.PointString(a.Point), request.PointString(b.Point)))
	})
	out.Parameters = out.Parameters[:min(len(out.Parameters), fleet.MaxEndpointParameters)]
	return out
}

// parameterPoint returns the parameter that p refers to, without array and duplicate indexes. Headers are parameters
// only if they look like credentials. Points decoded from within a value are not parameters.
func parameterPoint(p fleet.Point) (fleet.Point, bool) {
	switch p[0][0] {
	case "get", "post":
	case "header":
		if len(p) > 1 || len(p[0]) < 2 || mask.CredentialWord(p[0][1]) == "" {
			return nil, false
		}
	default:
		return nil, false
	}
	if p[0][0] == "post" && len(p) == 1 {
		return nil, false // the whole body
	}
	out := make(fleet.Point, 0, len(p))
	for i, e := range p {
		switch e[0] {
		case "array", "pollution":
			continue
		case "get", "post", "header", "form_urlencoded", "multipart", "hash":
		case "json_doc", "xml", "gql":
			if i != 1 || p[0][0] != "post" {
				return nil, false
			}
		default:
			return nil, false
		}
		out = append(out, e)
	}
	last := out[len(out)-1]
	return out, len(last) == 2
}

// hasPlausibleNames reports whether the names in p look like parameter names rather than data.
func hasPlausibleNames(p fleet.Point) bool {
	size := 0
	for _, e := range p {
		if len(e) == 2 && !isParameterName(e[1]) {
			return false
		}
		for _, s := range e {
			size += len(s)
		}
	}
	return size <= 200
}

// maxName is the maximum length of a name, in bytes.
const maxName = 40

// isName reports whether a path segment looks like an identifier: letters with at most two digits, such as v1. Dates,
// numbers, tokens and addresses do not.
func isName(s string) bool {
	return isParameterName(s) && !strings.ContainsAny(s, "[]$:")
}

func isParameterName(s string) bool {
	digits, letters := 0, 0
	for i := range len(s) {
		switch c := s[i]; {
		case c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z':
			letters++
		case c >= '0' && c <= '9':
			digits++
		case strings.IndexByte("_-.[]$:", c) < 0:
			return false
		}
	}
	return letters > 0 && digits <= 2 && len(s) <= maxName
}

type valueKind int

const (
	kindEmpty valueKind = iota
	kindNumber
	kindWord
	kindText
)

// kindOf classifies the value s.
func kindOf(s string) valueKind {
	k := kindEmpty
	for i := range len(s) {
		switch c := s[i]; {
		case c >= '0' && c <= '9' || i == 0 && (c == '-' || c == '+') && len(s) > 1 || c == '.' && i > 0 && k == kindNumber:
			k = max(k, kindNumber)
		case c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c == '-' || c == '_':
			k = kindWord
		default:
			return kindText
		}
	}
	return k
}
