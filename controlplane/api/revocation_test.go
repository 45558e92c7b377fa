package api_test

import (
	"crypto/rand"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// startSlowRequest starts a request and returns once the member is reading its body, which uses up the caller's
// concurrency limit. finish sends the rest and returns the status.
func (a testClient) startSlowRequest(method, path, body string) (finish func() int) {
	a.f.t.Helper()
	for _, m := range a.f.members {
		m.api.SetLimits(server.Limits{Concurrency: 1})
	}
	rd, wr := io.Pipe()
	reads := make(chan struct{})
	ctx := httptrace.WithClientTrace(a.f.t.Context(), &httptrace.ClientTrace{Got100Continue: func() { close(reads) }})
	req, err := http.NewRequestWithContext(ctx, method, "https://"+a.addr+path, rd)
	must(a.f.t, err)
	req.Header.Set("Expect", "100-continue")
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Authorization", "Bearer "+a.token)
	status := make(chan int, 1)
	go func() {
		res, err := a.http.Do(req)
		if err != nil {
			status <- 0
			return
		}
		_ = res.Body.Close()
		status <- res.StatusCode
	}()
	select {
	case <-reads:
	case early := <-status:
		a.f.t.Fatalf("got %d before the body was read", early)
	}
	_, err = io.WriteString(wr, body[:1])
	must(a.f.t, err)
	a.call("GET", "/v1/whoami", nil).want(429)
	return func() int {
		a.f.t.Helper()
		_, err := io.WriteString(wr, body[1:])
		must(a.f.t, err)
		must(a.f.t, wr.Close())
		return <-status
	}
}

func TestRevocation_AbortsMutation(t *testing.T) {
	f := open(t, 1)
	var service apiv1.TokenCreated
	f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{}).want(201).into(&service)
	alice := f.userToken("alice", "", "administrator")
	for name, test := range map[string]struct {
		token string
		end   func()
	}{
		"revoked service token": {
			service.Secret, func() { f.op().call("DELETE", "/v1/tokens/"+string(service.ID), nil).want(200) },
		},
		"disabled user": {alice, func() { f.op().call("POST", "/v1/users/alice/disable", nil).want(200) }},
	} {
		t.Run(name, func(t *testing.T) {
			finish := f.at(0, test.token).startSlowRequest("POST", "/v1/tenants", `{"id":"late"}`)
			test.end()
			if status := finish(); status != 401 {
				t.Errorf("got %d", status)
			}
			f.op().call("GET", "/v1/tenants/late", nil).want(404)
		})
	}
}

func TestCallerLimiter_IndexDoesNotExemptMutation(t *testing.T) {
	f := open(t, 1)
	if status := f.op().startSlowRequest("POST", "/v1/tenants?index=1", `{"id":"a"}`)(); status != 422 {
		t.Errorf("got %d", status)
	}
}

func TestRevocation_AbortsDownload(t *testing.T) {
	f := open(t, 1)
	value := make([]byte, 1<<20)
	for i := range 24 { // exceeds the connection buffers
		_, _ = rand.Read(value)
		f.propose(command.EntryPut{Key: "k" + string(rune('a'+i)), Value: value})
	}
	var service apiv1.TokenCreated
	f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{}).want(201).into(&service)
	a := f.at(0, service.Secret)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+a.addr+"/v1/cluster/snapshot", nil)
	must(t, err)
	req.Header.Set("Authorization", "Bearer "+a.token)
	res, err := a.http.Do(req)
	must(t, err)
	defer func() { _ = res.Body.Close() }()
	_, err = io.ReadFull(res.Body, make([]byte, 1024))
	must(t, err)
	f.op().call("DELETE", "/v1/tokens/"+string(service.ID), nil).want(200)
	if n, err := io.Copy(io.Discard, res.Body); err == nil {
		t.Errorf("download completed with %d more bytes, want an error", n)
	}
}

func TestTokenRotate_CannotExtendLifetime(t *testing.T) {
	f := open(t, 1)
	f.op().call("POST", "/v1/users", apiv1.UserCreate{ID: "alice", Roles: []fleet.RoleName{"analyst"}}).want(201)
	for _, who := range []string{"", "alice"} {
		var created, next apiv1.TokenCreated
		f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{User: who, TTL: "2h"}).want(201).into(&created)
		for _, ttl := range []string{"2h1m", "720h"} {
			if got := f.at(0, created.Secret).call("POST", "/v1/whoami/rotate",
				apiv1.TokenRotate{TTL: ttl}).want(422); got.Field != "ttl" {
				t.Errorf("%s of %q: %s", ttl, who, got.body)
			}
		}
		f.at(0, created.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{TTL: "2h"}).want(201).into(&next)
		f.at(0, next.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{TTL: "1h"}).want(201).into(&created)
		if lifetime := created.ExpiresAt.Sub(created.CreatedAt); lifetime > time.Hour {
			t.Errorf("token of %q has lifetime %s", who, lifetime)
		}
		f.at(0, created.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{TTL: "2h"}).want(422)
	}
	var endless, created apiv1.TokenCreated
	f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{}).want(201).into(&endless)
	f.at(0, endless.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{TTL: "2h"}).want(201).into(&created)
	f.at(0, created.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{TTL: "3h"}).want(422)
}

func TestApproval_DeduplicatesRequests(t *testing.T) {
	f, alice, bob := openWithApproval(t)
	submit := func(who, role string) fleet.ApprovalID {
		t.Helper()
		return f.wantPending(f.at(1, who).call("POST", "/v1/users", `{"id":"eve","roles":["`+role+`"]}`)).ID
	}
	first := submit(alice, "administrator")
	if again := submit(alice, "administrator"); again != first {
		t.Errorf("got approvals %s and %s, want the same", first, again)
	}
	if other := submit(bob, "administrator"); other == first {
		t.Error("another user's request reused the approval")
	}
	if status, body := f.at(0, alice).restore(strings.NewReader("x"), "sha-256=:x:", f.statement(2)); status != 422 {
		t.Errorf("upload with an invalid digest: got %d %s, want 422", status, body)
	}
}
