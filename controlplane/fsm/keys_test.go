package fsm_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// rotateKEK returns a command that re-encrypts the cluster secrets with another KEK.
func rotateKEK(from, to string, members ...fleet.MemberID) command.KEKRotate {
	b := command.KEKRotate{From: from, To: to, Members: members, Secrets: map[fleet.SecretName]fleet.Sealed{}}
	for name := range clusterInit().Cluster.Secrets {
		b.Secrets[name] = encryptedWith(to)
	}
	return b
}

func encryptedWith(key string) fleet.Sealed {
	return with(encryptedSecret(), func(s *fleet.Sealed) { s.Key = key })
}

func TestKEKRotate(t *testing.T) {
	m2 := command.MemberPut{Member: fleet.Member{ID: "m2", API: "127.0.0.2:1"}}
	wantKEK := func(want string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			c, _ := v.Cluster()
			for name, s := range c.Secrets {
				if s.Key != want || c.KEK() != want {
					t.Errorf("%s is encrypted with %s and the active KEK is %s, want %s", name, s.Key, c.KEK(), want)
				}
			}
		}
	}
	runCases(t, []testCase{
		{name: "rotate", when: rotateKEK("kek", "kek-1", "m1"), object: "cluster/c1", then: wantKEK("kek-1")},
		{
			name: "rotate again", given: []command.Body{rotateKEK("kek", "kek-1", "m1")},
			when: rotateKEK("kek-1", "kek-2", "m1"), object: "cluster/c1", then: wantKEK("kek-2"),
		},
		{
			name: "stale source key", given: []command.Body{rotateKEK("kek", "kek-1", "m1")},
			when: rotateKEK("kek", "kek-2", "m1"), wantErr: fleet.ErrConflict, errContains: "active key is kek-1",
			then: wantKEK("kek-1"),
		},
		{name: "same key", when: rotateKEK("kek", "kek", "m1"), wantErr: fleet.ErrInvalid, errContains: "distinct name"},
		{name: "empty key name", when: rotateKEK("kek", "", "m1"), wantErr: fleet.ErrInvalid, errContains: "distinct name"},
		{
			name: "unchecked member", given: []command.Body{m2}, when: rotateKEK("kek", "kek-1", "m1"),
			wantErr: fleet.ErrConflict, errContains: "member m2 joined", then: wantKEK("kek"),
		},
		{name: "checked member was removed", when: rotateKEK("kek", "kek-1", "m1", "m2"), object: "cluster/c1"},
		{
			name: "missing secret",
			when: with(rotateKEK("kek", "kek-1", "m1"), func(b *command.KEKRotate) {
				delete(b.Secrets, fleet.SecretNodeCA)
			}), wantErr: fleet.ErrInvalid, errContains: "exactly the cluster's secrets",
		},
		{
			name: "extra secret",
			when: with(rotateKEK("kek", "kek-1", "m1"), func(b *command.KEKRotate) {
				b.Secrets["x"] = encryptedWith("kek-1")
			}), wantErr: fleet.ErrInvalid, errContains: "exactly the cluster's secrets",
		},
		{
			name: "secret under wrong key",
			when: with(rotateKEK("kek", "kek-1", "m1"), func(b *command.KEKRotate) {
				b.Secrets[fleet.SecretNodeCA] = encryptedWith("kek")
			}), wantErr: fleet.ErrInvalid, errContains: `encrypted with "kek", not with "kek-1"`,
		},
	})
}

func TestSecretsReencrypt(t *testing.T) {
	given := []command.Body{
		command.EntryPut{Key: "acme/account", Value: []byte("old")}, rotateKEK("kek", "kek-1", "m1"),
	}
	all := command.SecretsReencrypt{
		KEK:          "kek-1",
		Certificates: []command.CertificateReencrypt{{Host: "a.example.com", Generation: 1, Key: encryptedWith("kek-1")}},
		Orders:       []command.OrderReencrypt{{ID: "oa2", Key: encryptedWith("kek-1")}},
		Entries: []command.EntryReencrypt{
			{Key: "acme/account", PreviousDigest: fleet.DigestOf([]byte("old")), Value: []byte("new")},
		},
	}
	wantKeys := func(certificate, order, entry string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			c, _ := v.Certificate("a.example.com")
			o, _ := v.Order("oa2")
			e, _ := v.Entry("acme/account")
			if c.Key.Key != certificate || o.Key.Key != order || string(e.Value) != entry {
				t.Errorf("%s, %s, %s; want %s, %s, %s", c.Key.Key, o.Key.Key, e.Value, certificate, order, entry)
			}
		}
	}
	stale := with(order("oa2", "a.example.com", "acme", 2), func(b *command.OrderPut) {
		b.Create = false
		b.Order.Problem = "CA unavailable"
	})
	runCases(t, []testCase{
		{
			name: "certificate, order and entry", given: given, when: all, object: "cluster/c1",
			then: wantKeys("kek-1", "kek-1", "new"),
		},
		{name: "changed certificate is skipped", given: given, when: with(all, func(b *command.SecretsReencrypt) {
			b.Certificates = []command.CertificateReencrypt{
				{Host: "a.example.com", Generation: 7, Key: encryptedWith("kek-1")},
			}
		}), then: wantKeys("kek", "kek-1", "new")},
		{name: "changed entry is skipped", given: given, when: with(all, func(b *command.SecretsReencrypt) {
			b.Entries = []command.EntryReencrypt{
				{Key: "acme/account", PreviousDigest: fleet.DigestOf([]byte("older")), Value: []byte("new")},
			}
		}), then: wantKeys("kek-1", "kek-1", "old")},
		{
			name: "inactive KEK", given: given, when: with(all, func(b *command.SecretsReencrypt) { b.KEK = "kek" }),
			wantErr: fleet.ErrConflict, errContains: "active key is kek-1", then: wantKeys("kek", "kek", "old"),
		},
		{name: "secret under wrong key is skipped", given: given, when: with(all, func(b *command.SecretsReencrypt) {
			b.Orders = []command.OrderReencrypt{{ID: "oa2", Key: encryptedWith("kek")}}
		}), then: wantKeys("kek-1", "kek", "new")},
		{
			name: "stale order update keeps re-encrypted key", given: append(append([]command.Body{}, given...), all),
			when: stale, object: "order/oa2", tenant: "acme", then: wantKeys("kek-1", "kek-1", "new"),
		},
	})
}

func TestGroupRekey(t *testing.T) {
	next := func(from uint64, cause fleet.EpochCause, n fleet.NodeID) command.GroupRekey {
		return command.GroupRekey{Group: "default", From: from, Cause: cause, Node: n}
	}
	wantEpoch := func(number uint64, cause fleet.EpochCause, n fleet.NodeID, rekeyed bool) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			e := v.Epoch("default")
			got, want := []any{e.Number, e.Cause, e.Node, e.RekeyedBefore > 0}, []any{number, cause, n, rekeyed}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Error(diff)
			}
			if c, _ := v.Certificate("a.example.com"); e.NeedsRekey(c.Certificate) != rekeyed {
				t.Errorf("certificate needs rekey = %v, want the opposite", !rekeyed)
			}
		}
	}
	rekey := with(next(1, fleet.EpochRekey, ""), func(b *command.GroupRekey) { b.Certificates = true })
	revoked := []command.Body{command.NodeRevoke{ID: "n1"}}
	runCases(t, []testCase{
		{
			name: "daily rotation", when: next(1, fleet.EpochDaily, ""), object: "group/default/keys",
			then: wantEpoch(2, fleet.EpochDaily, "", false),
		},
		{
			name: "second rotation", given: []command.Body{next(1, fleet.EpochDaily, "")},
			when: next(2, fleet.EpochDaily, ""), object: "group/default/keys",
			then: wantEpoch(3, fleet.EpochDaily, "", false),
		},
		{
			name: "node revoked", given: revoked, when: next(1, fleet.EpochEvicted, "n1"), object: "group/default/keys",
			then: wantEpoch(2, fleet.EpochEvicted, "n1", false),
		},
		{
			name: "node not revoked", when: next(1, fleet.EpochEvicted, "n1"), wantErr: fleet.ErrInvalid,
			errContains: `node "n1" is not revoked`,
		},
		{
			name: "manual rotation", when: next(1, fleet.EpochRekey, ""), object: "group/default/keys",
			then: wantEpoch(2, fleet.EpochRekey, "", false),
		},
		{
			name: "manual rotation with certificates", when: rekey, object: "group/default/keys",
			then: wantEpoch(2, fleet.EpochRekey, "", true),
		},
		{
			name: "certificate rekey survives next epoch", given: []command.Body{rekey},
			when: next(2, fleet.EpochDaily, ""), object: "group/default/keys", then: wantEpoch(3, fleet.EpochDaily, "", true),
		},
		{
			name: "concurrent rotation", given: []command.Body{next(1, fleet.EpochDaily, "")},
			when: next(1, fleet.EpochDaily, ""), wantErr: fleet.ErrChanged, errContains: "in epoch 2, not 1",
			then: wantEpoch(2, fleet.EpochDaily, "", false),
		},
		{
			name: "skipped epoch", when: next(2, fleet.EpochDaily, ""), wantErr: fleet.ErrChanged,
			errContains: "in epoch 1, not 2", then: wantEpoch(1, fleet.EpochFirst, "", false),
		},
		{
			name: "invalid cause", when: next(1, "whim", ""), wantErr: fleet.ErrInvalid,
			errContains: `"whim" is not a valid cause`,
		},
		{
			name:    "unknown group",
			when:    with(next(1, fleet.EpochDaily, ""), func(b *command.GroupRekey) { b.Group = "nowhere" }),
			wantErr: fleet.ErrNotFound, errContains: "node group nowhere",
		},
	})
}
