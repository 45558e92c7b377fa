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

// Limits on the number of arguments. Inspecting one argument takes about as long as inspecting a small request.
const (
	// maxArguments limits the arguments that Coraza reads from a query or a body.
	maxArguments = 1000
	// maxDecoded limits the arguments that addDecodedArguments adds. It equals the parser's limit on values.
	maxDecoded = 4096
	// maxDecodedPlain limits the added arguments that are plain text.
	maxDecodedPlain = 500
)

// decodedPrefix starts the names of added arguments. It is followed by an index into Request.All, or by decodedBody.
const (
	decodedPrefix = "decoded."
	decodedBody   = "post"
)

// addDecodedArguments adds values that Coraza does not see as arguments: the content of base64, JWTs, JSON inside
// forms, GraphQL arguments and gRPC messages, application headers, path segments, and JSON fields beyond Coraza's
// limit. They do not count toward the request's argument limit. It reports whether all values that may contain an
// attack were added.
func addDecodedArguments(tx types.Transaction, r *request.Request, bodyLimit int) bool {
	// Plain text has a separate budget, so that it cannot displace the values in which most attacks are found.
	var punctuated, inputs, prose, words []decodedArgument
	seen := map[string]bool{}
	add := func(name, value string) {
		switch {
		case !isPlain(value):
			punctuated = append(punctuated, decodedArgument{name, value})
		case seen[value]:
		case !isWord(value):
			seen[value] = true
			prose = append(prose, decodedArgument{name, value})
		case !isNumeric(value):
			seen[value] = true
			words = append(words, decodedArgument{name, value})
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
		case isApplicationInput(v):
			inputs = append(inputs, decodedArgument{name, v.Value})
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
			add(decodedBody, text)
		}
	}
	plain := slices.Concat(prose, words)
	all := slices.Concat(inputs, punctuated, plain[:min(len(plain), maxDecodedPlain)])
	for _, d := range all[:min(len(all), maxDecoded)] {
		tx.AddPathRequestArgument(decodedPrefix+d.name, d.value)
	}
	return len(all) <= maxDecoded && len(plain) <= maxDecodedPlain
}

// decodedArgument is an argument to add. Its name does not include decodedPrefix.
type decodedArgument struct{ name, value string }

// isPlain reports whether s consists of letters, digits and the punctuation of names, dates and e-mail addresses.
func isPlain(s string) bool {
	return !strings.Contains(s, "..") && !strings.ContainsFunc(s, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(" .,:@+-_", r)
	})
}

// isWord reports whether s is a number or a single word, such as an ID or a name.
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

// isNumeric reports whether word is a decimal number, a hexadecimal number or a UUID. No rule matches such values.
func isNumeric(word string) bool { return strings.Trim(word, "0123456789abcdefABCDEF.-") == "" }

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// isDecoded reports whether v comes from an encoding or a nested format that Coraza does not parse.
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
			// CRS 4.25.0 does not inspect XML attributes
			if e[1] == "#doctype" || i > 1 && v.Point[1][0] == "xml" && strings.HasPrefix(e[1], "@") {
				return true
			}
		}
	}
	return false
}

// isApplicationInput reports whether v is a path segment or an application header that contains special characters.
func isApplicationInput(v request.Value) bool {
	switch p := v.Point; p[0][0] {
	case "path", "action_name":
	case "header":
		if len(p) > 1 || !isApplicationHeader(p[0][1]) {
			return false
		}
	default:
		return false
	}
	return strings.ContainsFunc(v.Value, isSpecial)
}

// isSpecial reports whether r is unusual in words, numbers, dates, paths, media types and URLs.
func isSpecial(r rune) bool {
	return (r < '0' || r > '9') && (r|0x20 < 'a' || r|0x20 > 'z') && !strings.ContainsRune("-_.,/: +=?&#~@", r)
}

// isApplicationHeader reports whether the application interprets the header's value. Standard headers have a grammar in
// which quotes, semicolons and parentheses are common.
func isApplicationHeader(name string) bool {
	return name == "REFERER" || strings.HasPrefix(name, "X-") && !slices.Contains(protocolHeaders, name)
}

// protocolHeaders start with X- but are not application headers.
var protocolHeaders = []string{
	"X-FORWARDED-FOR", "X-FORWARDED-HOST", "X-FORWARDED-PROTO", "X-REQUESTED-WITH", "X-CSRF-TOKEN", "X-XSRF-TOKEN",
}

// decodedValue returns the value that addDecodedArguments added under name.
func decodedValue(r *request.Request, name string) ([]request.Value, bool) {
	index, found := strings.CutPrefix(strings.ToLower(name), decodedPrefix)
	if !found {
		return nil, false
	}
	if index == decodedBody {
		return r.At(fleet.Point{{"post"}}), true
	}
	i, err := strconv.Atoi(index)
	if all := r.All(); err == nil && i >= 0 && i < len(all) {
		return all[i : i+1 : i+1], true
	}
	return nil, false
}
