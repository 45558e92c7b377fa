package api_test

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// testClient.call also checks that each response is a complete problem.
func TestProblem_AllErrors(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	op, anonymous := f.op(), f.at(0, "")
	host := `{"name":"api.example.com","origins":[{"url":"https://203.0.113.9"}]}`
	op.call("POST", "/v1/tenants/red/hosts", host).want(201)
	for name, test := range map[string]struct {
		got    response
		status int
		kind   string
		field  string
	}{
		"no token":                {anonymous.call("GET", "/v1/whoami", nil), 401, "unauthenticated", "token"},
		"no token and a bad body": {anonymous.call("POST", "/v1/tenants", `{`), 401, "unauthenticated", "token"},
		"an unknown token": {
			f.at(0, "eft1.tok-1.secret").call("GET", "/v1/whoami", nil), 401, "unauthenticated", "token",
		},
		"wrong secret": {f.at(0, red+"x").call("GET", "/v1/whoami", nil), 401, "unauthenticated", "token"},
		"empty secret": {
			f.at(0, red[:strings.LastIndex(red, ".")+1]).call("GET", "/v1/whoami", nil), 401, "unauthenticated", "token",
		},
		"no token but basic auth": {
			anonymous.with("Authorization", "Basic eA==").call("GET", "/v1/whoami", nil), 401, "unauthenticated", "token",
		},
		"tenant's token":           {f.at(0, red).call("GET", "/v1/groups", nil), 403, "denied", ""},
		"denied before validation": {f.at(0, red).call("POST", "/v1/tenants", `{"nope":1}`), 403, "denied", ""},
		"another tenant": {
			f.at(0, red).call("GET", "/v1/tenants/blue/hosts", nil), 404, "not_found", "tenant",
		},
		"unknown object":     {op.call("GET", "/v1/nodes/n1", nil), 404, "not_found", "node"},
		"unknown path":       {op.call("GET", "/v1/nothing", nil), 404, "not_found", "path"},
		"outside of the API": {anonymous.call("GET", "/", nil), 404, "not_found", "path"},
		"trailing slash":     {op.call("GET", "/v1/nodes/", nil), 404, "not_found", "path"},
		"double slash":       {op.call("GET", "/v1//nodes", nil), 404, "not_found", "path"},
		"path with dots":     {op.call("GET", "/v1/tenants/../nodes", nil), 404, "not_found", "path"},
		"wrong method":       {op.call("PUT", "/v1/nodes", nil), 405, "not_found", "method"},
		"made-up method":     {op.call("BREW", "/v1/nodes", nil), 405, "not_found", "method"},
		"duplicate object":   {op.call("POST", "/v1/tenants", `{"id":"red"}`), 409, "conflict", ""},
		"oversized body": {
			op.call("POST", "/v1/tenants", `{"id":"`+strings.Repeat("x", 1<<20)+`"}`), 413, "too_large", "body",
		},
		"oversized chunked body": {
			op.call("POST", "/v1/tenants", io.MultiReader(strings.NewReader(strings.Repeat("x", 1<<20+1)))), 413,
			"too_large", "body",
		},
		"another content type": {
			op.with("Content-Type", "text/plain").call("POST", "/v1/tenants", strings.NewReader("id=x")), 415,
			"invalid", "body",
		},
		"a form": {
			op.with("Content-Type", "application/x-www-form-urlencoded").call("POST", "/v1/tenants",
				strings.NewReader("id=x")), 415, "invalid", "body",
		},
		"no body":                       {op.call("POST", "/v1/tenants", nil), 400, "invalid", ""},
		"truncated body":                {op.call("POST", "/v1/tenants", `{"id":`), 400, "invalid", "body"},
		"trailing data":                 {op.call("POST", "/v1/tenants", `{"id":"x"}{"id":"y"}`), 400, "invalid", "body"},
		"duplicate key":                 {op.call("POST", "/v1/tenants", `{"id":"x","id":"y"}`), 400, "invalid", "body"},
		"duplicate key with other case": {op.call("POST", "/v1/tenants", `{"id":"x","ID":"y"}`), 400, "invalid", "body"},
		"nested duplicate key": {
			op.call("POST", "/v1/tenants/red/hosts",
				`{"name":"x.example.com","origins":[{"url":"https://a.example"},{"url":"https://b.example","url":"https://c.example"}]}`),
			400, "invalid", "body",
		},
		"excessive nesting": {op.call("POST", "/v1/tenants", strings.Repeat("[", 1000)), 400, "invalid", "body"},
		"an unknown field": {
			op.call("POST", "/v1/tenants", `{"id":"x","admin":true}`), 422, "invalid", "body.admin",
		},
		"unknown field, deep": {
			op.call("POST", "/v1/tenants/red/hosts",
				`{"name":"x.example.com","origins":[{"url":"https://a.example","x":1}]}`), 422, "invalid",
			"body.origins[0].x",
		},
		"missing field":           {op.call("POST", "/v1/tenants/red/hosts", `{"origins":[]}`), 422, "invalid", "body"},
		"wrong type":              {op.call("POST", "/v1/tenants", `{"id":7}`), 422, "invalid", "body.id"},
		"bad value":               {op.call("POST", "/v1/tenants", `{"id":"Not An Id"}`), 422, "invalid", "tenant"},
		"unknown query parameter": {op.call("GET", "/v1/tenants?admin=1", nil), 422, "invalid", "query.admin"},
		"limit too high":          {op.call("GET", "/v1/tenants?limit=101", nil), 422, "invalid", "query.limit"},
		"limit below 1":           {op.call("GET", "/v1/tenants?limit=0", nil), 422, "invalid", "query.limit"},
		"invalid consistency": {
			op.call("GET", "/v1/tenants?consistency=maybe", nil), 422, "invalid", "query.consistency",
		},
	} {
		a := test.got
		if a.status != test.status || a.Kind != test.kind || a.Field != test.field {
			t.Errorf("%s: got %d %s %q (%s), want %d %s %q", name, a.status, a.Kind, a.Field, a.Detail, test.status,
				test.kind, test.field)
		}
		if test.status == 401 && a.header.Get("WWW-Authenticate") == "" {
			t.Errorf("%s: no WWW-Authenticate", name)
		}
	}
	if allow := op.call("PUT", "/v1/nodes", nil).header.Get("Allow"); !strings.Contains(allow, "GET") {
		t.Errorf("Allow is %q", allow)
	}
}

func TestProblem_NoLeader(t *testing.T) {
	t.Parallel()
	f := open(t, 2)
	f.tenant("red", "")
	f.lead("")
	for _, call := range []struct{ method, path string }{{"GET", "/v1/tenants"}, {"POST", "/v1/tenants"}} {
		a := f.op().call(call.method, call.path, apiv1.TenantCreate{ID: "x"}).want(503)
		if a.Kind != "unavailable" || a.header.Get("Retry-After") != "1" {
			t.Errorf("%s: %s, Retry-After %q", call.method, a.body, a.header.Get("Retry-After"))
		}
	}
	f.op().call("GET", "/v1/tenants?consistency=stale", nil).want(200)
	f.op().call("GET", "/v1/tenants/red/events", nil).want(200)
	f.op().call("GET", "/v1/cluster", nil).want(200)
	f.op().call("HEAD", "/v1/cluster", nil).want(200)

	f.lead("m1")
	f.log.mu.Lock()
	f.log.readIndex = func() (uint64, error) {
		return 0, fleet.NewError(fleet.ErrUnavailable, "", "leadership is not certain")
	}
	f.log.fail = fleet.NewError(fleet.ErrUnavailable, "", "leadership was lost")
	f.log.mu.Unlock()
	for _, method := range []string{"GET", "POST"} {
		if a := f.op().call(method, "/v1/tenants",
			apiv1.TenantCreate{ID: "x"}).want(503); a.header.Get("Retry-After") != "1" {
			t.Errorf("%s: Retry-After %q", method, a.header.Get("Retry-After"))
		}
	}
	f.log.mu.Lock()
	f.log.fail = errors.New("secret-detail")
	f.log.mu.Unlock()
	a := f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "x"}).want(500)
	if strings.Contains(string(a.body), "secret-detail") || !strings.Contains(f.members[0].logs.String(), a.RequestID) {
		t.Errorf("internal error leaked details: %s", a.body)
	}
	must(t, f.members[0].server.Close())
	if a := f.at(1, f.operator).call("POST", "/v1/tenants",
		apiv1.TenantCreate{ID: "x"}).want(503); a.header.Get("Retry-After") != "1" {
		t.Errorf("unreachable leader: %s", a.body)
	}
}

func TestAuthLimiter_BlocksSource(t *testing.T) {
	f := open(t, 1)
	var last response
	for range 21 {
		last = f.at(0, "eft1.tok-0.guess").call("GET", "/v1/whoami", nil)
	}
	if s := last.header.Get("Retry-After"); last.status != 429 || last.Kind != "rate_limited" || s == "" || s == "0" {
		t.Errorf("got %d %s, Retry-After %q", last.status, last.Kind, s)
	}
	// The block also applies to join tokens.
	f.at(0, "").call("POST", "/v1/edge/enroll", enrollment(t, "efn1.a.b.c")).want(429)
}

func TestServeHTTP_RecoversPanic(t *testing.T) {
	f := open(t, 1)
	f.log.mu.Lock()
	f.log.readIndex = func() (uint64, error) { panic("boom") }
	f.log.mu.Unlock()
	a := f.op().call("GET", "/v1/tenants", nil).want(500)
	if a.Kind != "internal" || strings.Contains(string(a.body), "boom") {
		t.Errorf("got %s", a.body)
	}
	logs := f.members[0].logs.String()
	if !strings.Contains(logs, "request panicked") || !strings.Contains(logs, a.RequestID) ||
		!strings.Contains(logs, "boom") {
		t.Errorf("the panic was not logged: %s", logs)
	}
	f.op().call("GET", "/v1/cluster", nil).want(200)
}

func TestAccessLog_OmitsSecrets(t *testing.T) {
	f := open(t, 2)
	red := f.tenant("red", "")
	f.at(1, red).call("GET", "/v1/tenants/red/hosts", nil).want(200)
	f.at(1, red+"x").call("GET", "/v1/tenants/red/hosts?cursor=querytext", nil).want(401)
	f.op().call("POST", "/v1/tenants", `{"id":"bodytext"}`).want(201)
	for _, m := range f.members {
		logs := m.logs.String()
		if !strings.Contains(logs, "level=DEBUG") || !strings.Contains(logs, "path=/v1/tenants/red/hosts") {
			t.Errorf("%s has no access log: %s", m.id, logs)
		}
		for _, secret := range []string{
			f.operator[strings.LastIndex(f.operator, ".")+1:], red[strings.LastIndex(red, ".")+1:], "querytext", "bodytext",
		} {
			if strings.Contains(logs, secret) {
				t.Errorf("%s logs %q", m.id, secret)
			}
		}
	}
}

func TestReadBody_Timeout(t *testing.T) {
	f := open(t, 2)
	for i := range f.members { // a follower times out before forwarding
		f.members[i].api.SetLimits(server.Limits{BodyTimeout: 100 * time.Millisecond})
		tc := f.tls(nil)
		tc.NextProtos = []string{"http/1.1"}
		conn, err := tls.Dial("tcp", f.members[i].addr, tc)
		must(t, err)
		defer func() { _ = conn.Close() }()
		_, err = fmt.Fprintf(conn,
			"POST /v1/tenants HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{",
			f.operator)
		must(t, err)
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		must(t, err)
		body, err := io.ReadAll(res.Body)
		must(t, err)
		must(t, res.Body.Close())
		a := response{t: t, status: res.StatusCode, header: res.Header, body: body}
		a.checkProblem("a slow body")
		if a.want(408).Kind != "timeout" {
			t.Errorf("got %s", body)
		}
	}
}
