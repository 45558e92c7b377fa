package controlplane_test

import (
	"errors"
	"net/http"
	"net/url"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// newUser creates a vendor user and returns a client with their personal token.
func newUser(t *testing.T, c *cluster, name string, roles ...fleet.RoleName) *client.Client {
	t.Helper()
	op := c.client()
	if _, err := op.CreateUser(t.Context(), client.OperatorScope, apiv1.UserCreate{ID: name, Roles: roles}); err != nil {
		t.Fatal(err)
	}
	first, err := op.CreateToken(t.Context(), client.OperatorScope, apiv1.TokenCreate{User: name})
	if err != nil {
		t.Fatal(err)
	}
	personal, err := c.client(first.Secret).RotateToken(t.Context(), apiv1.TokenRotate{})
	if err != nil {
		t.Fatal(err)
	}
	return c.client(personal.Secret)
}

func TestAccess_DisabledUserRejectedByAllMembers(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	op := c.client()
	who, err := op.Whoami(t.Context())
	if err != nil || who.Token.Owner != fleet.OwnerUser || len(who.Permissions) != len(fleet.Permissions()) {
		t.Errorf("whoami with the first operator token = %+v, %v", who, err)
	}
	for range 3 { // repeat to rule out lucky timing; more rounds would hit the authentication failure limit
		created, err := op.CreateUser(t.Context(), client.OperatorScope,
			apiv1.UserCreate{ID: "alice", Roles: []fleet.RoleName{fleet.RoleAnalyst}})
		if err != nil {
			t.Fatal(err)
		}
		tok, err := op.CreateToken(t.Context(), client.OperatorScope, apiv1.TokenCreate{User: "alice"})
		if err != nil {
			t.Fatal(err)
		}
		var clients []*client.Client
		for i := range c.members {
			clients = append(clients,
				c.must(client.New(client.Options{
					Addrs: []string{c.members[i].config.APIListen}, CACert: c.cacert, Token: tok.Secret,
				})))
			c.await("the member has replicated the token", func() bool {
				return clients[i].Do(t.Context(), http.MethodGet, "/v1/whoami", url.Values{"consistency": {"stale"}},
					nil, nil) == nil
			})
		}
		var disabled apiv1.UserRevoked
		if err := op.Do(t.Context(), http.MethodPost, "/v1/users/alice/disable", nil, nil, &disabled); err != nil {
			t.Fatal(err)
		}
		if len(disabled.Confirmed) != 3 || len(disabled.Unconfirmed) != 0 || disabled.ID != created.ID {
			t.Errorf("confirmed = %v, unconfirmed = %v, want all three confirmed", disabled.Confirmed, disabled.Unconfirmed)
		}
		for i, cl := range clients {
			for _, q := range []url.Values{nil, {"consistency": {"stale"}}} {
				if err := cl.Do(t.Context(), http.MethodGet, "/v1/whoami", q, nil, nil); !errors.Is(err,
					fleet.ErrUnauthenticated) {
					t.Errorf("member %d, %v: %v", i+1, q, err)
				}
			}
		}
		if err := op.Do(t.Context(), http.MethodDelete, "/v1/users/alice", nil, nil, nil); err != nil {
			t.Fatal(err)
		}
	}
	t.Run("reports an unreachable member", func(t *testing.T) {
		newUser(t, c, "bob", fleet.RoleAnalyst)
		lead := c.leader()
		stopped := c.members[(lead+1)%3]
		stopped.stop(t)
		var disabled apiv1.UserRevoked
		if err := c.at(lead).Do(t.Context(), http.MethodPost, "/v1/users/bob/disable", nil, nil, &disabled); err != nil {
			t.Fatal(err)
		}
		if len(disabled.Unconfirmed) != 1 || disabled.Unconfirmed[0] != stopped.config.Member {
			t.Errorf("unconfirmed = %v, want the stopped member", disabled.Unconfirmed)
		}
	})
	t.Run("member removal with two-person approval", func(t *testing.T) {
		// Remove the member that was stopped above.
		lead := c.leader()
		stopped := c.members[(lead+1)%3].config.Member
		carol := newUser(t, c, "carol", fleet.RoleAdministrator)
		on := true
		if err := op.Do(t.Context(), http.MethodPatch, "/v1/access", nil, apiv1.AccessUpdate{TwoPersonApproval: &on},
			nil, client.IfMatchAny()); err != nil {
			t.Fatal(err)
		}
		err := op.Do(t.Context(), http.MethodDelete, "/v1/cluster/members/"+string(stopped), nil, nil, nil)
		var pending *apiv1.PendingApprovalError
		if !errors.As(err, &pending) || !errors.Is(err, fleet.ErrDenied) {
			t.Fatalf("removal without approval = %v, want a pending approval", err)
		}
		done, err := carol.Approve(t.Context(), string(pending.ID))
		if err != nil || done.State != fleet.ApprovalExecuted {
			t.Fatalf("%+v, %v", done, err)
		}
		entries := 0
		for _, e := range auditLog(t, op) {
			if e.Object != "member/"+string(stopped) || e.Operation != "member_retire" {
				continue
			}
			entries++
			if e.User != fleet.OwnerUser || e.ApprovedBy != "carol" {
				t.Errorf("audit entry has user %s and approver %s, want the owner and carol", e.User, e.ApprovedBy)
			}
		}
		if entries != 1 {
			t.Errorf("got %d audit entries for the removal, want 1", entries)
		}
	})
}
