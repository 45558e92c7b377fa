package mask_test

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// sensitive returns a set with the default pack and one rule, r1.
func sensitive(t *testing.T, point, pattern string) *mask.Set {
	t.Helper()
	spec := fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Pattern: pattern}
	if point != "" {
		if err := json.Unmarshal([]byte(point), &spec.Point); err != nil {
			t.Fatal(err)
		}
	}
	s, err := mask.Compile([]fleet.BundleRule{{ID: "r1", Spec: spec}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func gzipped(s string) string {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	_, _ = z.Write([]byte(s))
	_ = z.Close()
	return b.String()
}

func b64(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

func TestTenantRule_MasksEveryOccurrence(t *testing.T) {
	const value = "K4711/x&y"
	quoted, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	multipart := "--b\r\nContent-Disposition: form-data; name=\"kunde\"\r\n\r\n" + value + "\r\n--b--\r\n"
	token := "eyJhbGciOiJIUzI1NiJ9." + base64.RawURLEncoding.EncodeToString([]byte(`{"kunde":`+string(quoted)+`}`)) + ".c2ln"
	for name, test := range map[string]struct {
		point, pattern string
		r              *request.Request
	}{
		"an argument":                  {`[["get","kunde"]]`, "", parse("/?kunde="+url.QueryEscape(value), "", "")},
		"argument via the query alias": {`[["query","kunde"]]`, "", parse("/?kunde="+url.QueryEscape(value), "", "")},
		"duplicate": {
			`[["get","kunde"]]`, "", parse("/?kunde=other&kunde="+url.QueryEscape(value), "", ""),
		},
		"path segment":       {`[["path","1"]]`, "", parse("/kunden/"+url.PathEscape(value)+"/x", "", "")},
		"header in any case": {`[["header","x-kunde"]]`, "", parse("/", "", "", "X-KUNDE", value)},
		"json field": {
			`[["post"],["json_doc"],["hash","a"],["hash","kunde"]]`, "",
			parse("/", "application/json", `{"a":{"kunde":`+string(quoted)+`}}`),
		},
		"json object": {
			`[["post"],["json_doc"],["hash","a"]]`, "",
			parse("/", "application/json", `{"a":{"kunde":[1,`+string(quoted)+`]}}`),
		},
		"all json fields": {
			`[["post"],["json_doc"],["hash_all"]]`, "", parse("/", "application/json", `{"b":{"kunde":`+string(quoted)+`}}`),
		},
		"compressed json": {
			`[["post"],["json_doc"],["hash","kunde"]]`, "",
			parse("/", "application/json", gzipped(`{"kunde":`+string(quoted)+`}`), "Content-Encoding", "gzip"),
		},
		"form field": {
			`[["post"],["form_urlencoded","kunde"]]`, "", parse("/", form, "kunde="+url.QueryEscape(value)),
		},
		"multipart part": {
			`[["post"],["multipart","kunde"]]`, "", parse("/", "multipart/form-data; boundary=b", multipart),
		},
		"xml element": {
			`[["post"],["xml"],["hash","r"],["hash","kunde"]]`, "",
			parse("/", "text/xml", "<r><kunde>"+html.EscapeString(value)+"</kunde></r>"),
		},
		"graphql argument": {
			`[["post"],["gql"],["hash","f"],["hash","kunde"]]`, "",
			parse("/", "application/graphql", "{f(kunde:"+string(quoted)+")}"),
		},
		"a cookie": {
			`[["header","COOKIE"],["cookie","kunde"]]`, "", parse("/", "", "", "Cookie", "a=b; kunde="+value),
		},
		"token claim": {
			`[["header","X-T"],["jwt","jwt_payload"],["base64"],["json_doc"],["hash","kunde"]]`, "",
			parse("/", "", "", "X-T", token),
		},
		"base64 selected by a rule": {`[["get","q"],["base64"]]`, "", parse("/?q="+url.QueryEscape(b64(value)), "", "")},
		"whole body":                {`[["post"]]`, "", parse("/", form, "a="+url.QueryEscape(value))},
		"whole target":              {`[["uri"]]`, "", parse("/?a="+url.QueryEscape(value)+"&b", "", "")},
		"name in the query":         {`[["any","Kunde"]]`, "", parse("/?KUNDE="+url.QueryEscape(value), "", "")},
		"name in a header":          {`[["any","x-kunde"]]`, "", parse("/", "", "", "X-Kunde", value)},
		"name in json": {
			`[["any","kunde"]]`, "", parse("/", "application/json", `[{"a":{"Kunde":`+string(quoted)+`}}]`),
		},
		"name in a cookie": {`[["any","kunde"]]`, "", parse("/", "", "", "Cookie", "kunde="+value)},
		"name in an xml attribute": {
			`[["any","kunde"]]`, "", parse("/", "text/xml", `<r kunde="`+html.EscapeString(value)+`"/>`),
		},
		"name in a referer": {
			`[["any","kunde"]]`, "", parse("/", "", "", "Referer", "https://x/?kunde="+url.QueryEscape(value)),
		},
		"a pattern": {"", `K\d+/x&y`, parse("/?q="+url.QueryEscape("my number is "+value+"!"), "", "")},
		"pattern in json": {
			"", `K\d+/x&y`, parse("/", "application/json", `{"a":["x `+strings.Trim(string(quoted), `"`)+` y"]}`),
		},
		"pattern at a point": {
			`[["get","q"]]`, `K\d+/x&y`, parse("/?q="+url.QueryEscape("my number is "+value+"!"), "", ""),
		},
		"pattern at a name": {
			`[["any","q"]]`, `K\d+/x&y`, parse("/?q="+url.QueryEscape("my number is "+value+"!"), "", ""),
		},
		"pattern in a nested format": {
			"", `K\d+/x&y`, parse("/?q="+url.QueryEscape(b64(`{"a":`+string(quoted)+`}`)), "", ""),
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := sensitive(t, test.point, test.pattern).Apply(test.r)
			if p := m.Points(); len(p) == 0 && name != "name in a referer" {
				t.Error("no masked point was reported")
			}
			for _, text := range []string{
				value, strings.ToUpper(value), url.QueryEscape(value), url.QueryEscape(url.QueryEscape(value)),
				strings.Trim(string(quoted), `"`), html.EscapeString(value),
				`\u004b4711\/x\x26y`, "%u004b4711/x%26y", b64(value), b64("a" + value), b64("ab" + value + "z"),
				b64("x" + string(quoted)), b64(gzipped("see " + value)),
				url.QueryEscape(b64(url.QueryEscape("k=" + value))),
				"eyJhIjoiYiJ9." + base64.RawURLEncoding.EncodeToString([]byte(`{"n":`+string(quoted)+`}`)) + ".x",
				b64("--b\r\nContent-Disposition: form-data; name=\"f\"\r\n\r\n" + value + "\r\n--b--"),
			} {
				for _, out := range outputs(m, test.r, "before "+text+" after", "/a/"+text+"/b") {
					if strings.Contains(out, text) || strings.Contains(out, value) {
						t.Errorf("%q leaked in %q", text, out)
					}
				}
			}
			if got := m.String("nothing of the kind"); got != "nothing of the kind" {
				t.Errorf("harmless text was masked: %q", got)
			}
		})
	}
}

func TestTenantRule_ShortValue(t *testing.T) {
	r := parse("/users/42/x.7?k=42&n=43", form, "n=42")
	m := sensitive(t, `[["get","k"]]`, "").Apply(r)
	for got, want := range map[string]string{
		m.Path(r.Input().URI):                                      "/users/*/x.7",
		m.Path("/users/42/x.7"):                                    "/users/*/x.7",
		m.Value(fleet.Point{{"get", "k"}}, "42"):                   "*",
		m.Value(fleet.Point{{"get", "n"}}, "43"):                   "43",
		m.Value(fleet.Point{{"get", "k"}, {"base64"}}, "whatever"): "*",
		m.String("4242"):                                           "4242",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	short := sensitive(t, "", `\b\d{3}\b`).Apply(parse("/?k=a+123+b", "", ""))
	if got := short.Value(fleet.Point{{"get", "k"}}, "a 123 b"); got != "*" {
		t.Errorf("short match: got %q, want *", got)
	}
	if got := short.String("code 456 here"); got != "code * here" {
		t.Errorf("another match of the pattern: got %q, want it masked", got)
	}
}

func TestTenantRule_Conditions(t *testing.T) {
	rules := []fleet.BundleRule{{ID: "r1", Spec: fleet.RuleSpec{
		Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"get", "q"}},
		Conditions: []fleet.RuleCondition{{Type: "equal", Point: "uri", Value: "/a"}},
	}}, {ID: "other", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "("}}}
	conditions := func(c []fleet.RuleCondition) (func(*request.Request) bool, error) {
		return func(r *request.Request) bool { return r.Path() == c[0].Value }, nil
	}
	s, err := mask.Compile(rules, conditions)
	if err != nil {
		t.Fatal(err)
	}
	for uri, want := range map[string]string{"/a?q=abcdef": "*", "/b?q=abcdef": "abcdef"} {
		if got := s.Apply(parse(uri, "", "")).Value(fleet.Point{{"get", "q"}}, "abcdef"); got != want {
			t.Errorf("%s: %q, want %q", uri, got, want)
		}
	}
	everywhere, err := mask.Compile(rules, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := everywhere.Apply(parse("/b?q=abcdef", "", "")).Value(fleet.Point{{"get", "q"}}, "abcdef"); got != "*" {
		t.Errorf("without conditions: got %q, want *", got)
	}
}

func TestCompile_Errors(t *testing.T) {
	for want, spec := range map[string]fleet.RuleSpec{
		"needs a point, a pattern or both": {},
		"not an RE2":                       {Pattern: "("},
		"matches the empty string":         {Pattern: "a*"},
		"unknown point element":            {Point: fleet.Point{{"body"}}},
		"must be the only element":         {Point: fleet.Point{{"any", "a"}, {"base64"}}},
		"needs an argument":                {Point: fleet.Point{{"any"}}},
		`use "get_all"`:                    {Point: fleet.Point{{"get_name"}}},
	} {
		spec.Kind = fleet.RuleSensitiveData
		_, err := mask.Compile([]fleet.BundleRule{{ID: "r7", Spec: spec}}, nil)
		if !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), want) ||
			!strings.Contains(err.Error(), `"r7"`) {
			t.Errorf("%v, want an error about %q", err, want)
		}
	}
}

func TestSet_TestReportsReasons(t *testing.T) {
	s := sensitive(t, `[["get","kunde"]]`, "")
	got := s.Test(parse("/a?kunde=K4711&q=see+K4711&n=1&password=hunter2", "application/json", `{"a":`))
	want := []mask.Sample{
		{Point: "uri", Before: "/a?kunde=K4711&q=see+K4711&n=1&password=hunter2", After: "*", By: mask.ByContainer},
		{Point: "path", Before: "/a", After: "/a"},
		{Point: "action_name", Before: "a", After: "a"},
		{Point: "get.kunde", Before: "K4711", After: "*", By: "r1"},
		{Point: "get.q", Before: "see K4711", After: "see *", By: mask.ByText},
		{Point: "get.n", Before: "1", After: "1"},
		{Point: "get.password", Before: "hunter2", After: "*", By: mask.ByDefault},
		{Point: "header.CONTENT-TYPE", Before: "application/json", After: "application/json"},
		{Point: "header.HOST", Before: "shop.example.com", After: "shop.example.com"},
		{Point: "post", Before: `{"a":`, After: "*", By: mask.ByUnparsed},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	var none *mask.Set
	if got := none.Test(parse("/a", "", "")); len(got) == 0 ||
		slices.ContainsFunc(got, func(s mask.Sample) bool { return s.After != "*" || s.By != mask.ByMissing }) {
		t.Errorf("without masks: got %+v, want every value hidden", got)
	}
}

func TestSet_Coverage(t *testing.T) {
	s := sensitive(t, `[["post"],["json_doc"],["hash","taxCode"]]`, "")
	field := func(name string) fleet.Point { return fleet.Point{{"post"}, {"json_doc"}, {"hash", name}} }
	got := s.Coverage([]mask.Endpoint{
		{
			Host: "shop.example.com", Method: "POST",
			Path: "/login", Parameters: []fleet.Point{
				field("user"), field("password"), field("taxCode"), field("birthDate"), field("encoded"),
			},
		},
		{
			Host: "shop.example.com", Method: "GET", Path: "/x",
			Parameters: []fleet.Point{{{"query", "taxCode"}}, {{"get", "page"}}, {{"header", "x-license"}}},
		},
	})
	want := []mask.Gap{
		{
			Host: "shop.example.com", Method: "POST", Path: "/login", Point: "post.json_doc.hash.birthDate",
			Name: "birthDate", Word: "birth",
		},
		{Host: "shop.example.com", Method: "GET", Path: "/x", Point: "get.taxCode", Name: "taxCode", Word: "tax"},
		{Host: "shop.example.com", Method: "GET", Path: "/x", Point: "header.X-LICENSE", Name: "X-LICENSE", Word: "license"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if got := (*mask.Set)(nil).Coverage([]mask.Endpoint{{Parameters: []fleet.Point{{{"get", "pin"}}}}}); len(got) > 0 {
		t.Errorf("without masks: got gaps %v, want none", got)
	}
}

// Ordinary text is not masked, even if many of its words resemble base64.
func TestMasker_StringKeepsOrdinaryText(t *testing.T) {
	m := mask.Default().Apply(parse("/?password=hunter2secret", "", ""))
	for _, text := range []string{
		"SELECT name FROM users WHERE id=1 UNION SELECT NULL,version()-- ",
		"Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36", "/blogs/2026/11/an-article-about-shirts.html",
		"550e8400-e29b-41d4-a716-446655440000", strings.Repeat("lorem ipsum dolor sit amet ", 100),
		"100% sure &amp; more \\n", fmt.Sprint(1.0 / 3),
	} {
		if got := m.String(text); got != text {
			t.Errorf("String(%q) = %q, want it unchanged", text, got)
		}
	}
}
