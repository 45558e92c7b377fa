package mask

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Masker hides the sensitive values of one request in text about that request. It is immutable and safe for concurrent
// use. Always mask before truncating, because a partial secret is not recognized.
type Masker struct {
	set     *Set
	request *request.Request
	// named and patterns come from the tenant's rules that apply to the request. They match at any position.
	named    []rule
	patterns []*regexp.Regexp
	// hidden lists the fully masked points, partial the partly masked points, and unparsed the parents that were not
	// parsed.
	hidden, partial, unparsed []fleet.Point
	// names holds isSensitiveName for the names in the request.
	names map[string]bool
	// hiddenBy maps a point to the ID of the rule that hides it, or to ByDefault.
	hiddenBy map[string]string
	// secrets holds the case-folded values, and variants those values with their encodings. shortSecrets holds the
	// values that are too short to search for inside others.
	secrets, variants []string
	shortSecrets      map[string]bool
	// overflow reports that there are too many secrets to search for.
	overflow bool
	// misread reports that the body is JSON or XML but was also parsed as a form. The form fields are then arbitrary
	// fragments of the document.
	misread bool
}

// hidesAll reports whether the entire request must be hidden.
func (m *Masker) hidesAll() bool { return m.set == nil || m.overflow }

// unsearchable reports that text must be hidden because it cannot be searched for secrets within the work limit.
func (m *Masker) unsearchable(text string) bool {
	return m.hidesAll() || len(text)*len(m.secrets) > maxWork
}

// sensitive reports whether the default pack or a tenant's rule masks the values of name.
func (m *Masker) sensitive(name string) bool { return isSensitiveName(name) || m.isTenantName(name) }

// isTenantName reports whether a tenant's rule masks name, or a component of it as in user[name] or user.name.
func (m *Masker) isTenantName(name string) bool {
	return slices.ContainsFunc(m.named, func(r rule) bool { return r.isName(name) })
}

// sensitiveAt returns the shortest prefix of p that ends in a sensitive name, and the rule that masks it. It returns nil if
// there is none.
func (m *Masker) sensitiveAt(p fleet.Point) (fleet.Point, string) {
	if at := sensitivePrefix(p, m.names); at != nil {
		return at, ByDefault
	}
	for _, r := range m.named {
		if at := r.namedPrefix(p); at != nil {
			return at, string(r.id)
		}
	}
	return nil, ""
}

// sensitivePrefix returns the shortest prefix of p that ends in a name of the default pack, or nil. known
// caches isSensitiveName.
func sensitivePrefix(p fleet.Point, known map[string]bool) fleet.Point {
	for i, e := range p {
		if len(e) != 2 || e[0] == "array" || e[0] == "path" {
			continue
		}
		if sensitive, ok := known[e[1]]; sensitive || !ok && isSensitiveName(e[1]) {
			return p[:i+1]
		}
	}
	return nil
}

// secretsIn returns the spans of text that are sensitive because of their context, or are known secrets.
func (m *Masker) secretsIn(text string) []span {
	spans := slices.Concat(m.occurrences(text), m.patternMatches(text))
	if len(spans) > 0 { // the rest of a partly hidden token would be too short to recognize
		spans = append(spans, randomTokens(text)...)
	}
	return slices.Concat(spans, m.secretsInURLs(text), m.credentials(text))
}

// credentials returns the spans of text that have a sensitive name or the shape of a credential.
func (m *Masker) credentials(text string) []span {
	return slices.Concat(m.assignments(text), m.sensitiveFields(text, splitFields(text)), findShapes(credentialShapes, text))
}

// String masks the secrets in text. It keeps the other fields of a structured text, so use Excerpts for the values of a
// request.
func (m *Masker) String(text string) string {
	if text == "" {
		return ""
	}
	if m.unsearchable(text) || m.shortSecrets[fold(text)] {
		return Hidden
	}
	random := slices.DeleteFunc(randomTokens(text), func(s span) bool { return isEncodedCommand(text[s.start:s.end]) })
	out := replaceRanges(text, slices.Concat(m.secretsIn(text), findShapes(valueShapes, text), random))
	if m.leaks(out) {
		return Hidden
	}
	return out
}

// Value masks text, the value at p, and returns all that excerpts could reveal of it. The fields of a structured value
// are hidden, because an excerpt shows a field only if that field matched.
func (m *Masker) Value(p fleet.Point, text string) string {
	switch {
	case text == "":
		return ""
	case m.hidesAll():
		return Hidden
	case isRoot(p, "path"):
		return m.String(decode(m.Path(m.rawPath())))
	case m.withholds(p) || m.unsearchable(text):
		return Hidden
	}
	if source := m.beforePercent(request.Value{Point: p}); source.Value != "" || strings.HasPrefix(text, gzipMagic) {
		return Hidden
	}
	text, _ = unwrap(text)
	text = replaceRanges(text, m.secretsIn(text))
	return m.String(withoutFields(text))
}

// rawPath returns the path of the request as it was sent.
func (m *Masker) rawPath() string {
	for _, v := range m.request.All() {
		if isRoot(v.Point, "path") {
			return v.Raw
		}
	}
	return ""
}

// Hides reports whether the value at p is hidden entirely. That is the case if its name is sensitive, a rule hides it,
// it contains a hidden value, or it overlaps unparsed content.
func (m *Masker) Hides(p fleet.Point) bool { return m.hides(p, true) }

// withholds reports whether the value at p must not appear in an excerpt. Unlike Hides, it allows a text that contains
// a JWT with hidden claims, because String removes the JWT.
func (m *Masker) withholds(p fleet.Point) bool {
	return isRoot(p, "uri") || isBody(p) || m.hides(p, false)
}

func (m *Masker) hides(p fleet.Point, forJWT bool) bool {
	if m.hidesAll() {
		return true
	}
	if at, _ := m.sensitiveAt(p); at != nil {
		return true
	}
	for _, h := range m.hidden {
		if within(p, h) || within(h, p) && (forJWT || len(h) == len(p) || h[len(p)][0] != "jwt") {
			return true
		}
	}
	if m.misread && len(p) > 1 && p[1][0] == "form_urlencoded" {
		return true
	}
	for _, b := range m.unparsed {
		if within(b, p) || within(p, b) {
			return true
		}
	}
	return false
}

// hidesRoot reports whether a rule hides an entire root point such as uri or path.
func (m *Masker) hidesRoot(name string) bool {
	return slices.ContainsFunc(m.hidden, func(h fleet.Point) bool { return len(h) == 1 && len(h[0]) == 1 && h[0][0] == name })
}

// maxName is the maximum length of a name that may leave the node.
const maxName = 128

// maskName masks the name of a parameter, header or field. Clients choose names, and a body with the wrong content type
// turns whole documents into names.
func (m *Masker) maskName(name string) string {
	if len(name) > maxName || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) || hasFields(name) {
		return Hidden
	}
	return m.String(name)
}

// Point returns the masked string form of p, and the masked name of the parameter at p. The names below a sensitive
// name are part of its value, so the point ends there. The name of a cookie is kept.
func (m *Masker) Point(p fleet.Point) (point, parameter string) {
	if m.hidesAll() {
		return Hidden, Hidden
	}
	if at, _ := m.sensitiveAt(p); at != nil {
		end := len(at)
		if i := slices.IndexFunc(p, func(e []string) bool { return e[0] == "cookie" }); i >= 0 {
			end = max(end, i+1)
		}
		p = p[:end]
	}
	masked := slices.Clone(p)
	for i, e := range p {
		if !isNamed(e) {
			continue
		}
		if parameter = m.maskName(e[1]); m.misread && e[0] == "form_urlencoded" {
			parameter = Hidden
		}
		masked[i] = []string{e[0], parameter}
	}
	return request.PointString(masked), parameter
}

// Points returns the sorted names of the points with masked values, such as get.password or header.COOKIE. A body that
// was not parsed appears as post.
func (m *Masker) Points() []string {
	if m.set == nil {
		return []string{Hidden}
	}
	var names []string
	points := slices.Concat(m.hidden, m.partial, m.unparsed)
	for _, p := range points[:min(len(points), maxSecrets)] {
		name, _ := m.Point(p)
		names = append(names, name[:min(len(name), maxPointName)])
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), maxPoints)]
}

// within reports whether p is at or below parent. An element of parent without a name, such as get, matches every name.
func within(p, parent fleet.Point) bool {
	if len(parent) > len(p) {
		return false
	}
	for i, e := range parent {
		if e[0] != p[i][0] || len(e) > len(p[i]) || len(e) == 2 && e[1] != p[i][1] {
			return false
		}
	}
	return true
}
