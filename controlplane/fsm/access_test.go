package fsm_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func user(id fleet.UserID, roles ...fleet.RoleName) command.UserPut {
	_, tenant := id.Split()
	return command.UserPut{Put: create, ID: id, Tenant: tenant, Spec: fleet.UserSpec{Roles: roles}}
}

func role(name fleet.RoleName, tenant fleet.TenantID, ps ...fleet.Permission) command.RolePut {
	return command.RolePut{
		Role: fleet.CustomRole{Key: fleet.RoleKey(name, tenant), Name: name, Tenant: tenant, Permissions: ps},
	}
}

// issueToken returns a command that issues a token for owner, created by createdBy.
func issueToken(id fleet.TokenID, owner, createdBy fleet.UserID) command.TokenIssue {
	_, tenant := owner.Split()
	t := fleet.Token{
		ID: id, Role: fleet.RoleOperator, Tenant: tenant, Owner: owner, CreatedBy: createdBy, ExpiresAt: noon.Add(time.Hour),
	}
	if tenant != "" {
		t.Role = fleet.RoleTenant
	}
	return command.TokenIssue{Token: fleet.TokenRecord{Token: t, Hash: secretHash}}
}

func rotateToken(old, id fleet.TokenID, owner fleet.UserID) command.TokenIssue {
	b := issueToken(id, owner, "")
	b.Replaces = old
	return b
}

func approval(id fleet.ApprovalID, by fleet.UserID) command.ApprovalPut {
	return command.ApprovalPut{Approval: fleet.Approval{
		ID: id, Operation: "cluster-member-remove", Method: "DELETE", Path: "/v1/cluster/members/m9", Requester: by,
		ExpiresAt: noon.Add(time.Hour),
	}}
}

func twoPersonApproval(on bool) command.AccessPut {
	return command.AccessPut{Policy: fleet.AccessPolicy{TwoPersonApproval: on, MaxTokenDays: 365}}
}

func (d generator) access() command.Body {
	userID := pick[fleet.UserID](d, "alice", "alice", "bob", "bob", "carol@acme", "dave@beta", "", "Bad")
	roles := pick(d, nil, []fleet.RoleName{fleet.RoleAdministrator}, []fleet.RoleName{fleet.RoleAdministrator},
		[]fleet.RoleName{fleet.RoleReadOnly, "custom"}, []fleet.RoleName{"nothing"})
	id := fleet.TokenID(fmt.Sprint("u", d.IntN(6)))
	switch d.IntN(11) {
	case 0, 1:
		return with(user(userID, roles...), func(b *command.UserPut) { b.Put, b.Spec.Disabled = d.put(), d.IntN(4) == 0 })
	case 2:
		return command.UserDelete{ID: userID, IfRevision: d.put().IfRevision}
	case 3:
		return role(pick[fleet.RoleName](d, "custom", "other", fleet.RoleAnalyst), d.tenant(),
			pick(d, fleet.PermHostsRead, fleet.PermClusterRead, "bad"))
	case 4:
		return command.RoleDelete{Key: fleet.RoleKey(pick[fleet.RoleName](d, "custom", "other"), d.tenant())}
	case 5:
		return issueToken(id, userID, pick(d, userID, "alice", ""))
	case 6:
		return with(rotateToken(fleet.TokenID(fmt.Sprint("u", d.IntN(6))), id, userID), func(b *command.TokenIssue) {
			b.IntroducedBy = map[fleet.TokenID]fleet.UserID{"u1": "alice", "u2": "bob"}[id]
		})
	case 7:
		return command.TokensUsed{
			Uses: []command.TokenUse{
				{ID: id, At: noon.Add(time.Duration(d.IntN(100)) * time.Minute)}, {ID: d.token(), At: noon},
			},
		}
	case 8:
		return twoPersonApproval(d.IntN(2) == 0)
	case 9:
		return approval(fleet.ApprovalID(fmt.Sprint("a", d.IntN(8))), userID)
	}
	a := fleet.ApprovalID(fmt.Sprint("a", d.IntN(8)))
	return pick[command.Body](d, command.ApprovalDecide{ID: a, Approve: d.IntN(3) > 0, By: userID},
		command.ApprovalFinish{ID: a, Failed: d.IntN(2) == 0})
}

func TestUsersRolesAndTokens(t *testing.T) {
	disabled := func(id fleet.UserID, roles ...fleet.RoleName) command.UserPut {
		return with(user(id, roles...), func(b *command.UserPut) { b.Create, b.Spec.Disabled = false, true })
	}
	alice := []command.Body{user("alice", fleet.RoleAdministrator)}
	carol := []command.Body{user("carol@acme", fleet.RoleAnalyst)}
	// After these commands, only alice's personal token can manage access.
	onlyAlice := []command.Body{alice[0], issueToken("u1", "alice", "alice"), command.TokenDelete{ID: "op1"}}
	runCases(t, []testCase{
		{name: "create user", when: user("alice", fleet.RoleAdministrator), object: "user/alice"},
		{name: "create tenant user", when: carol[0], object: "user/carol@acme", tenant: "acme"},
		{name: "duplicate user", given: alice, when: alice[0], wantErr: fleet.ErrConflict},
		{name: "user of unknown tenant", when: user("carol@gamma"), wantErr: fleet.ErrNotFound},
		{
			name: "user ID of another tenant",
			when: with(user("carol@acme"), func(b *command.UserPut) { b.Tenant = "beta" }), wantErr: fleet.ErrInvalid,
		},
		{
			name: "tenant user ID without tenant",
			when: with(user("carol@acme"), func(b *command.UserPut) { b.Tenant = "" }), wantErr: fleet.ErrInvalid,
		},
		{name: "user with unknown role", when: user("alice", "root"), wantErr: fleet.ErrNotFound, errContains: "root"},
		{
			name: "user with role of another scope", given: []command.Body{role("r", "beta", fleet.PermHostsRead)},
			when: user("carol@acme", "r"), wantErr: fleet.ErrNotFound, errOmits: "beta",
		},
		{
			name: "user with duplicate role", when: user("alice", fleet.RoleAnalyst, fleet.RoleAnalyst),
			wantErr: fleet.ErrInvalid,
		},
		{
			name:    "user with invalid email",
			when:    with(user("alice"), func(b *command.UserPut) { b.Spec.Email = "Alice <a@example.com>" }),
			wantErr: fleet.ErrInvalid,
		},
		{name: "update user with stale revision", given: alice, when: with(alice[0].(command.UserPut), func(b *command.UserPut) { b.Put = command.Put{IfRevision: 1} }), wantErr: fleet.ErrConflict}, //nolint:forcetypeassert // constructed above
		{
			name: "delete user deletes tokens", given: append(carol, issueToken("u1", "carol@acme", "")),
			when: command.UserDelete{ID: "carol@acme"}, object: "user/carol@acme", tenant: "acme",
			then: func(t *testing.T, v *state.View) {
				if _, ok := v.Token("u1"); ok {
					t.Error("user's token was not deleted")
				}
				if _, ok := v.Token("ta"); !ok {
					t.Error("service token was deleted")
				}
			},
		},
		{
			name: "delete tenant deletes users and roles",
			given: []command.Body{
				carol[0], role("r", "acme", fleet.PermHostsRead), command.HostDelete{Name: "a.example.com", Tenant: "acme"},
			}, when: command.TenantDelete{ID: "acme"}, object: "tenant/acme", tenant: "acme",
			then: func(t *testing.T, v *state.View) {
				if len(v.UsersOf("acme"))+len(v.RolesOf("acme")) > 0 {
					t.Error("users or roles were not deleted")
				}
			},
		},
		{
			name: "disable last administrator", given: onlyAlice, when: disabled("alice", fleet.RoleAdministrator),
			wantErr: fleet.ErrConflict, errContains: "last administrator",
		},
		{
			name: "delete last administrator", given: onlyAlice, when: command.UserDelete{ID: "alice"},
			wantErr: fleet.ErrConflict,
		},
		{
			name: "demote last administrator", given: onlyAlice,
			when:    with(user("alice", fleet.RoleAnalyst), func(b *command.UserPut) { b.Create = false }),
			wantErr: fleet.ErrConflict,
		},
		{
			name: "delete last administrator's token", given: onlyAlice, when: command.TokenDelete{ID: "u1"},
			wantErr: fleet.ErrConflict,
		},
		{
			name: "restricted operator token does not prevent lockout",
			given: append([]command.Body{
				with(operatorToken("op2"), func(b *command.TokenIssue) {
					b.Token.Permissions = []fleet.Permission{fleet.PermHostsRead}
				}),
			}, onlyAlice...), when: disabled("alice", fleet.RoleAdministrator), wantErr: fleet.ErrConflict,
		},

		{
			name: "create role", when: role("r", "acme", fleet.PermHostsRead, fleet.PermRulesRead),
			object: "role/r@acme", tenant: "acme",
		},
		{
			name: "role with built-in name", when: role("administrator", "acme", fleet.PermHostsRead),
			wantErr: fleet.ErrConflict,
		},
		{name: "role without permissions", when: role("r", ""), wantErr: fleet.ErrInvalid},
		{name: "role with unknown permission", when: role("r", "", "hosts:*"), wantErr: fleet.ErrInvalid},
		{name: "role with implicit permission", when: role("r", "", fleet.PermSelf), wantErr: fleet.ErrInvalid},
		{
			name: "tenant role with vendor permission", when: role("r", "acme", fleet.PermClusterOperate),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "delete assigned role", given: []command.Body{role("r", "", fleet.PermHostsRead), user("bob", "r")},
			when: command.RoleDelete{Key: "r"}, wantErr: fleet.ErrConflict, errContains: "bob",
		},
		{name: "delete built-in role", when: command.RoleDelete{Key: "analyst"}, wantErr: fleet.ErrNotFound},

		{
			name: "issue user token", given: carol, when: issueToken("u1", "carol@acme", "alice"),
			object: "token/u1", tenant: "acme",
		},
		{
			name:  "user token without expiry",
			given: carol, when: with(issueToken("u1", "carol@acme", ""), func(b *command.TokenIssue) {
				b.Token.ExpiresAt = time.Time{}
			}), wantErr: fleet.ErrInvalid,
		},
		{
			name: "token for disabled user", given: append(carol, disabled("carol@acme")),
			when: issueToken("u1", "carol@acme", ""), wantErr: fleet.ErrConflict,
		},
		{name: "token for unknown user", when: issueToken("u1", "eve", ""), wantErr: fleet.ErrNotFound},
		{
			name:  "operator token for tenant user",
			given: carol, when: with(issueToken("u1", "carol@acme", ""), func(b *command.TokenIssue) {
				b.Token.Role, b.Token.Tenant = fleet.RoleOperator, ""
			}), wantErr: fleet.ErrInvalid,
		},
		{
			name:  "tenant token for vendor user",
			given: alice, when: with(issueToken("u1", "alice", ""), func(b *command.TokenIssue) {
				b.Token.Role, b.Token.Tenant = fleet.RoleTenant, "acme"
			}), wantErr: fleet.ErrInvalid,
		},
		{
			name:  "rotate another user's token",
			given: append([]command.Body{user("bob"), issueToken("u1", "bob", "bob")}, alice...),
			when:  rotateToken("u1", "u2", "alice"), wantErr: fleet.ErrNotFound,
		},
		{
			name: "first rotation records introducer", given: append(alice, issueToken("u1", "alice", "bob")),
			when:   with(rotateToken("u1", "u2", "alice"), func(b *command.TokenIssue) { b.IntroducedBy = "bob" }),
			object: "token/u2", then: func(t *testing.T, v *state.View) {
				if u, _ := v.User("alice"); u.IntroducedBy != "bob" || !u.Activated {
					t.Errorf("%+v", u)
				}
			},
		},
		{
			name:  "rotate token twice",
			given: append(alice, issueToken("u1", "alice", "bob"), rotateToken("u1", "u2", "alice")),
			when:  rotateToken("u1", "u3", "alice"), wantErr: fleet.ErrNotFound,
		},
		{
			name:  "token use is not audited",
			given: append(carol, issueToken("u1", "carol@acme", "")),
			when: command.TokensUsed{
				Uses: []command.TokenUse{{ID: "u1", At: noon.Add(time.Minute)}, {ID: "gone", At: noon}},
			}, entries: -1, then: func(t *testing.T, v *state.View) {
				tok, _ := v.Token("u1")
				u, _ := v.User("carol@acme")
				if !tok.LastUsedAt.Equal(noon.Add(time.Minute)) || !u.LastSeenAt.Equal(tok.LastUsedAt) {
					t.Error(tok.LastUsedAt, u.LastSeenAt)
				}
			},
		},
	})
}

func TestTokenIssue_PersonalToken(t *testing.T) {
	isPersonal := func(w *fixture, id fleet.TokenID) bool {
		tok, ok := w.state.Read().Token(id)
		if !ok {
			t.Fatalf("token %s does not exist", id)
		}
		return tok.IsPersonal()
	}
	w := populated(t).mustApply(t, user("alice", fleet.RoleAdministrator), user("bob"),
		issueToken("b1", "bob", "alice"), issueToken("b2", "bob", "alice"))
	if isPersonal(w, "b1") {
		t.Error("token created by alice counts as bob's personal token")
	}
	w.mustApply(t, rotateToken("b1", "b3", "bob"))
	if !isPersonal(w, "b3") {
		t.Error("first rotation did not yield a personal token")
	}
	w.mustApply(t, rotateToken("b2", "b4", "bob"))
	if isPersonal(w, "b4") {
		t.Error("rotating a second token created by alice yielded a personal token")
	}
	w.mustApply(t, rotateToken("b3", "b5", "bob"), issueToken("a1", "alice", "alice"), issueToken("a2", "alice", "bob"),
		rotateToken("a2", "a3", "alice"))
	if !isPersonal(w, "b5") || isPersonal(w, "a3") || !isPersonal(w, "a1") {
		t.Error(isPersonal(w, "b5"), isPersonal(w, "a3"), isPersonal(w, "a1"))
	}
}

// applyAs applies a command on behalf of a user and token.
func (w *fixture) applyAs(
	t *testing.T, by fleet.UserID, tok fleet.TokenID, b command.Body, change ...func(*command.Header),
) error {
	t.Helper()
	h := header(w.now)
	h.User, h.Name = by, "token/"+string(tok)
	for _, c := range change {
		c(&h)
	}
	entry, err := command.Encode(h, b)
	if err != nil {
		t.Fatal(err)
	}
	if r := w.applyEntry(t, entry); r.Err != nil {
		return r.Err
	}
	return nil
}

func TestApply_RechecksCaller(t *testing.T) {
	w := populated(t).mustApply(t, user("alice", fleet.RoleAdministrator), issueToken("u1", "alice", "alice"),
		user("bob"), issueToken("u2", "bob", "bob"))
	if err := w.applyAs(t, "alice", "u1", tenant("gamma")); err != nil {
		t.Fatal(err)
	}
	for name, attempt := range map[string]func() error{
		"another user's token": func() error { return w.applyAs(t, "alice", "u2", tenant("delta")) },
		"unknown token":        func() error { return w.applyAs(t, "alice", "u9", tenant("delta")) },
		"unknown user":         func() error { return w.applyAs(t, "eve", "u1", tenant("delta")) },
		"expired token": func() error {
			return w.applyAs(t, "alice", "u1", tenant("delta"), func(h *command.Header) { h.Time = noon.Add(time.Hour) })
		},
		"disabled user": func() error {
			w.mustApply(t, with(user("alice", fleet.RoleAdministrator), func(b *command.UserPut) {
				b.Create, b.Spec.Disabled = false, true
			}))
			return w.applyAs(t, "alice", "u1", tenant("delta"))
		},
	} {
		if err := attempt(); !errors.Is(err, fleet.ErrUnauthenticated) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, ok := w.state.Read().Tenant("delta"); ok {
		t.Error("rejected command was applied")
	}
}

func TestAccessPut_TwoPersonApproval(t *testing.T) {
	two := []command.Body{
		user("alice", fleet.RoleAdministrator), issueToken("u1", "alice", "alice"), user("bob", fleet.RoleAdministrator),
	}
	runCases(t, []testCase{
		{
			name: "no approvers", when: twoPersonApproval(true), wantErr: fleet.ErrConflict,
			errContains: "0 of the vendor's users",
		},
		{
			name: "second user has no personal token", given: append(two, issueToken("u2", "bob", "alice")),
			when: twoPersonApproval(true), wantErr: fleet.ErrConflict, errContains: "1 of",
		},
		{name: "two", given: append(two, issueToken("u2", "bob", "bob")), when: twoPersonApproval(true), object: "access"},
		{
			name:    "zero token lifetime",
			when:    with(twoPersonApproval(false), func(b *command.AccessPut) { b.Policy.MaxTokenDays = 0 }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "stale revision", given: []command.Body{twoPersonApproval(false)},
			when: with(twoPersonApproval(false), func(b *command.AccessPut) { b.IfRevision = 1 }), wantErr: fleet.ErrConflict,
		},
	})
}

func TestApproval_SingleUse(t *testing.T) {
	given := []command.Body{approval("a1", "alice")}
	approve := command.ApprovalDecide{ID: "a1", Approve: true, By: "bob"}
	runCases(t, []testCase{
		{name: "create", when: approval("a1", "alice"), object: "approval/a1"},
		{name: "no requester", when: approval("a1", ""), wantErr: fleet.ErrInvalid},
		{name: "duplicate", given: given, when: given[0], wantErr: fleet.ErrConflict},
		{name: "approve", given: given, when: approve, object: "approval/a1"},
		{
			name: "self-approval", given: given,
			when: with(approve, func(b *command.ApprovalDecide) { b.By = "alice" }), wantErr: fleet.ErrDenied,
		},
		{
			name: "no approver", given: given, when: with(approve, func(b *command.ApprovalDecide) { b.By = "" }),
			wantErr: fleet.ErrDenied,
		},
		{name: "requester cancels", given: given, when: command.ApprovalDecide{ID: "a1", By: "alice"}, object: "approval/a1"},
		{name: "decide twice", given: append(given, approve), when: approve, wantErr: fleet.ErrConflict},
		{name: "decide unknown", when: approve, wantErr: fleet.ErrNotFound},
		{
			name: "record failure", given: append(given, approve),
			when: command.ApprovalFinish{ID: "a1", Failed: true, Detail: "x"}, object: "approval/a1",
		},
		{name: "finish unapproved", given: given, when: command.ApprovalFinish{ID: "a1"}, wantErr: fleet.ErrConflict},
	})
	w := populated(t).mustApply(t, user("alice", fleet.RoleAdministrator), issueToken("u1", "alice", "alice"), given[0])
	execute := func(id fleet.TenantID, change ...func(*command.Header)) error {
		return w.applyAs(t, "alice", "u1", tenant(id),
			append([]func(*command.Header){func(h *command.Header) { h.Approval, h.ApprovedBy = "a1", "bob" }}, change...)...)
	}
	if err := execute("early"); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("before approval: got %v, want ErrConflict", err)
	}
	w.mustApply(t, approve)
	for name, change := range map[string]func(*command.Header){
		"wrong approver": func(h *command.Header) { h.ApprovedBy = "carol" },
		"wrong approval": func(h *command.Header) { h.Approval = "a2" },
	} {
		if err := execute("wrong", change); !errors.Is(err, fleet.ErrConflict) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := execute("acme"); !errors.Is(err, fleet.ErrConflict) { // the tenant already exists
		t.Error(err)
	}
	if a, _ := w.state.Read().Approval("a1"); a.State != fleet.ApprovalApproved {
		t.Errorf("rejected command consumed the approval: state = %s", a.State)
	}
	if err := execute("gamma"); err != nil {
		t.Fatal(err)
	}
	es := w.audit(t)
	if e := es[len(es)-1]; e.User != "alice" || e.ApprovedBy != "bob" || e.Object != "tenant/gamma" {
		t.Errorf("audit entry lacks requester or approver: %+v", e)
	}
	if err := execute("delta", func(h *command.Header) { h.RequestID = "again" }); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("reuse by another request: got %v, want ErrConflict", err)
	}
	if err := execute("delta"); err != nil {
		t.Errorf("later command of the same request: %v", err)
	}
}

func TestApproval_Limits(t *testing.T) {
	w := populated(t)
	for i := range fleet.MaxPendingApprovals {
		w.mustApply(t, approval(fleet.ApprovalID(fmt.Sprint("p", i)), "alice"))
	}
	if r := w.apply(t, approval("more", "alice")); r.Err == nil || r.Err.Kind != "rate_limited" {
		t.Errorf("got %v", r.Err)
	}
	for i := range fleet.MaxPendingApprovals {
		w.mustApply(t, command.ApprovalDecide{ID: fleet.ApprovalID(fmt.Sprint("p", i)), By: "bob"})
	}
	tx := w.state.Write()
	for i := len(w.state.Read().Approvals()); i < fleet.MaxApprovals+3; i++ {
		a := approval(fleet.ApprovalID(fmt.Sprint("q", i)), "alice").Approval
		a.State, a.Revision = fleet.ApprovalDenied, 1_000_000
		tx.PutApproval(a)
	}
	tx.Commit()
	w.mustApply(t, approval("new", "alice"))
	v := w.state.Read()
	_, first := v.Approval("p0")
	_, last := v.Approval("new")
	if n := len(v.Approvals()); n != fleet.MaxApprovals || first || !last {
		t.Errorf("got %d approvals, oldest kept: %v, newest kept: %v", n, first, last)
	}
}
