package usage

import (
	"cmp"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// take returns what may be told of e, and sets it to zero.
func (e *endpoint) take(method, path string) fleet.EndpointUsage {
	out := fleet.EndpointUsage{Method: method, Path: path, Requests: e.requests, OverRate: e.hasty}
	e.requests, e.hasty = 0, 0
	for _, p := range e.parameters {
		if p.clients.many() && p.use.Requests() > 0 {
			out.Parameters = append(out.Parameters, p.use)
			p.use.Numbers, p.use.Words, p.use.Texts = 0, 0, 0
		}
	}
	slices.SortFunc(out.Parameters, func(a, b fleet.ParameterUsage) int {
		return cmp.Or(cmp.Compare(b.Requests(), a.Requests()), strings.Compare(request.PointString(a.Point), request.PointString(b.Point)))
	})
	out.Parameters = out.Parameters[:min(len(out.Parameters), fleet.MaxEndpointParameters)]
	return out
}

// parameterPoint is the point at which an application takes a value: without the places in lists and among duplicates.
// Headers that do not look like credentials are no parameters, and what was decoded from a value is a part of it.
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

// named says that the names in p look like those that people give to parameters.
func named(p fleet.Point) bool {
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

// maxName bounds names, in bytes.
const maxName = 40

// isName says that a component of a path looks like a word that a programmer chose: letters, with at most two digits, as in
// v1. Dates, numbers, tokens and addresses do not.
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

type kind int

const (
	nothing kind = iota
	number
	word
	text
)

// kindOf says what kind of value s is.
func kindOf(s string) kind {
	k := nothing
	for i := range len(s) {
		switch c := s[i]; {
		case c >= '0' && c <= '9' || i == 0 && (c == '-' || c == '+') && len(s) > 1 || c == '.' && i > 0 && k == number:
			k = max(k, number)
		case c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c == '-' || c == '_':
			k = word
		default:
			return text
		}
	}
	return k
}
