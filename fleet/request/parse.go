package request

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// DefaultLimits supplies the zero fields of a Limits.
var DefaultLimits = Limits{Depth: 24, Values: 4096, ValueBytes: 64 << 10, Inflated: 1 << 20}

func (l Limits) orDefault() Limits {
	if l.Depth <= 0 {
		l.Depth = DefaultLimits.Depth
	}
	if l.Values <= 0 {
		l.Values = DefaultLimits.Values
	}
	if l.ValueBytes <= 0 {
		l.ValueBytes = DefaultLimits.ValueBytes
	}
	if l.Inflated <= 0 {
		l.Inflated = DefaultLimits.Inflated
	}
	return l
}

// typicalValues is the number of values in a typical request, used for preallocation.
const typicalValues = 32

// Parse parses in within lim. It never fails, and records omitted content in Problems. A value longer than
// Limits.ValueBytes is retained but not parsed further.
func Parse(in Input, lim Limits) *Request {
	lim = lim.orDefault()
	r := &Request{
		in: in, lim: lim, values: make([]Value, 0, typicalValues), plain: make([]fleet.Point, 0, typicalValues),
		parsed: make([]uint16, 0, typicalValues),
	}
	b := &builder{r: r, lim: lim, reparseBudget: reparseFloor + reparseFactor*requestSize(in), inflateBudget: lim.Inflated}
	b.addRequestLine()
	b.addHeaders()
	b.addBody()
	return b.r
}

// node is a value that is being parsed.
type node struct {
	Value
	// plain is Point without the array elements that number duplicates.
	plain fleet.Point
	// media describes the content type. It is set only for the body, as sent or decompressed.
	media media
}

// child returns a node one element below n. It inherits the name of n if the element has none.
func (n node) child(raw, value string, element ...string) node {
	p := slices.Concat(n.Point, fleet.Point{element})
	plain := p
	if len(n.plain) != len(n.Point) {
		plain = slices.Concat(n.plain, fleet.Point{element})
	}
	name := n.Name
	if len(element) == 2 && element[0] != "array" && element[0] != "path" && element[0] != "jwt" {
		name = element[1]
	}
	return node{Value: Value{Point: p, Name: name, Raw: raw, Value: value}, plain: plain}
}

// isWhole reports whether n is the entire target, path or body. The caller or Limits.Inflated limits their size.
func (n *node) isWhole() bool { return n.media.isBody || len(n.Point) == 1 && len(n.Point[0]) == 1 }

func root(raw, value string, element ...string) node { return node{}.child(raw, value, element...) }

// duplicate returns n with the array index i appended, which distinguishes values that share a name.
func (n node) duplicate(i int) node {
	n.Point = slices.Concat(n.Point, fleet.Point{{"array", strconv.Itoa(i)}})
	return n
}

// Nested values are parsed again in every order of encodings, so a small request could expand into thousands of values
// of the same length. The reparsed bytes are limited to reparseFloor plus reparseFactor times the request size.
const (
	reparseFactor = 4
	reparseFloor  = 64 << 10
)

type builder struct {
	r   *Request
	lim Limits
	// reparseBudget and inflateBudget are the remaining bytes for nested parsing and for decompression.
	reparseBudget, inflateBudget int
	// want is a point whose parsers run even if detection does not select them.
	want fleet.Point
}

// wants reports whether b.want requires parsing n as f.
func (b *builder) wants(n *node, f format) bool {
	k := len(n.Point)
	if len(b.want) <= len(n.plain) {
		return false
	}
	return k < len(b.want) && b.want[k][0] == formatNames[f] && matches(b.want[:k], n.Point) ||
		b.want[len(n.plain)][0] == formatNames[f] && matches(b.want[:len(n.plain)], n.plain)
}

// requestSize returns the approximate size of the request in bytes.
func requestSize(in Input) int {
	n := len(in.URI) + len(in.Body)
	for name, values := range in.Header {
		for _, v := range values {
			n += len(name) + len(v)
		}
	}
	return n
}

// add records n and its nested values. It reports false if the limit on values or depth is reached.
func (b *builder) add(n node) bool {
	if len(b.r.values) >= b.lim.Values {
		b.addProblem(n.Point[:1], ReasonTooManyValues)
		return false
	}
	if len(n.Point) > b.lim.Depth {
		b.addProblem(n.Point[:1], ReasonTooDeep)
		return false
	}
	b.r.values = append(b.r.values, n.Value)
	b.r.plain = append(b.r.plain, n.plain)
	b.r.parsed = append(b.r.parsed, 0)
	if len(n.Value.Value) > b.lim.ValueBytes && !n.isWhole() {
		b.addProblem(n.Point, ReasonTooLong)
		return true
	}
	b.expand(&n, len(b.r.values)-1)
	return true
}

// addAll records values that share a parent, and numbers repeated names.
func (b *builder) addAll(nodes []node) {
	count := make(map[string]int, len(nodes))
	for i := range nodes {
		count[nodes[i].Name]++
	}
	duplicated := len(count) < len(nodes)
	var seen map[string]int
	for _, n := range nodes {
		if name := n.Name; duplicated && count[name] > 1 {
			if seen == nil {
				seen = map[string]int{}
			}
			n = n.duplicate(seen[name])
			seen[name]++
		}
		if !b.add(n) {
			return
		}
	}
	if duplicated {
		b.addPollution(nodes, count)
	}
}

// addPollution adds the comma-joined values of each repeated name. Some servers join duplicates in this way, which
// reassembles an attack that was split across them (HTTP parameter pollution).
func (b *builder) addPollution(nodes []node, count map[string]int) {
	type joined struct {
		first      *node
		raw, value []string
		size       int
	}
	var order []*joined
	byName := map[string]*joined{}
	for i := range nodes {
		n := &nodes[i]
		if count[n.Name] < 2 || endsWith(n, "file_name") {
			continue
		}
		j := byName[n.Name]
		if j == nil {
			j = &joined{first: n}
			byName[n.Name] = j
			order = append(order, j)
		}
		j.raw, j.value, j.size = append(j.raw, n.Raw), append(j.value, n.Value.Value), j.size+len(n.Value.Value)+1
	}
	for _, j := range order {
		if j.size > min(b.reparseBudget, b.lim.ValueBytes) {
			b.addProblem(j.first.Point, ReasonTooLong)
			continue
		}
		b.reparseBudget -= j.size
		if !b.add(j.first.child(strings.Join(j.raw, ","), strings.Join(j.value, ","), "pollution")) {
			return
		}
	}
}

// addProblem records that part of p was not parsed. To bound the number of problems, a one-element point such as get.q
// is usually recorded without its name.
func (b *builder) addProblem(p fleet.Point, reason Reason) {
	if len(p) == 1 && reason != ReasonTooLong {
		p = fleet.Point{p[0][:1]}
	}
	for _, old := range b.r.problems {
		if old.Reason == reason && equalPoints(old.Point, p) {
			return
		}
	}
	b.r.problems = append(b.r.problems, Problem{Point: p, Reason: reason})
}

// addRequestLine records the points of the request line.
func (b *builder) addRequestLine() {
	path, query := splitTarget(b.r.in.URI)
	l := Locate(path)
	b.r.query = query
	// The target is stored undecoded, because a decoded target can no longer be split or masked.
	b.add(root(b.r.in.URI, b.r.in.URI, "uri"))
	if b.r.in.PreservePath && strings.HasPrefix(path, "/") && !isSimplePath(path) {
		literal := LocateLiteral(path)
		l.Ambiguous, l.Unresolved = literal.Ambiguous, literal.Unresolved
		if literal.Forward != l.Forward {
			b.r.literal = &Request{in: b.r.in, lim: b.lim, query: query}
			(&builder{r: b.r.literal, lim: b.lim}).addPath(path, literal)
		}
	}
	b.addPath(path, l)
	if b.r.literal != nil {
		b.add(root(path, b.r.literal.Path(), "path"))
	}
	if l.Ambiguous {
		b.addProblem(fleet.Point{{"path"}}, ReasonAmbiguousPath)
	}
	b.addAll(pairs(node{}, "get", query, b.lim.Values))
}

// addPath records each reading of a path, and its segments.
func (b *builder) addPath(sent string, l Location) {
	b.r.location = l
	for _, reading := range l.Readings {
		b.add(root(sent, reading, "path"))
	}
	first := len(b.r.values)
	b.addSegments(l.Forward, nil)
	for _, reading := range l.Readings[1:] {
		b.addSegments(reading, b.r.values[first:])
	}
}

// addSegments records the segments of a path that are not in known.
func (b *builder) addSegments(path string, known []Value) {
	segments := strings.Split(strings.TrimPrefix(path, "/"), "/")
	action := segments[len(segments)-1]
	name, ext, dotted := cutLast(action, ".")
	nodes := make([]node, 0, min(len(segments), b.lim.Values+1)+1)
	for i, s := range segments[:min(len(segments)-1, b.lim.Values+1)] {
		nodes = append(nodes, root(s, unescape(s, false), "path", strconv.Itoa(i)))
	}
	nodes = append(nodes, root(name, unescape(name, false), "action_name"))
	if dotted {
		nodes = append(nodes, root(ext, unescape(ext, false), "action_ext"))
	}
	seen := make(map[string]string, len(known))
	for _, v := range known {
		seen[PointString(v.Point)] = v.Value
	}
	for _, n := range nodes {
		if known != nil {
			if v, same := seen[PointString(n.Point)]; same && v == n.Value.Value {
				continue
			}
		}
		if !b.add(n) {
			return
		}
	}
}

// addHeaders records every header under its upper-case name.
func (b *builder) addHeaders() {
	h := b.r.in.Header
	names := make([]string, 0, len(h)+1)
	for name := range h {
		names = append(names, name)
	}
	if b.r.in.Host != "" && len(h["Host"]) == 0 {
		names = append(names, "Host")
	}
	slices.Sort(names)
	for _, name := range names {
		values := h[name]
		if name == "Host" && len(values) == 0 {
			values = []string{b.r.in.Host}
		}
		var nodes []node
		for _, v := range values[:min(len(values), b.lim.Values+1)] {
			nodes = append(nodes, root(v, v, "header", strings.ToUpper(name)))
		}
		b.addAll(nodes)
	}
}

// addBody records the raw body and its parsed values.
func (b *builder) addBody() {
	if b.r.in.Truncated {
		b.addProblem(fleet.Point{{"post"}}, ReasonTruncated)
	}
	if len(b.r.in.Body) == 0 {
		return
	}
	s := string(b.r.in.Body)
	n := root(s, s, "post")
	n.media = mediaOf(b.r.in.Header)
	n.media.truncated = b.r.in.Truncated
	b.add(n)
}

// splitTarget splits a request target into path and query. It removes the scheme and authority of an absolute target.
func splitTarget(uri string) (path, query string) {
	if i := strings.Index(uri, "://"); i >= 0 && !strings.HasPrefix(uri, "/") {
		rest := uri[i+3:]
		if j := strings.IndexAny(rest, "/?"); j >= 0 {
			uri = rest[j:]
		} else {
			uri = "/"
		}
	}
	path, query, _ = strings.Cut(uri, "?")
	return path, query
}

func cutLast(s, sep string) (before, after string, found bool) {
	if i := strings.LastIndex(s, sep); i >= 0 {
		return s[:i], s[i+len(sep):], true
	}
	return s, "", false
}

// FormFields returns the first limit fields of a URL-encoded form, without parsing their values.
func FormFields(form string, limit int) []Value {
	var fields []Value
	for _, n := range pairs(node{}, "form_urlencoded", form, limit-1) {
		fields = append(fields, n.Value)
	}
	return fields
}

// pairs splits name=value pairs joined by & into nodes below parent.
func pairs(parent node, element, s string, limit int) []node {
	var nodes []node
	for pair := range strings.SplitSeq(s, "&") {
		if pair == "" {
			continue
		}
		name, raw, _ := strings.Cut(pair, "=")
		nodes = append(nodes, parent.child(raw, unescape(raw, true), element, unescape(name, true)))
		if len(nodes) > limit {
			break
		}
	}
	return nodes
}

// unescape decodes percent-encoding and leaves invalid escapes unchanged.
func unescape(s string, form bool) string {
	if !strings.ContainsAny(s, "%+") {
		return s
	}
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		switch {
		case s[i] == '%' && i+2 < len(s) && isHex(s[i+1]) && isHex(s[i+2]):
			out = append(out, unhex(s[i+1])<<4|unhex(s[i+2]))
			i += 2
		case s[i] == '+' && form:
			out = append(out, ' ')
		default:
			out = append(out, s[i])
		}
	}
	return string(out)
}

func isHex(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'a' && c <= 'f' || c >= 'A' && c <= 'F'
}

func unhex(c byte) byte {
	switch {
	case c <= '9':
		return c - '0'
	case c >= 'a':
		return c - 'a' + 10
	}
	return c - 'A' + 10
}

// header returns the values of a header, ignoring the case of the map keys.
func header(h http.Header, name string) []string {
	if v, ok := h[http.CanonicalHeaderKey(name)]; ok {
		return v
	}
	var found []string
	for k, v := range h {
		if strings.EqualFold(k, name) {
			found = append(found, v...)
		}
	}
	return found
}
