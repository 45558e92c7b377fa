package waf

import (
	"regexp"
	"slices"
	"strings"

	"github.com/corazawaf/coraza/v3/types"
	"github.com/corazawaf/coraza/v3/types/variables"
	"github.com/corazawaf/libinjection-go"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// maxLookups limits the matches that are looked up per rule. A request may have a thousand matches that package request
// cannot locate.
const maxLookups = 16

// locate maps a match of the core rule set to the parsed request. Coraza's copy of a value is transformed, so masks
// would not recognize a secret in it. That copy is used only to find the match, and never leaves the node.
func locate(r *request.Request, m types.MatchedRule) mask.Match {
	matched := m.MatchedDatas()
	for _, d := range matched[:min(len(matched), maxLookups)] {
		if values := matchedValues(r, d); len(values) > 0 {
			return mask.Match{Values: values, Fragment: fragment(d), Detect: detector(m.Rule())}
		}
	}
	return mask.Match{}
}

// fragment returns the matched text that the rule logged, or else the whole transformed value.
func fragment(d types.MatchData) string {
	if data, ok := strings.CutPrefix(d.Data(), "Matched Data: "); ok {
		if text, _, _ := strings.Cut(data, " found within "); text != "" && strings.Contains(d.Value(), text) {
			return text
		}
	}
	return d.Value()
}

// detector returns the operator of a libinjection rule, which reports no position. It returns nil for other rules.
func detector(r types.RuleMetadata) func(string) bool {
	switch {
	case strings.Contains(r.Raw(), `"@detectSQLi"`):
		return func(s string) bool { found, _ := libinjection.IsSQLi(s); return found }
	case strings.Contains(r.Raw(), `"@detectXSS"`):
		return libinjection.IsXSS
	}
	return nil
}

func matchedValues(r *request.Request, d types.MatchData) []request.Value {
	key := d.Key()
	if decoded, ok := decodedValue(r, key); ok {
		return decoded
	}
	switch d.Variable() {
	case variables.Args:
		return preferExact(append(arguments(r, "get", key), arguments(r, "post", key)...), d.Value())
	case variables.ArgsGet:
		return preferExact(arguments(r, "get", key), d.Value())
	case variables.ArgsPost:
		return preferExact(arguments(r, "post", key), d.Value())
	case variables.ArgsNames:
		return namesAsValues(append(arguments(r, "get", key), arguments(r, "post", key)...))
	case variables.ArgsGetNames:
		return namesAsValues(arguments(r, "get", key))
	case variables.ArgsPostNames, variables.MultipartName, variables.FilesNames:
		return namesAsValues(arguments(r, "post", key))
	case variables.Files, variables.MultipartFilename:
		return slices.Concat(r.At(fleet.Point{{"post"}, {"multipart_all"}, {"file_name"}}))
	case variables.RequestHeaders:
		return preferExact(r.At(fleet.Point{{"header", key}}), d.Value())
	case variables.RequestHeadersNames:
		return namesAsValues(r.At(fleet.Point{{"header", key}}))
	case variables.RequestCookies:
		return preferExact(filterByName(r.At(fleet.Point{{"header", "COOKIE"}, {"cookie_all"}}), key), d.Value())
	case variables.RequestCookiesNames:
		return namesAsValues(filterByName(r.At(fleet.Point{{"header", "COOKIE"}, {"cookie_all"}}), key))
	case variables.RequestFilename, variables.RequestBasename:
		return r.At(fleet.Point{{"path"}})
	case variables.RequestURI, variables.RequestURIRaw, variables.RequestLine, variables.QueryString:
		return r.At(fleet.Point{{"uri"}})
	case variables.RequestBody, variables.XML, variables.RequestXML:
		return r.At(fleet.Point{{"post"}})
	}
	return nil
}

// arguments returns the parameters under base whose Coraza name is key, ignoring case.
func arguments(r *request.Request, base, key string) []request.Value {
	var found []request.Value
	for _, v := range r.All() {
		if v.Point[0][0] != base || base == "post" && len(v.Point) == 1 {
			continue
		}
		if strings.EqualFold(argumentName(v.Point), key) {
			found = append(found, v)
		}
	}
	return found
}

// argumentName returns Coraza's name for a parameter, such as json.a.0 for a field of a JSON body.
func argumentName(p fleet.Point) string {
	if p[0][0] == "get" {
		return p[0][1]
	}
	var name []string
	for _, e := range p[1:] {
		switch e[0] {
		case "form_urlencoded", "multipart":
			return e[1]
		case "json_doc":
			name = append(name, "json")
		case "hash", "array":
			name = append(name, e[1])
		}
	}
	return strings.Join(name, ".")
}

func filterByName(values []request.Value, name string) []request.Value {
	return slices.DeleteFunc(values, func(v request.Value) bool { return !strings.EqualFold(v.Name, name) })
}

// preferExact returns the values that equal the matched text. If a transformation left none equal, it returns all
// values.
func preferExact(values []request.Value, matched string) []request.Value {
	var found []request.Value
	for _, v := range values {
		if v.Value == matched || v.Raw == matched {
			found = append(found, v)
		}
	}
	if len(found) > 0 {
		return found
	}
	return values
}

// namesAsValues replaces each value with its name, for rules that matched the name.
func namesAsValues(values []request.Value) []request.Value {
	out := slices.Clone(values)
	for i := range out {
		out[i].Raw, out[i].Value = out[i].Name, out[i].Name
	}
	return out
}

// tagTypes maps CRS tags to attack types. If a rule has several of these tags, the first in this list is used.
var tagTypes = []struct {
	tag  string
	kind fleet.AttackType
}{
	{"attack-sqli", fleet.AttackSQLi},
	{"attack-xss", fleet.AttackXSS},
	{"attack-xxe", fleet.AttackXXE},
	{"attack-ssti", fleet.AttackSSTI},
	{"attack-ssrf", fleet.AttackSSRF},
	{"attack-rfi", fleet.AttackSSRF}, // a URL in a parameter that the server would fetch
	{"attack-lfi", fleet.AttackPTrav},
	{"attack-rce", fleet.AttackRCE},
	{"attack-injection-php", fleet.AttackRCE},
	{"attack-injection-java", fleet.AttackRCE},
	{"attack-injection-generic", fleet.AttackRCE},
	{"attack-reputation-scanner", fleet.AttackScanner},
}

// ruleTypes overrides the attack type of rules whose tags are too general.
var ruleTypes = map[int]fleet.AttackType{
	921120: fleet.AttackCRLF, 921130: fleet.AttackCRLF, 921140: fleet.AttackCRLF, 921150: fleet.AttackCRLF,
	921151: fleet.AttackCRLF, 921160: fleet.AttackCRLF, 921190: fleet.AttackCRLF,
	921200: fleet.AttackLDAPi,
	942290: fleet.AttackNoSQLi,
}

// attackType classifies a CRS rule. The default is a protocol violation.
func attackType(r types.RuleMetadata) fleet.AttackType {
	if r.Phase() >= types.PhaseResponseHeaders {
		return fleet.AttackInfoLeak
	}
	if kind, ok := ruleTypes[r.ID()]; ok {
		return kind
	}
	for _, t := range tagTypes {
		if slices.Contains(r.Tags(), t.tag) {
			return t.kind
		}
	}
	return fleet.AttackProtocol
}

var (
	messageAction = regexp.MustCompile(`msg:'([^']*)'`)
	// macro matches a macro that expands to request data, with any surrounding parentheses.
	macro = regexp.MustCompile(`\s*\(?[^()]*%\{[^}]*\}[^()]*\)?`)
)

// staticMessage returns a rule's message without the macros that expand to request data.
func staticMessage(r types.RuleMetadata) string {
	m := messageAction.FindStringSubmatch(r.Raw())
	if m == nil {
		return ""
	}
	text := m[1]
	if before, _, found := strings.Cut(text, " (%{"); found {
		return before
	}
	return strings.TrimSpace(macro.ReplaceAllString(text, ""))
}
