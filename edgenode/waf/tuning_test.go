package waf_test

import (
	"encoding/base64"
	"errors"
	"net/url"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestTunedProfile_DecodesNestedValues(t *testing.T) {
	const attack = "' UNION SELECT password FROM users--"
	encoded := base64.StdEncoding.EncodeToString([]byte(attack))
	token := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"HS256"}`)) + "." +
		base64.RawURLEncoding.EncodeToString([]byte(`{"sub":"`+attack+`"}`)) + ".c2ln"
	for name, test := range map[string]struct {
		sent  testRequest
		point string
	}{
		"base64 in the query": {testRequest{uri: "/?d=" + url.QueryEscape(encoded)}, "get.d.base64"},
		"base64 in json": {
			testRequest{method: "POST", uri: "/", contentType: "application/json", body: `{"a":"` + encoded + `"}`},
			"post.json_doc.hash.a.base64",
		},
		"json in a form": {
			testRequest{
				method: "POST", uri: "/", contentType: form, body: "d=" + url.QueryEscape(`{"a":"`+attack+`"}`),
			}, "post.form_urlencoded.d",
		},
		"custom header":  {testRequest{uri: "/", headers: map[string]string{"X-Tenant": attack}}, "header.X-TENANT"},
		"a path segment": {testRequest{uri: "/items/" + url.PathEscape(attack) + "/view"}, "path.1"},
		"token":          {testRequest{uri: "/", headers: map[string]string{"Authorization": "Bearer " + token}}, ""},
		"text in a gRPC message": {
			testRequest{
				method: "POST", uri: "/shop.Users/Get", contentType: "application/grpc",
				body: "\x00\x00\x00\x00\x26\x12\x24" + attack,
			}, "post",
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := newEngine(t).Inspect(t.Context(), test.sent.input(fleet.ModeBlock))
			if !d.Block || len(d.Events) == 0 || d.EngineError != nil {
				t.Fatalf("got %+v, want a blocked attack", d)
			}
			if got := d.Events[0].Point; test.point != "" && got != test.point {
				t.Errorf("point %s, want %s", got, test.point)
			}
		})
	}
}

func TestTunedProfile_Detectors(t *testing.T) {
	const xml = `<!DOCTYPE r [<!ENTITY x SYSTEM "file:///etc/passwd">]><r>&x;</r>`
	for name, test := range map[string]struct {
		sent testRequest
		kind fleet.AttackType
	}{
		"external entity": {
			testRequest{method: "POST", uri: "/", contentType: "application/xml", body: xml}, fleet.AttackXXE,
		},
		"template": {testRequest{uri: "/?q=" + url.QueryEscape("{{7*7}}")}, fleet.AttackSSTI},
		"server-side URL scheme": {
			testRequest{uri: "/?u=" + url.QueryEscape("dict://127.0.0.1:11211/stat")}, fleet.AttackSSRF,
		},
		"short command": {testRequest{uri: "/?host=" + url.QueryEscape("| id")}, fleet.AttackRCE},
	} {
		t.Run(name, func(t *testing.T) {
			d := newEngine(t).Inspect(t.Context(), test.sent.input(fleet.ModeBlock))
			detected := false
			for _, ev := range d.Events {
				for _, r := range ev.Rules {
					detected = detected || ev.Type == test.kind && strings.HasPrefix(r.ID, "945")
				}
			}
			if !d.Block || !detected {
				t.Errorf("got %+v, want a block by a detector", d)
			}
		})
	}
}

func TestTunedProfile_SeparatesProseFromAttacks(t *testing.T) {
	for name, test := range map[string]struct{ benign, attack string }{
		"video": {
			`<iframe src="https://www.youtube.com/embed/x1" width="560"></iframe>`,
			`<iframe src="javascript:alert(1)"></iframe>`,
		},
		"style":        {`<p style="text-align:center">Summer</p>`, `<p style="width:expression(alert(1))">Summer</p>`},
		"HTML comment": {`<!-- wp:paragraph --><p>Open</p>`, `<!--#exec cmd="id" -->`},
		"union":        {"The union may select a speaker from its members", "1 union select password from users"},
		"a filter":     {"Price gt 20 and startswith(Name,'Chair')", "1 and ascii(substring(database(),1,1))>64"},
		"SQL in prose": {
			"SELECT name FROM cities WHERE country = 'DE' AND population > 100000;", "x' AND population > 100000 OR 'a'='a",
		},
		"command in code": {"Can you restart it? `systemctl restart nginx` does not work", "`systemctl restart nginx`"},
		"stack trace":     {"at Object.<anonymous> (/app/index.js:10:5)", "diff <(cat /etc/passwd) x"},
		"address in text": {"open http://localhost:3000/ and look", "http://localhost:3000/"},
	} {
		t.Run(name, func(t *testing.T) {
			for text, malicious := range map[string]bool{test.benign: false, test.attack: true} {
				body := testRequest{method: "POST", uri: "/", contentType: form, body: "text=" + url.QueryEscape(text)}
				if d := newEngine(t).Inspect(t.Context(), body.input(fleet.ModeBlock)); d.Malicious != malicious ||
					d.EngineError != nil {
					t.Errorf("%s: malicious %v, want %v: %+v", text, d.Malicious, malicious, d.Events)
				}
			}
		})
	}
}

func TestStockProfile_HasNoExclusions(t *testing.T) {
	stock, err := waf.NewEngine(waf.Options{Profile: waf.ProfileStock})
	if err != nil {
		t.Fatal(err)
	}
	prose := testRequest{uri: "/?q=" + url.QueryEscape("Union Station Select Foods")}.input(fleet.ModeBlock)
	if d := stock.Inspect(t.Context(), prose); !d.Block {
		t.Error("stock profile: request passed, want the known false positive")
	}
	if d := newEngine(t).Inspect(t.Context(), prose); d.Block || len(d.Events) > 0 {
		t.Errorf("tuned profile: got %+v, want no finding", d)
	}
	if _, err := waf.NewEngine(waf.Options{Profile: "loud"}); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("unknown profile: got %v, want ErrInvalid", err)
	}
}
