package mask

import (
	"encoding/base64"
	"regexp"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

const (
	// minSecret is the minimum length of a value that is searched for inside other values.
	minSecret = 4
	// maxSecrets limits the values that are searched for. If a request has more, everything is hidden.
	maxSecrets = 256
	// maxWork limits the cost of searching one text, as its length times the number of secrets.
	maxWork = 2 << 20
	// maxPoints and maxPointName limit the result of Points.
	maxPoints    = 64
	maxPointName = 128
)

// Apply collects the sensitive values of r and returns a Masker that hides them.
func (s *Set) Apply(r *request.Request) *Masker {
	m := &Masker{set: s, request: r, shortSecrets: map[string]bool{}, hiddenBy: map[string]string{}}
	if s == nil {
		return m
	}
	for _, p := range r.Problems() {
		if p.Reason != request.ReasonAmbiguousPath { // an ambiguous path is still parsed
			m.unparsed = append(m.unparsed, p.Point)
		}
	}
	rules := s.active(r)
	for _, c := range rules {
		switch {
		case c.pattern == nil && c.name != "":
			m.named = append(m.named, c)
		case c.pattern != nil && c.name == "" && len(c.point) == 0:
			m.patterns = append(m.patterns, c.pattern)
		}
	}
	secrets := map[string]bool{}
	m.indexNames(r)
	m.addVariables(r)
	m.collectNamed(r, secrets)
	m.collectLabeled(r, secrets)
	m.collectPath(r, secrets)
	for _, c := range rules {
		m.collectRule(r, c, secrets)
	}
	if user := userinfo(r.Input().URI); user != "" {
		secrets[user] = true
		if _, password, ok := strings.Cut(user, ":"); ok {
			secrets[password] = true
		}
	}
	m.indexSecrets(secrets)
	return m
}

// collectNamed collects the values with a sensitive name, and the credentials inside the other values.
func (m *Masker) collectNamed(r *request.Request, secrets map[string]bool) {
	form, document := false, false
	for i, v := range r.All() {
		if v.Point[0][0] == "post" && len(v.Point) > 1 {
			form = form || v.Point[1][0] == "form_urlencoded"
			document = document || v.Point[1][0] == "json_doc" || v.Point[1][0] == "xml"
		}
		if p, ruleID := m.sensitiveAt(v.Point); p != nil {
			m.hide(p, ruleID)
			collect(secrets, v)
		} else if !m.isRedundant(r.All(), i) {
			m.collectText(v.Value, secrets, 2)
		}
	}
	m.misread = form && document
}

// isRedundant reports whether values[i] need not be searched for credentials. That is the case if other values hold all
// of its content, with more accurate boundaries.
func (m *Masker) isRedundant(values []request.Value, i int) bool {
	p := values[i].Point
	if isRoot(p, "uri") || isRoot(p, "path") || p[len(p)-1][0] == "percent" {
		return true
	}
	if i+1 == len(values) || len(values[i+1].Point) <= len(p) ||
		slices.ContainsFunc(m.unparsed, func(b fleet.Point) bool { return within(p, b) }) {
		return false
	}
	format := values[i+1].Point[len(p)][0]
	return isBody(p) || format == "json_doc" || format == "xml"
}

// collectText collects the credentials in text and, to the given depth, in its decoded fields.
func (m *Masker) collectText(text string, secrets map[string]bool, depth int) {
	if len(secrets) > 4*maxSecrets { // far more than indexSecrets accepts
		m.overflow = true
		return
	}
	if !strings.ContainsAny(text, "=:<[ %") {
		return
	}
	for i := 0; i < decodeRounds && isEncoded(text); i++ {
		text = decodeWhole(text)
	}
	found := m.credentials(text)
	for _, at := range found {
		value := strings.Trim(text[at.start:at.end], `\"' `)
		if !hasAlnum(value) || isLiteral(value) ||
			strings.HasPrefix(value, "$") && graphQLVariable.FindString(value) == value {
			continue
		}
		secrets[value], secrets[decode(value)] = true, true
		inner := text[at.start:at.end]
		for _, f := range splitFields(inner) {
			if e := (entry{f.name, strings.Trim(f.decoded(inner), `"'`)}); !isLiteral(e.value) && !m.isSensitiveLabel(e) {
				secrets[e.value] = true
			}
		}
		// An unquoted value extends to the end of the line, but the secret is often just its first word.
		if word := firstWord.FindStringSubmatch(value); word != nil {
			secrets[word[1]] = true
		}
	}
	if depth == 0 || !strings.ContainsAny(text, `%&\`) {
		return
	}
	text, fields := unwrap(replaceRanges(text, found))
	for _, f := range fields {
		if plain := f.decoded(text); plain != text[f.value.start:f.value.end] {
			m.collectText(plain, secrets, depth-1)
		}
	}
}

var firstWord = regexp.MustCompile(`^(?i:(?:bearer|basic|token) +)?([^\s;,]{4,})`)

var variableName = regexp.MustCompile(`\$(\w+)`)

// maxVariables limits the sensitive GraphQL variables of a request. If a request has more, everything is hidden.
const maxVariables = 64

// addVariables marks a GraphQL variable's name as sensitive if the variable is passed to a sensitive argument.
func (m *Masker) addVariables(r *request.Request) {
	var names []string
	for _, v := range r.All() {
		text := v.Value
		for range decodeRounds {
			names = append(names, m.sensitiveVariables(text)...)
			plain := unescape(plusToSpace(text))
			if plain == text || isBody(v.Point) {
				break
			}
			text = plain
		}
	}
	slices.Sort(names)
	if names = slices.Compact(names); len(names) > maxVariables {
		m.overflow = true
		return
	}
	for _, name := range names {
		m.named = append(m.named, rule{id: ByDefault, name: fold(name)})
	}
}

func (m *Masker) sensitiveVariables(text string) []string {
	if !strings.Contains(text, "$") || !strings.Contains(text, "{") {
		return nil
	}
	var names []string
	for _, at := range m.assignments(text) {
		if value := text[at.start:at.end]; value[0] == '{' || graphQLVariable.FindString(value) == value {
			for _, name := range variableName.FindAllStringSubmatch(value, -1) {
				names = append(names, name[1])
			}
		}
	}
	return names
}

// indexNames caches isSensitiveName for each name in r, because many values can share a long name.
func (m *Masker) indexNames(r *request.Request) {
	m.names = map[string]bool{}
	for _, v := range r.All() {
		for _, e := range v.Point {
			if _, known := m.names[e[len(e)-1]]; !known && isNamed(e) {
				m.names[e[1]] = isSensitiveName(e[1])
			}
		}
	}
}

// siblings are the children of one object, element, list or form.
type siblings struct {
	entries []entry
	points  []fleet.Point
}

// groupSiblings returns the values of r grouped by parent. It rebuilds the tree of the request from their points.
func groupSiblings(r *request.Request) []siblings {
	type edge struct {
		parent            int
		kind, name, index string
	}
	groups, nodes := []siblings{{}}, map[edge]int{}
	for _, v := range r.All() {
		parent := 0
		for i := 0; i < len(v.Point) && v.Point[len(v.Point)-1][0] != "pollution"; i++ {
			e := v.Point[i]
			step, child := edge{parent: parent, kind: e[0], name: e[len(e)-1]}, entry{}
			if isNamed(e) {
				child.name = e[1]
				if i+1 < len(v.Point) && v.Point[i+1][0] == "array" && e[0] != "hash" || isRepeatedElement(v.Point, i) {
					i++
					step.index = v.Point[i][1]
				}
			}
			if _, known := nodes[step]; !known {
				nodes[step], groups = len(groups), append(groups, siblings{})
				if i == len(v.Point)-1 {
					child.value = v.Value
				}
				if g := &groups[parent]; e[0] == "array" || isNamed(e) && e[0] != "header" && e[0] != "cookie" {
					g.entries, g.points = append(g.entries, child), append(g.points, v.Point[:i+1])
				}
			}
			parent = nodes[step]
		}
	}
	return groups
}

// isRepeatedElement reports whether p[i] is an XML element that shares its name with a sibling.
func isRepeatedElement(p fleet.Point, i int) bool {
	if i+1 == len(p) || p[i+1][0] != "array" {
		return false
	}
	for _, e := range slices.Backward(p[:i]) {
		if len(e) == 1 {
			return e[0] == "xml"
		}
	}
	return false
}

// collectLabeled collects the values that a sibling labels with a sensitive name, as in
// {"name":"password","value":"x"}.
func (m *Masker) collectLabeled(r *request.Request, secrets map[string]bool) {
	var found []fleet.Point
	for _, g := range groupSiblings(r) {
		values := m.labeled(g.entries)
		for _, i := range values {
			found = append(found, g.points[i])
		}
		for i, e := range g.entries {
			// A label in an XML attribute hides the whole element. A label in a list item hides the whole item if the
			// item has no recognizable value field.
			p := g.points[i][:len(g.points[i])-1]
			isItem := len(values) == 0 && len(p) > 0 && p[len(p)-1][0] == "array" &&
				slices.Contains([]string{"name", "key", "field"}, fold(e.name))
			if len(p) > 0 && (isItem || strings.HasPrefix(e.name, "@")) && m.isSensitiveLabel(e) {
				found = append(found, p)
			}
		}
	}
	if len(found) > maxSecrets {
		m.overflow = true
		return
	}
	for _, p := range found {
		m.hide(p, ByDefault)
		for _, v := range r.All() {
			if within(v.Point, p) && !m.isSensitiveLabel(entry{v.Name, v.Value}) {
				collect(secrets, v)
			}
		}
	}
}

// collectPath collects the secret segments of the path, and the credentials in its base64 parts.
func (m *Masker) collectPath(r *request.Request, secrets map[string]bool) {
	path := m.rawPath()
	var hidden []string
	for _, at := range m.secretSegments(path) {
		segment := path[at.start:at.end]
		secrets[segment], secrets[decode(segment)] = true, true
		hidden = append(hidden, decode(segment))
	}
	if len(hidden) > maxSecrets {
		m.overflow = true
		return
	}
	// A document in the path is split at its slashes, which are not field boundaries. All its segments are hidden.
	document := documentStart(path)
	plain := strings.Split(path[:document], "/")
	for _, v := range r.All() {
		if !isSegment(v.Point) {
			continue
		}
		// The last segment is split at its dot, so a value can be part of a segment.
		if document < len(path) && !slices.Contains(plain, v.Value) || slices.ContainsFunc(hidden, func(s string) bool {
			return s == v.Value || strings.HasPrefix(s, v.Value+".") || strings.HasSuffix(s, "."+v.Value)
		}) {
			m.hide(v.Point[:1], ByDefault)
		}
	}
	// Standard base64 can contain slashes, so one encoded text can span segments.
	for _, run := range base64Runs(decode(path)) {
		for offset := range min(4, len(run)) {
			for _, text := range printableRuns(decodeBase64(run[offset:]), minReadable) {
				m.collectText(text, secrets, 0)
			}
		}
	}
}

func isLiteral(s string) bool { return s == "true" || s == "false" || s == "null" }

// collectRule collects the values that a tenant's rule hides.
func (m *Masker) collectRule(r *request.Request, c rule, secrets map[string]bool) {
	for _, v := range c.values(r) {
		if c.pattern == nil {
			if c.name == "" { // otherwise collectNamed has already hidden it
				m.hide(v.Point, string(c.id))
				collect(secrets, v)
			}
			continue
		}
		for _, text := range []string{v.Value, v.Raw} {
			for _, found := range c.pattern.FindAllString(text, maxSecrets+1) {
				secrets[found] = true
				if len(found) < minSecret { // too short to search for
					m.hide(v.Point, string(c.id))
				} else {
					m.hidePart(v.Point, string(c.id))
				}
			}
		}
	}
}

func (m *Masker) hide(p fleet.Point, ruleID string) {
	if key := "h" + request.PointString(p); m.hiddenBy[key] == "" {
		m.hiddenBy[key], m.hiddenBy[request.PointString(p)] = ruleID, ruleID
		m.hidden = append(m.hidden, p)
	}
}

func (m *Masker) hidePart(p fleet.Point, ruleID string) {
	if key := "t" + request.PointString(p); m.hiddenBy[key] == "" {
		m.hiddenBy[key] = ruleID
		if m.hiddenBy[request.PointString(p)] == "" {
			m.hiddenBy[request.PointString(p)] = ruleID
		}
		m.partial = append(m.partial, p)
	}
}

// collect adds the secrets in v: its raw and decoded value, and the credentials of an Authorization header. JWT headers
// and JSON literals are skipped, because they are not specific to a request.
func collect(secrets map[string]bool, v request.Value) {
	if slices.ContainsFunc(v.Point, func(e []string) bool { return len(e) == 2 && e[1] == "jwt_header" }) ||
		isLiteral(v.Raw) {
		return
	}
	for _, s := range []string{v.Raw, v.Value} {
		secrets[s] = true
		secrets[strings.TrimSpace(s)] = true
		secrets[strings.Trim(s, `"`)] = true
	}
	scheme, credentials, ok := strings.Cut(strings.TrimSpace(v.Value), " ")
	if v.Point[0][0] != "header" || !ok {
		return
	}
	credentials = strings.TrimSpace(credentials)
	secrets[credentials] = true
	if !strings.EqualFold(scheme, "Basic") {
		return
	}
	if plain, err := base64.StdEncoding.DecodeString(credentials); err == nil {
		secrets[string(plain)] = true
		_, password, _ := strings.Cut(string(plain), ":")
		secrets[password] = true
	}
}

// indexSecrets prepares the search for secrets.
func (m *Masker) indexSecrets(secrets map[string]bool) {
	seen := map[string]bool{}
	for s := range secrets {
		s = fold(s)
		if s == "" || seen["="+s] {
			continue
		}
		seen["="+s] = true
		if len(s) < minSecret {
			m.shortSecrets[s] = true
			continue
		}
		m.secrets = append(m.secrets, s)
	}
	if len(m.secrets) > maxSecrets {
		m.overflow = true
		return
	}
	// Encode the original value, because base64 is case-sensitive.
	for s := range secrets {
		if len(s) < minSecret {
			continue
		}
		for _, v := range encodings(s) {
			if v = fold(v); len(v) >= minSecret && !seen[v] {
				seen[v] = true
				m.variants = append(m.variants, v)
			}
		}
	}
	slices.Sort(m.secrets)
	slices.Sort(m.variants)
}

// patternMatches returns the spans of text that the tenant's patterns match.
func (m *Masker) patternMatches(text string) []span {
	var spans []span
	for _, re := range m.patterns {
		for _, at := range re.FindAllStringIndex(text, -1) {
			if text[at[0]:at[1]] != Hidden && at[1] > at[0] {
				spans = append(spans, span{at[0], at[1]})
			}
		}
	}
	return spans
}

// userinfo returns the user:password part of an absolute request target.
func userinfo(uri string) string {
	_, rest, ok := strings.Cut(uri, "://")
	if !ok {
		return ""
	}
	if i := strings.IndexAny(rest, "/?#"); i >= 0 {
		rest = rest[:i]
	}
	if i := strings.LastIndexByte(rest, '@'); i >= 0 {
		return rest[:i]
	}
	return ""
}
