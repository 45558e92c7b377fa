package waf_test

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"html"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// The tests in this file use only the engine's public API and name no rule, so they apply to any rule evaluator.

// inspectionLimit is the default of Options.BodyLimit.
const inspectionLimit = 128 << 10

type pair struct{ name, value string }

// draft is a POST request under construction.
type draft struct {
	format                                 string // a key of bodyFormats
	query, headers, cookies, fields, files []pair
	// size is the length to which a last field pads the body.
	size int
}

var bodyFormats = map[string]struct {
	contentType string
	encode      func(fields, files []pair) string
}{
	"form":         {"application/x-www-form-urlencoded", func(fields, _ []pair) string { return encodePairs(fields, "&") }},
	"json":         {"application/json", encodeJSON},
	"json as text": {"text/plain", encodeJSON},
	"multipart":    {"multipart/form-data; boundary=b", encodeMultipart},
	"xml":          {"application/xml", encodeXML},
}

func encodePairs(pairs []pair, separator string) string {
	var parts []string
	for _, p := range pairs {
		parts = append(parts, p.name+"="+strings.ReplaceAll(url.QueryEscape(p.value), "+", "%20"))
	}
	return strings.Join(parts, separator)
}

func encodeJSON(fields, _ []pair) string {
	var members []string
	for _, f := range fields {
		value, _ := json.Marshal(f.value)
		members = append(members, fmt.Sprintf("%q:%s", f.name, value))
	}
	return "{" + strings.Join(members, ",") + "}"
}

func encodeMultipart(fields, files []pair) string {
	var b strings.Builder
	for _, f := range files {
		fmt.Fprintf(&b, "--b\r\nContent-Disposition: form-data; name=%q; filename=%q\r\n\r\nhello\r\n", f.name, f.value)
	}
	for _, f := range fields {
		fmt.Fprintf(&b, "--b\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n", f.name, f.value)
	}
	return b.String() + "--b--\r\n"
}

func encodeXML(fields, _ []pair) string {
	var b strings.Builder
	for _, f := range fields {
		text := html.EscapeString(f.value)
		if f.name == "padding" {
			text = "<![CDATA[" + text + "]]>"
		}
		fmt.Fprintf(&b, "<field name=%q>%s</field>", f.name, text)
	}
	return "<request>" + b.String() + "</request>"
}

// input encodes d and truncates its body at the inspection limit, as the proxy does.
func (d draft) input() waf.Input {
	format := bodyFormats[d.format]
	body := format.encode(d.fields, d.files)
	if d.size > 0 {
		padded := func(n int) string {
			return format.encode(slices.Concat(d.fields, []pair{{"padding", strings.Repeat("z", n)}}), d.files)
		}
		body = padded(d.size - len(padded(0)))
	}
	h := http.Header{"User-Agent": {"Mozilla/5.0"}, "Accept": {"*/*"}, "Content-Type": {format.contentType}}
	for _, p := range d.headers {
		h.Add(p.name, p.value)
	}
	if len(d.cookies) > 0 {
		h.Set("Cookie", encodePairs(d.cookies, "; "))
	}
	r := request.Parse(request.Input{
		Method: http.MethodPost, Scheme: "https", Proto: "HTTP/1.1", Host: "shop.example.com",
		URI:    "/submit?" + encodePairs(d.query, "&"),
		Header: h, Body: []byte(body[:min(len(body), inspectionLimit)]), Truncated: len(body) > inspectionLimit,
	}, request.Limits{})
	return waf.Input{
		Tenant: "acme", Host: "shop.example.com", Mode: fleet.ModeBlock, Request: r,
		ClientAddr: netip.MustParseAddrPort("192.0.2.7:4711"),
	}
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// insert returns a copy of pairs with p at a random position.
func insert(rng *rand.Rand, pairs []pair, p pair) []pair {
	return slices.Insert(slices.Clone(pairs), rng.IntN(len(pairs)+1), p)
}

// attackDrafts returns one request for each body format, location and encoding of a textbook attack.
func attackDrafts(rng *rand.Rand) []draft {
	var drafts []draft
	for _, format := range []string{"form", "json", "json as text", "multipart", "xml"} {
		for _, encoded := range []bool{false, true} {
			attack := func() []pair {
				value := pick(rng, "1' OR '1'='1' -- ", "<script>alert(1)</script>", "../../../../etc/passwd",
					"x; cat /etc/passwd", "<img src=x onerror=f()>")
				if encoded {
					value = base64.StdEncoding.EncodeToString([]byte(value))
				}
				return []pair{{"q", value}}
			}
			plain := []pair{{"id", "7"}}
			drafts = append(drafts,
				draft{format: format, fields: attack()},
				draft{format: format, fields: plain, query: attack()},
				draft{format: format, fields: plain, cookies: attack()},
			)
		}
	}
	return drafts
}

// withUnrelated returns d with one more benign header, parameter, cookie, field or upload. Names repeat the attack's
// name, also in another case. Several values match a rule and are then excluded.
func (d draft) withUnrelated(rng *rand.Rand) draft {
	p := pair{pick(rng, "q", "q", "Q", "note", "page"), pick(rng,
		"1", "hello", "aGVsbG8sIHdvcmxkIQ==", "../images/logo.png", "Union Station Select Foods", "<b>bold</b>",
		"Try this:\n```sh\ncd /tmp && ls -la | grep log\n```")}
	file := pick(rng, "photo.jpeg", "Anna's photo.jpeg", "package.json", "composer.json", "config.yml")
	switch rng.IntN(6) {
	case 0:
		d.query = insert(rng, d.query, p)
	case 1:
		d.cookies = insert(rng, d.cookies, pair{p.name, pick(rng, "1", "dark", "aGVsbG8sIHdvcmxkIQ==")})
	case 2, 3:
		d.fields = insert(rng, d.fields, p)
	case 4:
		d.headers = insert(rng, d.headers, pair{pick(rng, "X-Filename", "X-File-Name", "X-Trace"), file})
	case 5:
		d.files = insert(rng, d.files, pair{"upload", file})
	}
	return d
}

// Adding unrelated content never lowers a request's score, so it never unblocks an attack at any threshold.
func TestEngine_UnrelatedContentNeverUnblocksAttack(t *testing.T) {
	t.Parallel()
	e, rng := newEngine(t), rand.New(rand.NewPCG(1, 1))
	for i, attack := range attackDrafts(rng) {
		alone := e.Inspect(t.Context(), attack.input())
		if !alone.Block {
			t.Fatalf("the attack alone is not blocked: %+v", attack)
		}
		check := func(d draft) {
			in := d.input()
			in.Sensitivity.Threshold = alone.Managed.Score // the loss of one point unblocks it
			if got := e.Inspect(t.Context(), in); !got.Block || got.EngineError != nil {
				t.Errorf("score = %d (error %v), want at least %d: %+v", got.Managed.Score, got.EngineError,
					alone.Managed.Score, d)
			}
		}
		for range 2 {
			d := attack
			for range 4 {
				d = d.withUnrelated(rng)
				check(d)
			}
		}
		// Large bodies are slow to inspect, so not every attack gets every size.
		switch {
		case attack.query != nil && i%2 == 0: // these are the encoded ones
			attack.size = inspectionLimit
			check(attack)
		case attack.query == nil && attack.cookies == nil:
			attack.size = inspectionLimit + pick(rng, 100, inspectionLimit)
			check(attack)
		}
	}
}

// The verdict and score depend on the request alone. With Coraza 3.8.1, repeated names are the difficult case: it visits
// names in map order and caches transformed values by the address of the name.
func TestEngine_SameRequestGetsSameVerdict(t *testing.T) {
	t.Parallel()
	e, rng := newEngine(t), rand.New(rand.NewPCG(2, 2))
	for _, d := range attackDrafts(rng) {
		for _, values := range []*[]pair{&d.query, &d.cookies, &d.fields} {
			if len(*values) > 0 && (*values)[0].name == "q" {
				for _, name := range []string{"q", "Q", "a", "b"} {
					*values = insert(rng, *values, pair{name, "1"})
				}
			}
		}
		first := e.Inspect(t.Context(), d.input())
		for range 12 {
			if got := e.Inspect(t.Context(), d.input()); got.Block != first.Block ||
				got.Managed.Score != first.Managed.Score {
				t.Errorf("block = %t with score %d, then %t with %d: %+v", first.Block, first.Managed.Score, got.Block,
					got.Managed.Score, d)
				break
			}
		}
	}
}
