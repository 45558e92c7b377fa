// Package masktest generates requests that carry a secret and an attack under nested formats.
//
// A request has three parts. A document holds the secret and the attack. Zero or more layers wrap the document in
// another format. A carrier puts the result into the request. Layers and carriers with fields also store the secret in
// a field with a neutral name, next to the wrapped text.
//
// Secrets are lower-case words, so masking cannot recognize them by shape.
package masktest

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"strings"

	"github.com/edgefleet/edgefleet/fleet/request"
)

// Marker is part of every attack. No encoding except base64 and gzip changes it.
const Marker = "probe77"

// Attacks are textbook attacks of different types.
var Attacks = []string{
	"' OR 1=1-- " + Marker,
	"<script>alert(" + Marker + ")</script>",
	"../../../../etc/" + Marker,
	";cat /etc/" + Marker + " $(id)",
	"<img src=x onerror=" + Marker + "()>",
}

// Case is one generated request.
type Case struct {
	// Name lists the carrier, the layers from the outside in, and the document.
	Name string
	// Secret is unique to the case and must not appear in any event.
	Secret string
	Input  request.Input
	// Visible reports that the attack is separable from every secret, so an event must show it. It is false for more
	// than one layer, where masking may hide more than necessary.
	Visible bool
}

// format embeds text, and optionally the secret, in a larger text.
type format struct {
	name string
	// hides reports that an event may omit the embedded text, because it is sensitive or inseparable from its
	// neighbors.
	hides bool
	embed func(text, secret string) string
}

// template returns a format that replaces TEXT, after escaping it, and SECRET.
func template(name, layout string, escape func(string) string) format {
	return format{name: name, embed: func(text, secret string) string {
		return strings.NewReplacer("TEXT", escape(text), "SECRET", secret).Replace(layout)
	}}
}

func encoding(name string, encode func(string) string) format { return template(name, "TEXT", encode) }

func (f format) hiding() format {
	f.hides = true
	return f
}

func verbatim(s string) string { return s }

func quote(s string) string {
	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(s) // a string always encodes
	return strings.TrimSpace(b.String())
}

func compress(s string) string {
	var b bytes.Buffer
	z, _ := gzip.NewWriterLevel(&b, gzip.HuffmanOnly) // the level is valid
	_, _ = z.Write([]byte(s))
	_ = z.Close()
	return b.String()
}

func b64(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

func jwt(s string) string {
	return "eyJhbGciOiJIUzI1NiJ9." + base64.RawURLEncoding.EncodeToString([]byte(`{"d":`+quote(s)+`}`)) + ".c2lnbmF0dXJl"
}

var documents = []format{
	encoding("attack only", verbatim),
	template("json name", `{"password":"SECRET","q":TEXT}`, quote),
	template("json neighbor", `{"note":"SECRET","q":TEXT,"ref":["SECRET"]}`, quote),
	template("json pair", `[{"name":"password","value":"SECRET"},{"name":"q","value":TEXT}]`, quote),
	template("broken json", `{"note":"SECRET","q":TEXT,"ref":"SECRET`, quote),
	template("xml name", `<r><password>SECRET</password><q>TEXT</q></r>`, html.EscapeString),
	template("xml neighbor", `<r ref="SECRET"><note>SECRET</note><q>TEXT</q><ref>SECRET</ref></r>`, verbatim),
	template("xml pair", `<?xml version="1.0"?><r><field name="password">SECRET</field><q>TEXT</q></r>`, html.EscapeString),
	template("url name", `https://shop.example/cb?user%5Bpassword%5D=SECRET&q=TEXT`, url.QueryEscape),
	template("url neighbor", `https://shop.example/cb?code=SECRET&q=TEXT&state=SECRET`, verbatim),
	template("yaml neighbor", "note: SECRET\nq: TEXT\nref: SECRET", verbatim),
	template("passphrase", "TEXT\npassword: correct horse SECRET", verbatim),
	template("connection string", `postgres://ann:SECRET@db:5432/x TEXT`, verbatim),
	template("bearer", `Bearer SECRET TEXT`, verbatim),
	template("in json secret", `{"userPass":"SECRET TEXT"}`, func(s string) string {
		return strings.Trim(quote(s), `"`)
	}).hiding(),
	template("in json pair", `[{"value":"SECRET TEXT","name":"pw"}]`, func(s string) string {
		return strings.Trim(quote(s), `"`)
	}).hiding(),
	template("in xml secret", `<r><pinCode><v>SECRET TEXT</v></pinCode></r>`, html.EscapeString).hiding(),
	template("in xml pair", `<r><name>password</name><value>SECRET TEXT</value></r>`, html.EscapeString).hiding(),
	template("in graphql variable", `{"query":"mutation($p:String){login(password:$p){id}}","variables":{"p":"SECRET TEXT"}}`,
		func(s string) string { return strings.Trim(quote(s), `"`) }).hiding(),
}

var (
	jsonLayer    = template("json", `{"a":"SECRET","d":[TEXT],"z":"SECRET"}`, quote)
	xmlLayer     = template("xml", `<?xml version="1.0"?><r><a>SECRET</a><d>TEXT</d><z>SECRET</z></r>`, html.EscapeString)
	graphQLLayer = template("graphql", `{f(a:"SECRET",d:TEXT){id}}`, quote)
	formLayer    = template("form", `a=SECRET&d=TEXT&z=SECRET`, url.QueryEscape)
	urlLayer     = template("url", `https://shop.example/go?a=SECRET&d=TEXT`, url.QueryEscape)
)

var layers = []format{
	jsonLayer, xmlLayer, formLayer, urlLayer,
	template("xml attribute", `<r a="SECRET" d="TEXT"/>`, html.EscapeString),
	{
		name: "graphql", embed: func(text, secret string) string {
			return `{"query":` + quote(graphQLLayer.embed(text, secret)) + `}`
		},
	},
	encoding("percent", url.PathEscape),
	encoding("percent with plus", url.QueryEscape).hiding(),
	encoding("base64", b64),
	encoding("gzip", func(s string) string { return b64(compress(s)) }),
	encoding("jwt", jwt).hiding(),
}

type carrier struct {
	format
	put func(in *request.Input, text string)
}

func body(contentType string) func(*request.Input, string) {
	return func(in *request.Input, text string) {
		in.Method, in.Body = http.MethodPost, []byte(text)
		in.Header.Set("Content-Type", contentType)
	}
}

func header(name string) func(*request.Input, string) {
	return func(in *request.Input, text string) { in.Header.Set(name, text) }
}

func headerValue(s string) string {
	if strings.Contains(s, "\n") {
		return url.PathEscape(s)
	}
	return s
}

func named(name string, f format) format {
	f.name = name
	return f
}

const part = "--b\r\nContent-Disposition: form-data; name=%q\r\n\r\n%s\r\n"

var carriers = []carrier{
	{named("query", formLayer), func(in *request.Input, text string) { in.URI += "?" + text }},
	{
		template("repeated parameter", `d=SECRET&e=1&D=TEXT`, url.QueryEscape),
		func(in *request.Input, text string) { in.URI += "?" + text },
	},
	{
		template("path", `/reset-password/SECRET/TEXT`, url.PathEscape).hiding(),
		func(in *request.Input, text string) { in.URI += text },
	},
	{encoding("segment", url.PathEscape).hiding(), func(in *request.Input, text string) { in.URI += "/" + text }},
	{named("referer", urlLayer), header("Referer")},
	{encoding("header", headerValue), header("X-Data")},
	{template("cookie", `a=SECRET; d=TEXT`, url.QueryEscape).hiding(), header("Cookie")},
	{formLayer, body("application/x-www-form-urlencoded")},
	{
		template("multipart", fmt.Sprintf(part+part+"--b--\r\n", "a", "SECRET", "d", "TEXT"), verbatim),
		body("multipart/form-data; boundary=b"),
	},
	{jsonLayer, body("application/json")},
	{named("json sent as a form", jsonLayer).hiding(), body("application/x-www-form-urlencoded")},
	{xmlLayer, body("application/xml")},
	{graphQLLayer, body("application/graphql")},
	{named("gzip body", jsonLayer), func(in *request.Input, text string) {
		body("application/json")(in, compress(text))
		in.Header.Set("Content-Encoding", "gzip")
	}},
	{template("protobuf", "\x00\x00\x00\x00\x7f\x0a\x14SECRET\x22\x40TEXT", verbatim).hiding(), body("application/grpc")},
}

// Cases returns the combinations of a carrier, exactly depth layers and a document. It returns every combination if
// stride is 1, and otherwise every stride-th. A prime stride above 19 samples all parts evenly.
func Cases(depth, stride int) []Case {
	total := len(carriers) * len(documents)
	for range depth {
		total *= len(layers)
	}
	var cases []Case
	for n := 0; n < total; n += stride {
		cases = append(cases, generate(depth, n))
	}
	return cases
}

// generate builds combination number n.
func generate(depth, n int) Case {
	c := Case{Secret: secret(depth, n), Visible: depth <= 1}
	text := Attacks[(n+n/len(documents)/len(carriers))%len(Attacks)]
	apply := func(f format) {
		text = f.embed(text, c.Secret)
		c.Name = strings.TrimSuffix(f.name+"/"+c.Name, "/")
		c.Visible = c.Visible && !f.hides
	}
	apply(documents[n%len(documents)])
	n /= len(documents)
	outer := carriers[n%len(carriers)]
	n /= len(carriers)
	for range depth {
		apply(layers[n%len(layers)])
		n /= len(layers)
	}
	apply(outer.format)
	c.Input = request.Input{
		Method: http.MethodGet, Scheme: "https", Proto: "HTTP/1.1", Host: "shop.example.com", URI: "/shop",
		Header: http.Header{"User-Agent": {"Mozilla/5.0"}, "Accept": {"*/*"}},
	}
	outer.put(&c.Input, text)
	return c
}

// secret spells depth and n as a pronounceable word of 18 letters.
func secret(depth, n int) string {
	word := []byte("plumtart")
	n = n*4 + depth
	for range 5 {
		word = append(word, "bcdfghklmnprstvz"[n%16], "aeio"[n/16%4])
		n /= 64
	}
	return string(word)
}
