package request

import (
	"encoding/json"
	"errors"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// format identifies a parser.
type format int

const (
	formatGzip format = iota
	formatForm
	formatMultipart
	formatJSON
	formatXML
	formatGraphQL
	formatCookie
	formatJWT
	formatBase64
	formatPercent
	numFormats
)

// formatNames are the names of the formats in points.
var formatNames = [numFormats]string{
	"gzip", "form_urlencoded", "multipart", "json_doc", "xml", "gql", "cookie", "jwt", "base64", "percent",
}

// Formats returns the names of all formats that Parse reads, as they appear in points.
func Formats() []string { return slices.Clone(formatNames[:]) }

// parser returns the functions of a format. applies detects whether a value is declared as, or looks like, the format.
// parse adds the nested values, and returns an error if the value is not in the format.
func (f format) parser() (applies func(*node) bool, parse func(*builder, node) error) {
	switch f {
	case formatGzip:
		return isGzip, parseGzip
	case formatForm:
		return isForm, parseForm
	case formatMultipart:
		return isMultipart, parseMultipart
	case formatJSON:
		return isJSON, parseJSON
	case formatXML:
		return isXML, parseXML
	case formatGraphQL:
		return isGraphQL, parseGraphQL
	case formatCookie:
		return isCookie, parseCookie
	case formatJWT:
		return isJWT, parseJWT
	case formatBase64:
		return isBase64, parseBase64
	case formatPercent:
		return isPercent, parsePercent
	case numFormats:
	}
	panic("no format") // unreachable: all formats are listed above
}

// errStop aborts a parser that reached a limit. The Problem is already recorded.
var errStop = errors.New("limit reached")

// expand parses n, the value with index at, in every detected or requested format.
func (b *builder) expand(n *node, at int) {
	parsed := false
	for f := range numFormats {
		applies, parse := f.parser()
		if !applies(n) && !b.wants(n, f) {
			continue
		}
		parsed = true
		if !b.chargeReparse(n) {
			b.addProblem(n.Point[:1], ReasonTooManyValues)
			return
		}
		b.r.parsed[at] |= 1 << f
		if err := parse(b, *n); err != nil && !errors.Is(err, errStop) && !errors.Is(err, errFormatMismatch) {
			b.addProblem(n.Point, ReasonUnparsable)
		}
		if f == formatGzip && n.media.gzip {
			return // a compressed body has no other format
		}
	}
	if n.media.isBody && !parsed {
		b.addProblem(n.Point, ReasonNoParser)
	}
}

// chargeReparse charges n to the reparse budget and reports whether it may be parsed. The body and cookies are exempt.
func (b *builder) chargeReparse(n *node) bool {
	if n.media.isBody || isCookie(n) {
		return true
	}
	if len(n.Value.Value) > b.reparseBudget {
		return false
	}
	b.reparseBudget -= len(n.Value.Value)
	return true
}

// media describes the body according to the request headers.
type media struct {
	// isBody distinguishes the body from other nodes, whose media is zero.
	isBody bool
	// encoded reports an unsupported Content-Encoding or an ambiguous Content-Type. No parser applies.
	encoded bool
	// gzip reports that the body is compressed, and truncated that its end is missing.
	gzip, truncated bool
	kind            string
	boundary        string
}

func mediaOf(h http.Header) media {
	m := media{isBody: true}
	for _, e := range header(h, "Content-Encoding") {
		switch e = strings.ToLower(strings.TrimSpace(e)); {
		case e == "identity":
		case (e == "gzip" || e == "x-gzip") && !m.gzip:
			m.gzip = true
		default:
			m.encoded = true
		}
	}
	types := header(h, "Content-Type")
	if len(types) == 0 {
		return m
	}
	// Origins disagree on duplicate Content-Type headers, so the body's type is unknown.
	m.encoded = m.encoded || len(types) > 1
	kind, params, err := mime.ParseMediaType(types[0])
	if err != nil && !errors.Is(err, mime.ErrInvalidMediaParameter) {
		kind, _, _ = strings.Cut(types[0], ";")
	}
	m.kind, m.boundary = strings.ToLower(strings.TrimSpace(kind)), params["boundary"]
	return m
}

func isForm(n *node) bool {
	if !n.media.isBody || n.media.encoded {
		return false
	}
	return n.media.kind == "application/x-www-form-urlencoded" || n.media.kind == "" && strings.Contains(n.Raw, "=")
}

func parseForm(b *builder, n node) error {
	b.addAll(pairs(n, "form_urlencoded", n.Value.Value, b.lim.Values))
	// A body with control characters is not really a form, so its names and values are unreliable.
	if strings.ContainsFunc(strings.TrimRight(n.Value.Value, "\r\n"), func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return errors.New("control character in a form")
	}
	return nil
}

func isMultipart(n *node) bool {
	return n.media.isBody && !n.media.encoded && n.media.kind == "multipart/form-data"
}

func parseMultipart(b *builder, n node) error {
	if n.media.boundary == "" {
		return errors.New("no boundary")
	}
	var nodes []node
	defer func() { b.addAll(nodes) }()
	for r := multipart.NewReader(strings.NewReader(n.Raw), n.media.boundary); len(nodes) <= b.lim.Values; {
		part, err := r.NextRawPart()
		if errors.Is(err, io.EOF) && len(nodes) > 0 {
			return nil
		}
		if err != nil {
			return err
		}
		_, params, err := mime.ParseMediaType(part.Header.Get("Content-Disposition"))
		name, named := params["name"]
		if err != nil || !named || part.Header.Get("Content-Transfer-Encoding") != "" {
			return errors.New("part without a name, or encoded")
		}
		content, err := io.ReadAll(part)
		if err != nil {
			return err
		}
		if file, ok := params["filename"]; ok {
			nodes = append(nodes, n.child(file, file, "multipart", name).child(file, file, "file_name"))
			continue
		}
		nodes = append(nodes, n.child(string(content), string(content), "multipart", name))
	}
	return nil
}

func isJSON(n *node) bool {
	if n.media.encoded || n.isWhole() && !n.media.isBody || n.Point[0][0] == "path" {
		return false
	}
	if isJSONType(n.media.kind) {
		return true
	}
	s := strings.TrimLeft(n.Value.Value, " \t\r\n")
	return s != "" && (s[0] == '{' || s[0] == '[') && (n.media.truncated || json.Valid([]byte(s)) || isJSONSequence(n))
}

// isJSONSequence reports whether n is a body that starts with a JSON document but is not declared as JSON. More
// documents may follow, as in NDJSON.
func isJSONSequence(n *node) bool {
	return n.media.isBody && !isJSONType(n.media.kind) &&
		json.NewDecoder(strings.NewReader(n.Value.Value)).Decode(new(json.RawMessage)) == nil
}

func isJSONType(kind string) bool {
	return kind == "application/json" || kind == "text/json" || strings.HasSuffix(kind, "+json")
}

func parseJSON(b *builder, n node) error {
	// Parse the prefix of a truncated body, so that padding cannot hide an attack.
	truncated := n.media.truncated
	if !truncated && !json.Valid([]byte(n.Value.Value)) && !isJSONSequence(&n) {
		return errors.New("not json")
	}
	dec := json.NewDecoder(strings.NewReader(n.Value.Value))
	dec.UseNumber()
	d := jsonDoc{b: b, dec: dec, text: n.Value.Value, truncated: truncated}
	// All documents of a sequence have the same point, so that a rule or mask for a field applies to each of them.
	for {
		if err := d.value(n.child("", "", "json_doc")); err != nil {
			return err
		}
		if strings.TrimLeft(d.text[dec.InputOffset():], " \t\r\n") == "" {
			return nil
		}
	}
}

// jsonDoc walks a JSON document. Limits.Depth bounds the recursion.
type jsonDoc struct {
	b    *builder
	dec  *json.Decoder
	text string
	// truncated reports that the end of the document is missing.
	truncated bool
}

// value reads one value and adds its leaves at or below n.
func (d *jsonDoc) value(n node) error {
	if len(n.Point) > d.b.lim.Depth {
		d.b.addProblem(n.Point[:1], ReasonTooDeep)
		return errStop
	}
	start := d.dec.InputOffset()
	token, err := d.dec.Token()
	if err != nil {
		if d.truncated {
			d.addTruncatedString(n, d.text[start:])
		}
		return err
	}
	delim, nested := token.(json.Delim)
	if !nested {
		n.Raw = strings.TrimLeft(d.text[start:d.dec.InputOffset()], ",: \t\r\n")
		n.Value.Value = n.Raw
		if s, ok := token.(string); ok {
			n.Value.Value = s
		}
		if !d.b.add(n) {
			return errStop
		}
		return nil
	}
	for i := 0; d.dec.More(); i++ {
		element := []string{"array", strconv.Itoa(i)}
		if delim == '{' {
			key, err := d.dec.Token()
			if err != nil {
				return err
			}
			name, _ := key.(string)
			element = []string{"hash", name}
		}
		if err := d.value(n.child("", "", element...)); err != nil {
			return err
		}
	}
	_, err = d.dec.Token()
	return err
}

// addTruncatedString adds the available prefix of an unterminated string.
func (d *jsonDoc) addTruncatedString(n node, rest string) {
	n.Raw = strings.TrimLeft(rest, ",: \t\r\n")
	if !strings.HasPrefix(n.Raw, `"`) {
		return
	}
	n.Value.Value = n.Raw[1:]
	const longestEscape = len(`\u0000`)
	for trim := range min(longestEscape, len(n.Raw)) {
		if json.Unmarshal([]byte(n.Raw[:len(n.Raw)-trim]+`"`), &n.Value.Value) == nil {
			break
		}
	}
	d.b.add(n)
}

func isCookie(n *node) bool {
	return n.Point[0][0] == "header" && n.Name == "COOKIE" && (len(n.Point) == 1 ||
		len(n.Point) == 2 && n.Point[1][0] == "array")
}

func parseCookie(b *builder, n node) error {
	var nodes []node
	for pair := range strings.SplitSeq(n.Raw, ";") {
		name, raw, _ := strings.Cut(strings.TrimSpace(pair), "=")
		if name == "" && raw == "" {
			continue
		}
		nodes = append(nodes, n.child(raw, strings.Trim(raw, `"`), "cookie", name))
		if len(nodes) > b.lim.Values {
			break
		}
	}
	b.addAll(nodes)
	return nil
}

// isPercent reports whether the value is still percent-encoded after decoding.
func isPercent(n *node) bool {
	switch n.Point[0][0] {
	case "get":
	case "post":
		if n.media.isBody {
			return false
		}
	case "header":
		if !hasElement(n.Point, "cookie") {
			return false
		}
	default:
		return false
	}
	return hasPercentEscape(n.Value.Value)
}

// hasPercentEscape reports whether s contains a percent-encoded byte.
func hasPercentEscape(s string) bool {
	for i := strings.IndexByte(s, '%'); i >= 0 && i+2 < len(s); i++ {
		if s[i] == '%' && isHex(s[i+1]) && isHex(s[i+2]) {
			return true
		}
	}
	return false
}

func parsePercent(b *builder, n node) error {
	if !hasPercentEscape(n.Value.Value) {
		return errFormatMismatch
	}
	if !b.add(n.child(n.Value.Value, unescape(n.Value.Value, false), "percent")) {
		return errStop
	}
	return nil
}

func hasElement(p fleet.Point, name string) bool {
	for _, e := range p {
		if e[0] == name {
			return true
		}
	}
	return false
}

// endsWith reports whether the last element of n's point is name.
func endsWith(n *node, name string) bool { return n.Point[len(n.Point)-1][0] == name }
