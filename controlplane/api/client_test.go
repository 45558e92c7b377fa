package api_test

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
)

// testClient calls a member with a given identity.
type testClient struct {
	f     *fixture
	addr  string
	token string
	http  *http.Client
	// header is added to each request.
	header http.Header
}

func (f *fixture) at(i int, token string, cert ...tls.Certificate) testClient {
	var clientCert *tls.Certificate
	if len(cert) > 0 {
		clientCert = &cert[0]
	}
	tr := &http.Transport{TLSClientConfig: f.tls(clientCert), ForceAttemptHTTP2: true}
	f.t.Cleanup(tr.CloseIdleConnections)
	return testClient{
		f: f, addr: f.members[i].addr, token: token, http: &http.Client{Transport: tr, Timeout: testTimeout},
		header: http.Header{},
	}
}

// op returns an operator client for the first member.
func (f *fixture) op() testClient { return f.at(0, f.operator) }

func (a testClient) with(name, value string) testClient {
	a.header = a.header.Clone()
	a.header.Add(name, value)
	return a
}

// without omits a header that call would add.
func (a testClient) without(name string) testClient {
	a.header = a.header.Clone()
	a.header[name] = nil
	return a
}

// http1 switches to HTTP/1.1.
func (a testClient) http1() testClient {
	tr := &http.Transport{TLSClientConfig: a.http.Transport.(*http.Transport).TLSClientConfig.Clone()} //nolint:forcetypeassert // created by fixture.at
	tr.TLSClientConfig.NextProtos = nil
	a.f.t.Cleanup(tr.CloseIdleConnections)
	a.http = &http.Client{Transport: tr, Timeout: testTimeout}
	return a
}

// response is a buffered API response.
type response struct {
	t      *testing.T
	status int
	header http.Header
	body   []byte
	apiv1.Problem
}

// call sends a request. A string or io.Reader body is sent as is, and anything else as JSON.
func (a testClient) call(method, path string, body any) response {
	a.f.t.Helper()
	t := a.f.t
	var rd io.Reader
	switch b := body.(type) {
	case nil:
	case string:
		rd = strings.NewReader(b)
	case io.Reader:
		rd = b
	default:
		raw, err := json.Marshal(b)
		must(t, err)
		rd = bytes.NewReader(raw)
	}
	req, err := http.NewRequestWithContext(t.Context(), method, "https://"+a.addr+path, rd)
	must(t, err)
	if rd != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if method == http.MethodPatch || method == http.MethodDelete {
		req.Header.Set("If-Match", "*") // unless the test overrides it
	}
	maps.Copy(req.Header, a.header)
	if a.token != "" {
		req.Header.Set("Authorization", "Bearer "+a.token)
	}
	res, err := a.http.Do(req)
	must(t, err)
	defer func() { _ = res.Body.Close() }()
	out := response{t: t, status: res.StatusCode, header: res.Header}
	out.body, err = io.ReadAll(res.Body)
	must(t, err)
	if res.StatusCode >= 400 {
		out.checkProblem(method + " " + path)
	}
	return out
}

// checkProblem validates every error response against RFC 9457 and the API's extensions.
func (a *response) checkProblem(what string) {
	a.t.Helper()
	if ct := a.header.Get("Content-Type"); ct != "application/problem+json" {
		a.t.Errorf("%s: %d with content type %q: %.200s", what, a.status, ct, a.body)
		return
	}
	must(a.t, json.Unmarshal(a.body, &a.Problem))
	p := a.Problem
	if (a.status == 429 || a.status == 503) && a.header.Get("Retry-After") == "" && p.Kind != "sealed" {
		a.t.Errorf("%s: %d without Retry-After", what, a.status)
	}
	if p.Type != "urn:edgefleet:problem:"+p.Kind || p.Title == "" || p.Status != a.status || p.Detail == "" || p.Kind == "" ||
		p.RequestID == "" || len(p.TraceID) != 32 || p.RequestID != a.header.Get("X-Request-Id") ||
		len(a.header.Values("X-Request-Id")) != 1 {
		a.t.Errorf("%s: incomplete problem %s (X-Request-Id %v)", what, a.body, a.header.Values("X-Request-Id"))
	}
}

func (a response) want(status int) response {
	a.t.Helper()
	if a.status != status {
		a.t.Errorf("got %d %s, want %d", a.status, a.body, status)
	}
	return a
}

func (a response) into(v any) {
	a.t.Helper()
	must(a.t, json.Unmarshal(a.body, v))
}
