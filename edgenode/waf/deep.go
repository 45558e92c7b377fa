package waf

import (
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/corazawaf/coraza/v3/types"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Each argument costs about as much time as a small request.
const (
	// maxArguments limits the arguments that Coraza reads from a query or a body.
	maxArguments = 1000
	// maxDeep limits the arguments that addDeep adds. It is the parser's own limit on values.
	maxDeep = 4096
	// maxDeepPlain limits those among them that are plain text.
	maxDeepPlain = 500
)

// deepName begins the names of arguments that hold decoded values; the place in Request.All follows, or deepBody.
const (
	deepName = "decoded."
	deepBody = "post"
)

// addDeep adds what values hold in another encoding: an attack in base64, in a token, in JSON within a form, in a GraphQL
// argument or in a message of gRPC is the same attack. Headers and parts of the path that are for the application are
// arguments too, and so are the fields of JSON that Coraza leaves out because there are so many. They count apart from the
// request's own, so that a form does not seem longer than it is. It reports whether there was room for all that an attack may be in.
func addDeep(tx types.Transaction, r *request.Request, bodyLimit int) bool {
	// Plain text has a budget of its own, so that it cannot displace the values in which most attacks are found.
	var punctuated, sent, prose, words []deep
	seen := map[string]bool{}
	add := func(name, value string) {
		switch {
		case !isPlain(value):
			punctuated = append(punctuated, deep{name, value})
		case seen[value]:
		case !isWord(value):
			seen[value] = true
			prose = append(prose, deep{name, value})
		case !isNumeric(value):
			seen[value] = true
			words = append(words, deep{name, value})
		}
	}
	kind := mediaType(r.Input().Header)
	counted := strings.HasSuffix(kind, "json") || !parsedByCoraza(kind)
	fields := 0
	for i, v := range r.All() {
		name := strconv.Itoa(i)
		field := counted && v.Point[0][0] == "post" && len(v.Point) > 1
		if field {
			fields++
		}
		switch {
		case isDecoded(v):
			add(name, v.Value)
		case isSent(v):
			sent = append(sent, deep{name, v.Value})
		case field && fields > maxArguments:
			add(name, v.Value)
			for _, e := range v.Point {
				if e[0] == "hash" && !seen[e[1]] {
					add(name, e[1])
					seen[e[1]] = true
				}
			}
		}
	}
	if isProtobuf(kind) {
		body := r.Input().Body
		for _, text := range protobufTexts(unwrapGRPCWeb(kind, body[:min(len(body), bodyLimit)], bodyLimit)) {
			add(deepBody, text)
		}
	}
	plain := slices.Concat(prose, words)
	all := slices.Concat(sent, punctuated, plain[:min(len(plain), maxDeepPlain)])
	for _, d := range all[:min(len(all), maxDeep)] {
		tx.AddPathRequestArgument(deepName+d.name, d.value)
	}
	return len(all) <= maxDeep && len(plain) <= maxDeepPlain
}

// deep is an argument that holds value, without deepName.
type deep struct{ name, value string }

// isPlain reports whether s consists of letters, digits and the punctuation of names, dates and e-mail addresses.
func isPlain(s string) bool {
	return !strings.Contains(s, "..") && !strings.ContainsFunc(s, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(" .,:@+-_", r)
	})
}

// isWord reports whether s is a number or one word, such as an id or a name.
func isWord(s string) bool {
	for i := range len(s) {
		switch c := s[i]; {
		case c >= '0' && c <= '9', c|0x20 >= 'a' && c|0x20 <= 'z', c == '-', c == '_':
		case c == '.' && i > 0 && i+1 < len(s) && isDigit(s[i-1]) && isDigit(s[i+1]):
		default:
			return false
		}
	}
	return true
}

// isNumeric reports whether a word is a decimal or hexadecimal number or a UUID, in which no rule finds an attack.
func isNumeric(word string) bool { return strings.Trim(word, "0123456789abcdefABCDEF.-") == "" }

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// isDecoded reports whether v was in another encoding, or in a format within another, that Coraza does not read.
func isDecoded(v request.Value) bool {
	if v.Value == "" {
		return false
	}
	for i, e := range v.Point {
		switch e[0] {
		case "base64", "jwt_payload", "jwt_header", "gzip", "gql":
			return true
		case "json_doc", "xml", "percent":
			if i > 1 || v.Point[0][0] != "post" {
				return true
			}
		case "hash":
			if e[1] == "#doctype" || i > 1 && v.Point[1][0] == "xml" && strings.HasPrefix(e[1], "@") { // CRS 4.25.0 skips attributes
				return true
			}
		}
	}
	return false
}

// isSent reports whether v is a header or a part of the path that is for the application, and may hold more than a word.
func isSent(v request.Value) bool {
	switch p := v.Point; p[0][0] {
	case "path", "action_name":
	case "header":
		if len(p) > 1 || !customHeader(p[0][1]) {
			return false
		}
	default:
		return false
	}
	return strings.ContainsFunc(v.Value, isSpecial)
}

// isSpecial reports whether r is in no word, number, date, path, type or URL without a query.
func isSpecial(r rune) bool {
	return (r < '0' || r > '9') && (r|0x20 < 'a' || r|0x20 > 'z') && !strings.ContainsRune("-_.,/: +=?&#~@", r)
}

// customHeader reports whether what the header holds is for the application. The values of the others have a grammar, in
// which quotes, semicolons and parentheses are usual.
func customHeader(name string) bool {
	return name == "REFERER" || strings.HasPrefix(name, "X-") && !slices.Contains(plainHeaders, name)
}

// plainHeaders begin with X- and belong to the protocol all the same.
var plainHeaders = []string{"X-FORWARDED-FOR", "X-FORWARDED-HOST", "X-FORWARDED-PROTO", "X-REQUESTED-WITH", "X-CSRF-TOKEN", "X-XSRF-TOKEN"}

// deepValue is the value that addDeep added as name.
func deepValue(r *request.Request, name string) ([]request.Value, bool) {
	place, found := strings.CutPrefix(strings.ToLower(name), deepName)
	if !found {
		return nil, false
	}
	if place == deepBody {
		return r.At(fleet.Point{{"post"}}), true
	}
	i, err := strconv.Atoi(place)
	if all := r.All(); err == nil && i >= 0 && i < len(all) {
		return all[i : i+1 : i+1], true
	}
	return nil, false
}
