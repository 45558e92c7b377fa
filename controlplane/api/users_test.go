package api_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// scopePath returns the collection path for the operator scope or a tenant.
func scopePath(tenant fleet.TenantID, rest string) string {
	if tenant == "" {
		return "/v1/" + rest
	}
	return "/v1/tenants/" + string(tenant) + "/" + rest
}

// userToken creates a user and returns a personal token for it.
func (f *fixture) userToken(name string, tenant fleet.TenantID, roles ...fleet.RoleName) (token string) {
	f.t.Helper()
	f.op().call("POST", scopePath(tenant, "users"), apiv1.UserCreate{ID: name, Roles: roles}).want(201)
	var first, personal apiv1.TokenCreated
	f.op().call("POST", scopePath(tenant, "tokens"), apiv1.TokenCreate{User: name}).want(201).into(&first)
	f.at(0, first.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{}).want(201).into(&personal)
	f.at(0, first.Secret).call("GET", "/v1/whoami", nil).want(401) // replaced by the rotation
	return personal.Secret
}

// Calls every operation with every role of the vendor, the tenant and another tenant, and checks the result against the
// declared scope, permission and duty.
func TestAuthorize_RoleMatrix(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", fleet.SecurityEdge)
	f.tenant("blue", fleet.SecurityEdge)
	_, d := spec(t)
	calls := 0
	for _, tenant := range []fleet.TenantID{"", "red", "blue"} {
		for _, role := range fleet.BuiltinRoles() {
			token := f.userToken(strings.ReplaceAll(string(role), "_", "-"), tenant, role)
			builtin, _ := fleet.BuiltinPermissions(role)
			granted, party := builtin.InScope(tenant), fleet.Vendor
			if tenant != "" {
				party = fleet.Client
			}
			a := f.at(0, token).with("If-Match", `"999999"`) // no object has this revision
			for path, methods := range d.Paths {
				for method, o := range methods {
					if o.ID == "event-tail" { // never returns; covered by the stream tests
						continue
					}
					want := 200
					switch {
					case o.Scope == "nothing":
						continue
					case strings.Contains(o.Scope, "certificate"), o.Scope == "an operator token" && tenant != "":
						want = 403
					case strings.Contains(path, "{tenant}") && tenant == "blue" && o.Scope != "an operator token":
						want = 404
					case !granted.Has(fleet.Permission(o.Permission)), fleet.Authorize(fleet.DutyID(o.Duty),
						fleet.SecurityEdge, party) != nil:
						want = 403
					}
					var body any
					if o.RequestBody != nil {
						body = "{" // authorized callers get a parse error, so nothing changes
					}
					got := a.call(strings.ToUpper(method), fillPath(path), body)
					calls++
					if want == 403 && got.status != 403 || want == 404 && got.status != 404 ||
						want == 200 && (got.status == 401 || got.status == 403) {
						t.Errorf("%s of %q: %s: got %d %s, want %d", role, tenant, o.ID, got.status, got.body, want)
					}
				}
			}
		}
	}
	if calls < 500 {
		t.Errorf("got %d calls, want at least 500", calls)
	}
}

func fillPath(path string) string {
	path = strings.NewReplacer("{tenant}", "red", "{host}", "zz.example.com", "{digest}",
		"sha256:"+strings.Repeat("0", 64)).Replace(path)
	for {
		from, rest, ok := strings.Cut(path, "{")
		if !ok {
			return path
		}
		_, rest, _ = strings.Cut(rest, "}")
		path = from + "zz" + rest
	}
}

// Repeats the most important cases with hand-written expectations.
func TestAuthorize_BuiltinRoles(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", "")
	tokens := map[string]string{}
	for _, tenant := range []fleet.TenantID{"", "red"} {
		for _, role := range fleet.BuiltinRoles() {
			tokens[string(role)+"@"+string(tenant)] = f.userToken(strings.ReplaceAll(string(role), "_", "-"), tenant, role)
		}
	}
	host := `{"name":"%s.example.com","origins":[{"url":"https://203.0.113.9"}]}`
	for i, test := range []struct {
		who, method, path, body string
		status                  int
	}{
		{"administrator@", "POST", "/v1/tenants", `{"id":"t%d"}`, 201},
		{"analyst@", "POST", "/v1/tenants", `{"id":"t%d"}`, 403},
		{"administrator@red", "POST", "/v1/tenants", `{"id":"t%d"}`, 403},
		{"administrator@red", "POST", "/v1/tenants/red/hosts", host, 201},
		{"analyst@red", "POST", "/v1/tenants/red/hosts", host, 201},
		{"analyst@", "POST", "/v1/tenants/red/hosts", host, 201},
		{"read_only@red", "POST", "/v1/tenants/red/hosts", host, 403},
		{"api_developer@red", "POST", "/v1/tenants/red/hosts", host, 403},
		{"api_developer@red", "GET", "/v1/tenants/red/hosts", "", 200},
		{"api_developer@red", "GET", "/v1/tenants/red/events", "", 403},
		{"read_only@red", "GET", "/v1/tenants/red/events", "", 200},
		{"deploy@red", "GET", "/v1/tenants/red/events", "", 403},
		{"deploy@", "POST", "/v1/join-tokens", `{"kind":"node"}`, 201},
		{"deploy@", "POST", "/v1/join-tokens", `{"kind":"member"}`, 403},
		{"administrator@", "POST", "/v1/join-tokens", `{"kind":"member"}`, 201},
		{"deploy@red", "POST", "/v1/join-tokens", `{"kind":"node"}`, 403},
		{"analyst@", "POST", "/v1/tokens", `{}`, 403},
		{"analyst@", "DELETE", "/v1/users/deploy", "", 403},
		{"analyst@", "GET", "/v1/audit", "", 200},
		{"deploy@", "GET", "/v1/audit", "", 403},
		{"administrator@red", "POST", "/v1/tenants/red/users/deploy/disable", "", 200},
		{"administrator@", "POST", "/v1/tenants/red/users/analyst/disable", "", 403}, // offboarding is the customer's duty
		{"read_only@", "GET", "/v1/whoami", "", 200},
	} {
		var body any
		if test.body != "" {
			body = test.body
			if strings.Contains(test.body, "%") {
				body = strings.NewReplacer("%s", fmt.Sprint("h", i), "%d", fmt.Sprint(i)).Replace(test.body)
			}
		}
		if got := f.at(0, tokens[test.who]).call(test.method, test.path, body); got.status != test.status {
			t.Errorf("%s: %s %s: got %d %s, want %d", test.who, test.method, test.path, got.status, got.body, test.status)
		}
	}
}

func TestAuthorize_NoPrivilegeEscalation(t *testing.T) {
	f := open(t, 1)
	f.tenant("red", "")
	var manager apiv1.TokenCreated
	// May manage users and tokens, but not hosts.
	limited := []fleet.Permission{fleet.PermUsersRead, fleet.PermUsersWrite, fleet.PermTokensRead, fleet.PermTokensWrite}
	f.op().call("POST", "/v1/tenants/red/roles", apiv1.RoleCreate{Name: "manager", Permissions: limited}).want(201)
	f.op().call("POST", "/v1/tenants/red/users",
		apiv1.UserCreate{ID: "manager1", Roles: []fleet.RoleName{"manager"}}).want(201)
	f.op().call("POST", "/v1/tenants/red/users",
		apiv1.UserCreate{ID: "admin1", Roles: []fleet.RoleName{"administrator"}}).want(201)
	var adminToken apiv1.TokenCreated
	f.op().call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{User: "admin1"}).want(201).into(&adminToken)
	f.op().call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{User: "manager1"}).want(201).into(&manager)
	asManager := f.at(0, manager.Secret)
	for name, got := range map[string]response{
		"create user with stronger role": asManager.call("POST", "/v1/tenants/red/users",
			apiv1.UserCreate{ID: "x", Roles: []fleet.RoleName{"analyst"}}),
		"grant self a stronger role": asManager.call("PATCH", "/v1/tenants/red/users/manager1",
			apiv1.UserUpdate{Roles: &[]fleet.RoleName{"administrator"}}),
		"create stronger role": asManager.call("POST", "/v1/tenants/red/roles",
			apiv1.RoleCreate{Name: "r", Permissions: []fleet.Permission{fleet.PermHostsWrite}}),
		"create unrestricted service token": asManager.call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{}),
		"create stronger service token": asManager.call("POST", "/v1/tenants/red/tokens",
			apiv1.TokenCreate{Permissions: []fleet.Permission{fleet.PermHostsRead}}),
		"create administrator token": asManager.call("POST", "/v1/tenants/red/tokens",
			apiv1.TokenCreate{User: "admin1"}),
		"delete administrator":  asManager.call("DELETE", "/v1/tenants/red/users/admin1", nil),
		"disable administrator": asManager.call("POST", "/v1/tenants/red/users/admin1/disable", nil),
		"revoke stronger token": asManager.call("DELETE", "/v1/tenants/red/tokens/"+string(adminToken.ID), nil),
		"create operator user": asManager.call("POST", "/v1/users",
			apiv1.UserCreate{ID: "x", Roles: []fleet.RoleName{"manager"}}),
	} {
		if got.status != 403 {
			t.Errorf("%s: got %d %s, want 403", name, got.status, got.body)
		}
	}
	asManager.call("POST", "/v1/tenants/red/users",
		apiv1.UserCreate{ID: "manager2", Roles: []fleet.RoleName{"manager"}}).want(201)

	// A restricted token cannot create or rotate to a broader token.
	var narrow, rotated apiv1.TokenCreated
	asManager.call("POST", "/v1/tenants/red/tokens",
		apiv1.TokenCreate{
			User: "manager1", Permissions: []fleet.Permission{fleet.PermTokensWrite, fleet.PermHostsWrite},
		}).want(201).into(&narrow)
	var who apiv1.Whoami
	f.at(0, narrow.Secret).call("GET", "/v1/whoami", nil).want(200).into(&who)
	if diff := cmp.Diff([]fleet.Permission{fleet.PermTokensWrite}, who.Permissions); diff != "" {
		t.Error(diff) // manager1 lacks hosts:write
	}
	f.at(0, narrow.Secret).call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{User: "manager1"}).want(403)
	f.at(0, narrow.Secret).call("POST", "/v1/whoami/rotate", apiv1.TokenRotate{}).want(201).into(&rotated)
	f.at(0, rotated.Secret).call("GET", "/v1/tenants/red/users", nil).want(403)
	// Removing a role also affects existing tokens.
	f.op().call("PATCH", "/v1/tenants/red/users/manager1", apiv1.UserUpdate{Roles: &[]fleet.RoleName{"read_only"}}).want(200)
	f.at(0, rotated.Secret).call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{User: "manager1"}).want(403)
}

func TestTokenCreate_Lifetime(t *testing.T) {
	f := open(t, 1)
	f.op().call("POST", "/v1/users", apiv1.UserCreate{ID: "alice", Roles: []fleet.RoleName{"analyst"}}).want(201)
	for _, test := range []struct {
		in       apiv1.TokenCreate
		status   int
		lifetime time.Duration
	}{
		{apiv1.TokenCreate{User: "alice"}, 201, fleet.DefaultTokenLifetime},
		{apiv1.TokenCreate{User: "alice", TTL: "1h"}, 201, time.Hour},
		{apiv1.TokenCreate{User: "alice", TTL: "8761h"}, 422, 0},
		{apiv1.TokenCreate{User: "alice", TTL: "0s"}, 422, 0},
		{apiv1.TokenCreate{User: "alice", TTL: "-1h"}, 422, 0},
		{apiv1.TokenCreate{User: "alice", TTL: "x"}, 422, 0},
		{apiv1.TokenCreate{User: "nobody"}, 404, 0},
		{apiv1.TokenCreate{Permissions: []fleet.Permission{"root"}}, 422, 0},
		{apiv1.TokenCreate{}, 201, 0},
		{apiv1.TokenCreate{TTL: "87600h"}, 201, 87600 * time.Hour},
	} {
		var created apiv1.TokenCreated
		if got := f.op().call("POST", "/v1/tokens", test.in); got.status != test.status {
			t.Errorf("%+v: %d %s", test.in, got.status, got.body)
		} else if test.status == 201 {
			got.into(&created)
			if got := created.ExpiresAt.Sub(created.CreatedAt); test.lifetime == 0 != created.ExpiresAt.IsZero() ||
				test.lifetime != 0 && (got-test.lifetime).Abs() > time.Minute {
				t.Errorf("%+v: got lifetime %s", test.in, got)
			}
		}
	}
	f.op().call("PATCH", "/v1/access", map[string]any{"max_token_days": 1}).want(200)
	f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{User: "alice", TTL: "25h"}).want(422)
	var created apiv1.TokenCreated
	f.op().call("POST", "/v1/tokens", apiv1.TokenCreate{User: "alice"}).want(201).into(&created)
	if created.ExpiresAt.Sub(created.CreatedAt) > 24*time.Hour {
		t.Errorf("token expires at %s, want within a day", created.ExpiresAt)
	}
}

// All invalid tokens get the same response.
func TestAuthenticate_UniformFailures(t *testing.T) {
	f := open(t, 2)
	alice := f.userToken("alice", "", "analyst")
	bob := f.userToken("bob", "", "analyst")
	gone := f.userToken("gone", "", "analyst")
	f.op().call("POST", "/v1/users/bob/disable", nil).want(200)
	f.op().call("DELETE", "/v1/users/gone", nil).want(200)
	ended := fleet.Token{ID: "tok-ended", Role: fleet.RoleOperator, ExpiresAt: time.Now().Add(-time.Minute)}
	secret := strings.Repeat("s", 43)
	f.propose(command.TokenIssue{Token: fleet.TokenRecord{Token: ended, Hash: hash(secret)}})
	id := strings.Split(alice, ".")[1]
	for i := range f.members {
		first := ""
		for name, token := range map[string]string{
			"unknown": fleet.FormatToken("tok-x", secret), "wrong secret": fleet.FormatToken(fleet.TokenID(id), secret),
			"mistyped": alice[:len(alice)-1] + "x", "ended": fleet.FormatToken("tok-ended", secret), "disabled": bob,
			"deleted": gone, "garbage": "x",
		} {
			got := f.at(i, token).call("GET", "/v1/whoami", nil).want(401)
			got.RequestID, got.TraceID = "", ""
			seen := fmt.Sprintf("%+v %s", got.Problem, got.header.Get("WWW-Authenticate"))
			if first == "" {
				first = seen
			}
			if seen != first {
				t.Errorf("m%d: %s: got %s, others get %s", i+1, name, seen, first)
			}
		}
		f.at(i, alice).call("GET", "/v1/whoami", nil).want(200)
	}
}

func TestAuthenticate_LaggingFollower(t *testing.T) {
	f := open(t, 2)
	f.lag(1, true)
	red := f.tenant("red", "")
	for range 30 { // more than the per-address failure limit
		f.at(1, red).call("GET", "/v1/tenants/red", nil).want(200)
	}
	for range 20 {
		f.at(1, fleet.FormatToken("tok-x", strings.Repeat("s", 43))).call("GET", "/v1/whoami", nil).want(401)
	}
	for i := range f.members { // both the leader and the forwarding follower counted the failures
		if got := f.at(i, red).call("GET", "/v1/tenants/red", nil).want(429); got.header.Get("Retry-After") == "" {
			t.Errorf("m%d: %v", i+1, got.header)
		}
	}
}

func TestUserDisable_RevokesOnAllMembers(t *testing.T) {
	f := open(t, 3)
	f.tenant("red", "")
	for i := range f.members { // revocation must end the streams without the periodic recheck
		f.members[i].api.SetStreamIntervals(time.Hour, time.Hour)
	}
	carol := f.userToken("carol", "red", "analyst")
	tenantAdmin := f.userToken("admin1", "red", "administrator")
	var streams []<-chan string
	for i := range f.members {
		lines, _ := f.at(i, carol).stream("/v1/tenants/red/events:tail")
		next(t, lines)
		streams = append(streams, lines)
	}
	var ended apiv1.UserRevoked
	f.at(1, tenantAdmin).call("POST", "/v1/tenants/red/users/carol/disable", nil).want(200).into(&ended)
	if diff := cmp.Diff(apiv1.Settled{Confirmed: []fleet.MemberID{"m1", "m2", "m3"}, Unconfirmed: []fleet.MemberID{}},
		ended.Settled); diff != "" {
		t.Error(diff)
	}
	for i := range f.members {
		for _, path := range []string{"/v1/whoami", "/v1/whoami?consistency=stale", "/v1/tenants/red/events"} {
			f.at(i, carol).call("GET", path, nil).want(401)
		}
		awaitEnd(t, streams[i])
	}
	// A lagging member is reported as unconfirmed, and still rejects the token on reads that reach the leader.
	f.at(0, tenantAdmin).call("POST", "/v1/tenants/red/users/carol/enable", nil).want(200)
	f.at(2, carol).call("GET", "/v1/whoami?consistency=stale", nil).want(200)
	f.members[0].api.SetSettleTimeout(200 * time.Millisecond)
	f.lag(2, true)
	f.at(0, tenantAdmin).call("DELETE", "/v1/tenants/red/users/carol", nil).want(200).into(&ended.Settled)
	if diff := cmp.Diff([]fleet.MemberID{"m3"}, ended.Unconfirmed); diff != "" {
		t.Error(diff)
	}
	f.at(2, carol).call("GET", "/v1/whoami", nil).want(401)
	f.lag(2, false)
	f.at(2, carol).call("GET", "/v1/whoami?consistency=stale", nil).want(401)
}

func TestFlushTokenUsage(t *testing.T) {
	f := open(t, 2)
	alice := f.userToken("alice", "", "analyst")
	idle := func(who string) int {
		var p apiv1.Page[fleet.User]
		f.op().call("GET", "/v1/users?idle="+who, nil).want(200).into(&p)
		return len(p.Items)
	}
	if idle("1ns") != 1 || idle("1h") != 0 {
		t.Error("want a new user to be idle for 1ns but not for 1h")
	}
	f.op().call("GET", "/v1/users?idle=soon", nil).want(422)
	f.at(1, alice).call("GET", "/v1/whoami?consistency=stale", nil).want(200) // seen only by m2
	before := len(f.audit())
	entries := f.entries()
	must(t, f.members[1].api.FlushTokenUsage(t.Context()))
	must(t, f.members[1].api.FlushTokenUsage(t.Context())) // nothing new to flush
	if got := f.entries() - entries; got != 1 || len(f.audit()) != before {
		t.Errorf("%d log entries, %d audit entries", got, len(f.audit())-before)
	}
	var u fleet.User
	f.op().call("GET", "/v1/users/alice", nil).want(200).into(&u)
	tok, _ := f.members[0].state.Read().Token(fleet.TokenID(strings.Split(alice, ".")[1]))
	if u.LastSeenAt.IsZero() || !u.LastSeenAt.Equal(tok.LastUsedAt) || u.Revision == 0 {
		t.Errorf("last seen %s, last used %s", u.LastSeenAt, tok.LastUsedAt)
	}
	f.at(0, alice).call("GET", "/v1/whoami", nil).want(200)
	must(t, f.members[0].api.FlushTokenUsage(t.Context())) // too soon for another entry for this token
	if got, _ := f.members[0].state.Read().Token(tok.ID); !got.LastUsedAt.Equal(tok.LastUsedAt) {
		t.Error("every use was persisted")
	}
	carol := f.userToken("carol", "", "analyst") // its use is not persisted yet
	f.lead("")
	f.at(1, carol).call("GET", "/v1/whoami?consistency=stale", nil).want(200)
	if err := f.members[1].api.FlushTokenUsage(t.Context()); err == nil {
		t.Error("flush succeeded without a leader")
	}
}

func TestUsers_TenantIsolation(t *testing.T) {
	f := open(t, 1)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	for _, token := range []string{red, blue} { // the same name in two tenants does not conflict
		tenant := map[string]string{red: "red", blue: "blue"}[token]
		f.at(0, token).call("POST", "/v1/tenants/"+tenant+"/users",
			apiv1.UserCreate{ID: "alice", Roles: []fleet.RoleName{"analyst"}}).want(201)
	}
	f.at(0, red).call("POST", "/v1/tenants/red/roles",
		apiv1.RoleCreate{Name: "r", Permissions: []fleet.Permission{"hosts:read"}}).want(201)
	f.at(0, blue).call("POST", "/v1/tenants/blue/users", apiv1.UserCreate{ID: "bob", Roles: []fleet.RoleName{"r"}}).want(404)
	f.at(0, red).call("DELETE", "/v1/tenants/blue/users/alice", nil).want(404)
	f.at(0, red).call("GET", "/v1/tenants/red/users/alice@blue", nil).want(404)
	for _, id := range []string{"alice@blue", "a b", "", "Alice", strings.Repeat("a", 64)} {
		f.at(0, red).call("POST", "/v1/tenants/red/users", apiv1.UserCreate{ID: id, Roles: []fleet.RoleName{}}).want(422)
	}
	var p apiv1.Page[fleet.User]
	f.at(0, red).call("GET", "/v1/tenants/red/users", nil).want(200).into(&p)
	if len(p.Items) != 1 || p.Items[0].ID != "alice@red" {
		t.Errorf("red sees %+v", p.Items)
	}
	f.op().call("GET", "/v1/users", nil).want(200).into(&p)
	if len(p.Items) != 0 {
		t.Errorf("the vendor's users are %+v", p.Items)
	}
}

func TestAudit_RecordsReason(t *testing.T) {
	f := open(t, 2)
	f.at(1, f.operator).with("Edgefleet-Reason", "ticket 7").call("POST", "/v1/users",
		apiv1.UserCreate{ID: "alice", Roles: []fleet.RoleName{}}).want(201)
	entries := f.audit()
	if e := entries[len(entries)-1]; e.Reason != "ticket 7" {
		t.Errorf("got %+v", e)
	}
	f.op().with("Edgefleet-Reason", strings.Repeat("x", fleet.MaxCommentLength+1)).call(http.MethodPost, "/v1/users",
		apiv1.UserCreate{ID: "bob"}).want(413)
}
