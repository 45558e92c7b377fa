package fsm_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestClusterInit(t *testing.T) {
	w := newFixture()
	for name, tc := range map[string]struct {
		change      func(*command.ClusterInit)
		errContains string
	}{
		"no cluster ID":      {func(b *command.ClusterInit) { b.Cluster.ID = "" }, "cluster"},
		"no zone":            {func(b *command.ClusterInit) { b.Cluster.Zone = "" }, "hostname"},
		"no member":          {func(b *command.ClusterInit) { b.Member.ID = "" }, "member"},
		"no token":           {func(b *command.ClusterInit) { b.Token.ID = "" }, "token"},
		"token without hash": {func(b *command.ClusterInit) { b.Token.Hash = nil }, "hash"},
		"tenant token": {
			func(b *command.ClusterInit) { b.Token.Role, b.Token.Tenant = fleet.RoleTenant, "acme" }, "operator",
		},
	} {
		r := w.apply(t, with(clusterInit(), tc.change))
		if !errors.Is(r.Err, fleet.ErrInvalid) || !strings.Contains(r.Err.Message, tc.errContains) {
			t.Errorf("%s: %v", name, r.Err)
		}
	}
	if _, ok := w.state.Read().Cluster(); ok || len(w.audit(t)) != 0 {
		t.Fatal("rejected init changed the state")
	}
	w.mustApply(t, with(clusterInit(), func(b *command.ClusterInit) { b.Cluster.Incarnation = 9 }))
	v := w.state.Read()
	c, _ := v.Cluster()
	_, member := v.Member("m1")
	_, group := v.Group(fleet.DefaultGroup)
	token, _ := v.Token("op1")
	if c.Incarnation != 1 || !member || !group || token.Revision != w.index || len(c.Secrets) != 2 {
		t.Errorf("%+v %v %v %+v", c, member, group, token)
	}
	if es := w.audit(t); len(es) != 1 || es[0].Object != "cluster/c1" || containsSecret(t, es[0]) {
		t.Errorf("%+v", es)
	}
	if r := w.apply(t, clusterInit()); !errors.Is(r.Err, fleet.ErrConflict) {
		t.Errorf("second init: got %v, want ErrConflict", r.Err)
	}
}

func TestMembersAndJoinTokens(t *testing.T) {
	runCases(t, []testCase{
		{
			name: "update member addresses", when: command.MemberPut{Member: fleet.Member{ID: "m1", API: "new"}},
			object: "member/m1", then: func(t *testing.T, v *state.View) {
				if m, _ := v.Member("m1"); m.API != "new" || m.CreatedAt.IsZero() {
					t.Error(m)
				}
			},
		},
		{name: "member without ID", when: command.MemberPut{}, wantErr: fleet.ErrInvalid, errContains: "member"},
		{
			name: "remove member", when: command.MemberRetire{ID: "m1"}, object: "member/m1",
			then: func(t *testing.T, v *state.View) {
				if len(v.Members()) != 0 {
					t.Error(v.Members())
				}
			},
		},
		{name: "remove unknown member", when: command.MemberRetire{ID: "m9"}, wantErr: fleet.ErrNotFound, errContains: "m9"},
		{
			name: "join", when: command.MemberJoin{Token: "jm", Member: fleet.Member{ID: "m2"}}, object: "member/m2",
			then: func(t *testing.T, v *state.View) {
				if j, _ := v.JoinToken("jm"); j.UsedBy != "m2" {
					t.Error(j.UsedBy)
				}
			},
		},
		{name: "join without ID", when: command.MemberJoin{Token: "jm"}, wantErr: fleet.ErrInvalid},
		{
			name: "join with duplicate ID", when: command.MemberJoin{Token: "jm", Member: fleet.Member{ID: "m1"}},
			wantErr: fleet.ErrConflict, errContains: "choose another",
		},
		{
			name: "join with node token", when: command.MemberJoin{Token: "j2", Member: fleet.Member{ID: "m2"}},
			wantErr: fleet.ErrDenied, errContains: "unknown join token",
		},
		{
			name:  "join with used token",
			given: []command.Body{command.MemberJoin{Token: "jm", Member: fleet.Member{ID: "m2"}}},
			when:  command.MemberJoin{Token: "jm", Member: fleet.Member{ID: "m3"}}, wantErr: fleet.ErrDenied,
			errContains: "already been used",
		},
		{name: "create join token", when: joinToken("j9", fleet.JoinNode), object: "join_token/j9"},
		{
			name: "join token of unknown kind", when: joinToken("j9", "guest"), wantErr: fleet.ErrInvalid,
			errContains: "use node or member",
		},
		{
			name:    "join token for unknown group",
			when:    with(joinToken("j9", fleet.JoinNode), func(b *command.JoinTokenPut) { b.Token.Group = "nowhere" }),
			wantErr: fleet.ErrNotFound, errContains: "nowhere",
		},
		{
			name:    "join token without region",
			when:    with(joinToken("j9", fleet.JoinNode), func(b *command.JoinTokenPut) { b.Token.Region = "" }),
			wantErr: fleet.ErrInvalid, errContains: "region",
		},
		{
			name: "join token with short hash",
			when: with(joinToken("j9", fleet.JoinNode), func(b *command.JoinTokenPut) {
				b.Token.Hash = []byte("short")
			}), wantErr: fleet.ErrInvalid, errContains: "32 bytes",
		},
		{name: "duplicate join token", when: joinToken("j1", fleet.JoinNode), wantErr: fleet.ErrConflict, errContains: "j1"},
		{name: "join token without ID", when: joinToken("", fleet.JoinNode), wantErr: fleet.ErrInvalid},
		{
			name:   "create group",
			when:   command.GroupPut{Put: create, Name: "third", Spec: fleet.GroupSpec{Form: fleet.OnPremise}},
			object: "group/third",
		},
		{
			name:    "group with unknown form",
			when:    command.GroupPut{Put: create, Name: "third", Spec: fleet.GroupSpec{Form: "cloud"}},
			wantErr: fleet.ErrInvalid, errContains: "security_edge, hybrid or on_premise",
		},
		{
			name:    "duplicate group",
			when:    command.GroupPut{Put: create, Name: "second", Spec: fleet.GroupSpec{Form: fleet.Hybrid}},
			wantErr: fleet.ErrConflict, errContains: "already exists",
		},
		{
			name: "update unknown group",
			when: command.GroupPut{Name: "third", Spec: fleet.GroupSpec{Form: fleet.Hybrid}}, wantErr: fleet.ErrNotFound,
		},
		{
			name: "update group at current revision",
			when: command.GroupPut{
				Put: command.Put{IfRevision: 2}, Name: "second", Spec: fleet.GroupSpec{Form: fleet.SecurityEdge},
			}, object: "group/second",
		},
		{
			name: "update group at stale revision",
			when: command.GroupPut{
				Put: command.Put{IfRevision: 1}, Name: "second", Spec: fleet.GroupSpec{Form: fleet.SecurityEdge},
			}, wantErr: fleet.ErrConflict, errContains: "at revision 2, not 1",
		},
		{name: "entry value is not audited", when: command.EntryPut{Key: "k", Value: secretBytes}, object: "entry/k"},
		{name: "entry without key", when: command.EntryPut{Value: secretBytes}, wantErr: fleet.ErrInvalid},
		{name: "entry key too long", when: command.EntryPut{Key: strings.Repeat("k", 513)}, wantErr: fleet.ErrInvalid},
		{
			name:  "delete entry recursively",
			given: []command.Body{command.EntryPut{Key: "acme/account/x"}, command.EntryPut{Key: "acme/accounts"}},
			when:  command.EntryDelete{Key: "acme/account"}, object: "entry/acme/account",
			then: func(t *testing.T, v *state.View) {
				if es := v.EntriesBelow(""); len(es) != 1 || es[0].Key != "acme/accounts" {
					t.Error(es)
				}
			},
		},
	})
}

func TestJoinToken_Expiry(t *testing.T) {
	w := populated(t)
	w.now = noon.Add(15*time.Minute - time.Nanosecond)
	w.mustApply(t, enroll("j2", "n2", "198.51.100.2"))
	w.mustApply(t, joinToken("j3", fleet.JoinNode))
	w.now = noon.Add(15 * time.Minute)
	for _, b := range []command.Body{
		enroll("j3", "n3", "198.51.100.3"), command.MemberJoin{Token: "jm", Member: fleet.Member{ID: "m2"}},
	} {
		if r := w.apply(t, b); !errors.Is(r.Err, fleet.ErrDenied) || !strings.Contains(r.Err.Message, "expired at 12:15:00") {
			t.Errorf("%s: %v", b.Type(), r.Err)
		}
	}
	if j, _ := w.state.Read().JoinToken("j3"); j.UsedBy != "" {
		t.Error("rejected enrollment consumed the token")
	}
}
