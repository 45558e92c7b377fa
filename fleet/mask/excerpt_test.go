package mask_test

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
)

func TestDefault_SensitiveNames(t *testing.T) {
	isMasked := func(name string) bool {
		return mask.Default().Apply(parse("/", "", "")).Hides(fleet.Point{{"get", name}})
	}
	for name := range strings.FieldsSeq(`userPass USERPASS userpass UserPW pass1 pass2Confirm pAsS PINCode pincode newPin otpCode totp cardCvv
		CVV2 authCode authKey userSSN SSNValue bankIban pw passcode session sessionKey X-Amz-Signature sig securityCode security_code
		recoveryCodes mfaCode 2faCode oneTimeCode transactionKey Ocp-Apim-Subscription-Key SAMLResponse code_verifier cardNo taxId`) {
		if !isMasked(name) {
			t.Errorf("%s is not masked", name)
		}
	}
	for name := range strings.FieldsSeq(`author bypass passenger className shipping spinner zipCode countryCode code key keyword sortKey
		design signal sidebar insideOut cardName`) {
		if isMasked(name) {
			t.Errorf("%s is masked", name)
		}
	}
}

func TestMasker_String(t *testing.T) {
	m := mask.Default().Apply(parse("/", "", ""))
	for in, want := range map[string]string{
		"password: correct horse battery\nnext":           "password: *\nnext",
		"password=correct horse&q=1":                      "password=*&q=1",
		"password=a&b c&q=1":                              "password=*&q=1",
		"API key: abc def":                                "API key: *",
		"password\tabc def":                               "password\t*",
		"my password is correct horse":                    "my password is *",
		"mysql --password correct horse":                  "mysql --password *",
		"password: |\n  correct\n  horse\nq: 1":           "password: *\nq: 1",
		"'pw' => 'a b', 'q' => 1":                         "'pw' => *, 'q' => 1",
		"password='it''s me' x":                           "password=*",
		`s:8:"password";s:3:"abc";s:1:"q"`:                `s:8:"password";s:3:*;s:1:"q"`,
		`{"pin":1234,"q":1}`:                              `{"pin":*,"q":1}`,
		`{"secret":{"a":"}","b":[1]},"q":1}`:              `{"secret":*,"q":1}`,
		"user%5Bpassword%5D=abc&q=1":                      "user%5Bpassword%5D=*&q=1",
		"password%3Dabc":                                  "*",
		"<a:Password><v>abc</v></a:Password><q>":          "<a:Password>*</a:Password><q>",
		`<f name="pw">abc</f>`:                            `<f name="pw">*</f>`,
		`<input value="abc" type="password"/> x`:          `<input */> x`,
		"<name>pw</name><value>abc</value>":               "<name>pw</name><value>*</value>",
		`[{"value":"abc","name":"pw"}`:                    `[{"value":"*","name":"pw"}`,
		"x eyJhbGciOiJub25lIn0.e30. y":                    "x * y",
		"x bearer abc y":                                  "x bearer * y",
		"x Basic YW5uOmFiYw== y":                          "x Basic * y",
		"redis://:a/b&c=d@db:6379/0":                      "redis://*@db:6379/0",
		"ann:abc@tcp(db)/x":                               "*@tcp(db)/x",
		"curl -u ann:abc db":                              "curl -u * db",
		"x -----BEGIN RSA PRIVATE KEY-----\nabc":          "x *",
		"x 4111.1111.1111.1111 y":                         "x * y",
		"x 4111 - 1111 - 1111 - 1111 y":                   "x * y",
		"x DE89 3704 0044 0532 0130 00 y":                 "x * y",
		"x 078-05-1120 y":                                 "x * y",
		"x sk_" + "test_abcdefghij y":                     "x * y",
		"x $2b$12$abcdefghijklmnopqrstuv y":               "x * y",
		"x q8ZtR2mXv0LpW7cY y":                            "x * y",
		"x MFRGGZDFMZTWQ2LKNNWG23TPOA y":                  "x * y",
		"x 8f14e45fceea167a5a36dedd4bea2543 y":            "x * y",
		"x " + b64(`{"note":"a private note"}`) + " y":    "x *== y",
		"see https://shop.example/reset/abcdef?x":         "see https://shop.example/reset/*?x",
		"echo " + b64("cat /etc/passwd /etc/group") + "|": "",
		"https://auth.shop.example:8443/a":                "",
		"document.getElementsByTagName('b')":              "",
		"1 UNION SELECT 0x61646d696e3a61646d696e3a313233": "",
		"a basic question":                                "",
		"/var/run/secrets/kubernetes.io/serviceaccount":   "",
	} {
		if want == "" {
			want = in
		}
		if got := m.String(in); got != want {
			t.Errorf("String(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestMasker_Path(t *testing.T) {
	for path, want := range map[string]string{
		"/a?b=1":                            "/a",
		"/a/secret1?password=secret1":       "/a/*",
		"/a?to%6ben=a":                      "/*",
		"http://u:pass1@h/a?b=pass1":        "http://*@h/a",
		"/a;jsessionid=12ab/b?x":            "/a;jsessionid=*/b",
		"/reset-password/plum":              "/reset-password/*",
		"/resetPassword/plum/edit":          "/resetPassword/*/edit",
		"/password/reset/plum":              "/password/reset/*",
		"/reset/MQ/c3k9x2-1a2b":             "/reset/*/*",
		"/api/token/plum.json":              "/api/token/*",
		"/api/TOKEN//plum":                  "/api/TOKEN//*",
		"/api/token%2Fplum":                 "/api/token%2F*",
		"/api/%74oken/plum/../x":            "/api/%74oken/*/../x",
		"/verify-email/123456":              "/verify-email/*",
		"/reset_password/42/plum":           "/reset_password/42/*",
		"/api-keys/plum":                    "/api-keys/*",
		"/invite/plum/accept":               "/invite/*/accept",
		"/auth/Pl4m9":                       "/auth/*",
		"/s/q8ZtR2mXv0LpW7cY/a.pdf":         "/s/*/a.pdf",
		"/pay/4111-1111-1111-1111":          "/pay/*",
		"/go/https%3A%2F%2Fa%3Fcode%3D1":    "/go/*",
		"/in/" + b64(`{"pin":"1234"}`):      "/in/*",
		"/in/" + b64("ann lee:plum tart 9"): "/in/*",
	} {
		if got := strings.TrimRight(mask.Default().Apply(parse(path, "", "")).Path(path), "="); got != want {
			t.Errorf("Path(%q) = %q, want %q", path, got, want)
		}
	}
}

func TestMasker_PathKeepsOrdinarySegments(t *testing.T) {
	for path := range strings.FieldsSeq(`/ /auth/login.php /auth/realms/shop/protocol/openid-connect/token /api/v2/token/refresh /password/reset
		/session/new /sessions/42 /account/email/preferences /auth/signIn /blog/password-tips/comments /users/12345/orders/2026-11-03
		/items/550e8400-e29b-41d4-a716-446655440000 /items/507f1f77bcf86cd799439011 /static/main.3f2a9c8b1d4e5f607182.js
		/shop.v1.CustomerAccountService/ListPaymentMethods /wiki/Caf%C3%A9_de_Flore /img/IMG_20240101_HDR.jpg /.git/config
		/static/..%2f..%2fetc/passwd /wp-content/plugins/contact-form-7/readme.txt /%3Cscript%3Ealert(1)%3C/script%3E`) {
		if got := mask.Default().Apply(parse(path, "", "")).Path(path); got != path {
			t.Errorf("Path(%q) = %q, want it unchanged", path, got)
		}
	}
}

func excerptsOf(value string, fragments ...string) []string {
	r := parse("/?d="+url.QueryEscape(value), "", "")
	var matches []mask.Match
	for _, f := range fragments {
		matches = append(matches, mask.Match{Values: r.At(fleet.Point{{"get", "d"}}), Fragment: f})
	}
	return mask.Default().Apply(r).Excerpts(matches)
}

func TestMasker_Excerpts(t *testing.T) {
	prose := strings.Repeat("abc ", 50)
	for name, test := range map[string]struct{ value, fragment, want string }{
		"short value":            {"a <b> c", "<b>", "a <b> c"},
		"long value":             {prose + "$(id)" + prose, "$(id)", prose[:24] + "$(id)" + prose[:48]},
		"transformed match":      {`a=1&q=C"a"T+/etc/x`, "cat /etc/x", `C"a"T /etc/x`},
		"nested URL":             {"/a?next=" + url.QueryEscape("/b?code=abc&q=../x") + "&z=abc", "../", "../x"},
		"URL in prose":           {"see /cb?code=abcdef then $(id)", "$(id)", "* then $(id)"},
		"match in a name":        {"/cb?code=abc&url=def&z=ghi", "&url=", "&url=*"},
		"match before the query": {"http://10.0.0.1/a?code=abc", "http://10.0.0.1", "http://10.0.0.1/a"},
		"match across fields":    {"a=abc&b=def", "a=abc&b=def", "a=*&b=*"},
		"escaped document":       {"&lt;a&gt;abc&lt;/a&gt;&lt;b&gt;$(id)&lt;/b&gt;", "$(id)", "$(id)"},
		"single quotes":          {`{'a': 'abc', 'b': '$(id)'}`, "$(id)", "$(id)"},
		"log line":               {"user=ann ref=abc cmd=$(id)", "$(id)", "$(id)"},
		"connection string":      {"Server=db;Ref=abc;App=$(id)", "$(id)", "$(id)"},
		"INI file":               {"[db]\nref = abc\napp = $(id)", "$(id)", "$(id)"},
		"unquoted object":        {"{ref:abc,app:$(id)", "$(id)", "$(id)"},
		"array":                  {`[1,"abc","$(id)"`, "$(id)", "$(id)"},
		"multipart form": {
			"form-data; name=\"a\"\r\n\r\nabc\r\n--b\r\nform-data; name=\"b\"\r\n\r\n$(id)", "$(id)", "$(id)",
		},
		"bare query values": {"/cb?abc&q=$(id)&def#ghi", "$(id)", "$(id)"},
		"escaped name":      {`{"pass\u0077ord":"abc $(id)"`, "$(id)", "*"},
		"match not found":   {"a=abc&b=def", "other", "*"},
		"unrelated value":   {"abc def", "other", "*"},
	} {
		t.Run(name, func(t *testing.T) {
			if diff := cmp.Diff([]string{test.want}, excerptsOf(test.value, test.fragment)); diff != "" {
				t.Errorf("excerpts (-want +got):\n%s", diff)
			}
		})
	}
}

func TestMasker_ExcerptLimits(t *testing.T) {
	var fragments []string
	for _, c := range "abcdefghijklmnopqrst" {
		fragments = append(fragments, strings.Repeat("("+string(c)+") ", 60))
	}
	got := excerptsOf(strings.Join(fragments, ""), fragments...)
	if len(got) != mask.MaxExcerpts {
		t.Errorf("got %d excerpts, want %d", len(got), mask.MaxExcerpts)
	}
	if i := slices.IndexFunc(got, func(s string) bool { return len(s) > mask.MaxExcerpt }); i >= 0 {
		t.Errorf("excerpt has %d bytes, want at most %d", len(got[i]), mask.MaxExcerpt)
	}
}

func TestMasker_Point(t *testing.T) {
	m := mask.Default().Apply(parse("/", "", ""))
	for want, p := range map[[2]string]fleet.Point{
		{"get.user[name]", "user[name]"}:           {{"get", "user[name]"}},
		{"get.d.json_doc.hash.a.array.1", "a"}:     {{"get", "d"}, {"json_doc"}, {"hash", "a"}, {"array", "1"}},
		{"header.COOKIE.cookie.lang", "lang"}:      {{"header", "COOKIE"}, {"cookie", "lang"}, {"json_doc"}, {"hash", "abc"}},
		{"post.json_doc.hash.tokens", "tokens"}:    {{"post"}, {"json_doc"}, {"hash", "tokens"}, {"hash", "abc"}},
		{"post.json_doc.hash.*.hash.note", "note"}: {{"post"}, {"json_doc"}, {"hash", "q8ZtR2mXv0LpW7cY"}, {"hash", "note"}},
		{"post.form_urlencoded.*", "*"}:            {{"post"}, {"form_urlencoded", `{"note":"abc"}`}},
	} {
		if point, parameter := m.Point(p); [2]string{point, parameter} != want {
			t.Errorf("Point(%v) = %q, %q, want %q", p, point, parameter, want)
		}
	}
}

// The mask test command shows that the fields of a container are not sent with a match in one of them.
func TestSet_TestHidesFieldsOfContainer(t *testing.T) {
	const referer = "https://shop.example/cb?code=abc&q=def"
	want := mask.Sample{
		Point: "header.REFERER", Before: referer, After: "https://shop.example/cb?code=*&q=*", By: mask.ByContainer,
	}
	if got := mask.Default().Test(parse("/", "", "", "Referer", referer)); !slices.Contains(got, want) {
		t.Errorf("samples = %+v, want them to contain %+v", got, want)
	}
}

func FuzzExcerpts(f *testing.F) {
	f.Add(`<r a="b"><![CDATA[c]]><pw>d</pw></r>`, "c")
	f.Add(`{"name":"pw","value":[1,'a\`, "a")
	f.Add("/a/token/b?c=d&e=%22f#g=h", "&e=")
	f.Add("a: b\npassword: |\n  c\nd(pin:$e){f}", "d(")
	f.Fuzz(func(t *testing.T, value, fragment string) {
		for _, excerpt := range excerptsOf(value, fragment) {
			if len(excerpt) > mask.MaxExcerpt {
				t.Errorf("excerpt has %d bytes, want at most %d", len(excerpt), mask.MaxExcerpt)
			}
		}
		mask.Default().Test(parse("/"+value, "", value))
	})
}

// BenchmarkExcerpts measures values of the maximum size that are expensive to search.
func BenchmarkExcerpts(b *testing.B) {
	for name, unit := range map[string]string{
		"prose": "lorem ipsum ", "tags": `<a b="<a c='`, "pairs": "a=%2541&", "strings": `{"a":"\"`, "names": "pw:",
		"quoted": `"pw":1,`,
		"base64": "YWJjZGVm ", "digits": "1", "segments": "/auth", "elements": "<pw>", "arguments": "(pw:$a){",
	} {
		b.Run(name, func(b *testing.B) {
			value := strings.Repeat(unit, (60<<10)/len(unit)) + "$(id)"
			for b.Loop() {
				excerptsOf(value, "$(id)")
			}
		})
	}
}
