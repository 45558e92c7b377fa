package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

func (a *API) registerKEK() {
	server.Handle(a.Server, server.Operation{
		ID: "kek-show", Tag: tagCluster,
		Method: http.MethodGet, Path: "/v1/cluster/kek",
		Scope: server.Operators, Permission: fleet.PermClusterRead, Duty: fleet.DutyOperating,
		Summary: "Get the status of the key-encryption keys and of re-encryption",
	}, a.kekShow)
	server.Handle(a.Server, server.Operation{
		ID: "kek-rotate", Tag: tagCluster,
		Method: http.MethodPost, Path: "/v1/cluster/kek/rotate",
		Scope: server.Operators, Permission: fleet.PermClusterOperate, Duty: fleet.DutyOperating,
		Audit: command.TypeKEKRotate, Status: http.StatusOK,
		Approval:    server.Always,
		Summary:     "Activate the newest key-encryption key, which every member must have",
		Description: "Secrets are re-encrypted in the background.",
	}, a.kekRotate)
}

func (a *API) kekShow(ctx context.Context, _ *struct{}) (*Body[apiv1.KEKStatus], error) {
	return &Body[apiv1.KEKStatus]{Body: a.kekStatus(ctx)}, nil
}

// kekStatus queries every member for its loaded keys.
func (a *API) kekStatus(ctx context.Context) apiv1.KEKStatus {
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	v := a.view()
	c, _ := v.Cluster()
	waiting := v.NotEncryptedWith(c.KEK())
	members := v.Members()
	s := apiv1.KEKStatus{
		ActiveKey: c.KEK(), Waiting: waiting.Count(), Needed: waiting.Keys(), Members: make([]apiv1.KEKMember, len(members)),
	}
	if s.Needed == nil {
		s.Needed = []string{}
	}
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() {
			stats, err := a.o.Stats(ctx, m)
			k := apiv1.KEKMember{Member: m.ID, Keys: stats.KEKs}
			switch {
			case err != nil:
				k.Unreachable, k.Detail = true, err.Error()
			case len(k.Keys) == 0:
				k.Detail = "has no key-encryption key: it votes and serves reads, but cannot issue certificates or " +
					"encrypt secrets"
			default:
				k.Detail = describeMissingKeys(k.Keys, append(slices.Clone(s.Needed), s.ActiveKey))
			}
			s.Members[i] = k
		})
	}
	wg.Wait()
	return s
}

// describeMissingKeys returns a message that lists the keys in used that are not in has, or "" if there are none.
func describeMissingKeys(has, used []string) string {
	missing := slices.DeleteFunc(slices.Clone(used), func(name string) bool { return slices.Contains(has, name) })
	if len(missing) == 0 {
		return ""
	}
	return "lacks " + strings.Join(missing, ", ") + ": copy kek_file from another member and restart it"
}

// rotatableSealer is a keyring.Sealer with several named keys.
type rotatableSealer interface {
	keyring.Sealer
	Names() []string
	With(name string) keyring.Sealer
}

// kekRotate activates this member's newest key if every member has it.
func (a *API) kekRotate(ctx context.Context, _ *struct{}) (*Body[apiv1.KEKStatus], error) {
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	kek, ok := a.o.Keys.Sealer.(rotatableSealer)
	if !ok {
		return nil, fleet.NewError(fleet.ErrConflict, "kek",
			"the key-encryption key of this cluster is managed externally: rotate it there")
	}
	names := kek.Names()
	newest := names[len(names)-1]
	s := a.kekStatus(ctx)
	if s.ActiveKey == newest {
		return nil, fleet.NewError(fleet.ErrConflict, "kek",
			"%s is already active and the leader %s has no newer key: add one with 'controlplane kek add', copy "+
				"the file to every member, and restart them", newest, a.o.Member)
	}
	members, err := checkMembersHaveKey(s, newest)
	if err != nil {
		return nil, err
	}
	c, _ := a.view().Cluster()
	b := command.KEKRotate{From: s.ActiveKey, To: newest, Members: members, Secrets: map[fleet.SecretName]fleet.Sealed{}}
	for name, sealed := range c.Secrets {
		if b.Secrets[name], err = reencrypt(kek, kek.With(newest), sealed, keyring.SecretAAD(c.ID, name)); err != nil {
			return nil, err
		}
	}
	if _, err := propose[any](ctx, a, b); err != nil {
		return nil, err
	}
	return &Body[apiv1.KEKStatus]{Body: a.kekStatus(ctx)}, nil
}

// checkMembersHaveKey returns the IDs of all members. It fails if a member is unreachable or lacks the named key.
// Members without any KEK are exempt.
func checkMembersHaveKey(s apiv1.KEKStatus, name string) ([]fleet.MemberID, error) {
	var all []fleet.MemberID
	var without, unreachable []string
	for _, m := range s.Members {
		all = append(all, m.Member)
		switch {
		case slices.Contains(m.Keys, name):
		case len(m.Keys) > 0:
			without = append(without, string(m.Member))
		case m.Unreachable:
			unreachable = append(unreachable, string(m.Member))
		}
	}
	if len(without) > 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "kek",
			"%s is not on every member: %s could no longer decrypt secrets; copy kek_file to them and restart them",
			name, strings.Join(without, ", "))
	}
	if len(unreachable) > 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "kek",
			"cannot verify that unreachable members %s have %s: start them, or remove them from the cluster",
			strings.Join(unreachable, ", "), name)
	}
	return all, nil
}

// checkSnapshotKeys rejects a snapshot with secrets that some member cannot decrypt.
func (a *API) checkSnapshotKeys(ctx context.Context, from *state.View) error {
	c, _ := a.view().Cluster()
	s := a.kekStatus(ctx)
	for _, name := range from.NotEncryptedWith(c.KEK()).Keys() {
		for _, m := range s.Members {
			if len(m.Keys) > 0 && !slices.Contains(m.Keys, name) {
				return fleet.NewError(fleet.ErrConflict, "kek",
					"the snapshot has secrets encrypted with %s, which member %s does not have: add it to kek_file on "+
						"every member, restart them, and restore again", name, m.Member)
			}
		}
	}
	return nil
}

// reencrypt decrypts s with from and encrypts it with to.
func reencrypt(from, to keyring.Sealer, s fleet.Sealed, aad []byte) (fleet.Sealed, error) {
	plain, err := from.Open(s, aad)
	if err != nil {
		return fleet.Sealed{}, err
	}
	defer clear(plain)
	return to.Seal(plain, aad)
}
