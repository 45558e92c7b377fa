package fsm_test

import (
	"net/netip"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func nodeSpec(addrs ...string) fleet.NodeSpec {
	s := fleet.NodeSpec{Group: fleet.DefaultGroup, Region: "eu"}
	for _, a := range addrs {
		s.Addresses = append(s.Addresses, netip.MustParseAddr(a))
	}
	return s
}

func TestNodes(t *testing.T) {
	up := command.NodeReport{ID: "n1", Observed: fleet.NodeObserved{State: fleet.NodeUp, Boot: "b1"}}
	revoked := []command.Body{command.NodeRevoke{ID: "n1"}}
	runCases(t, []testCase{
		{
			name: "enroll uses group and region of token", when: enroll("j2", "n2", "198.51.100.2"), object: "node/n2",
			then: func(t *testing.T, v *state.View) {
				n, _ := v.Node("n2")
				j, _ := v.JoinToken("j2")
				if n.Spec.Group != fleet.DefaultGroup || n.Spec.Region != "eu" || n.Spec.Cordoned ||
					n.Observed.State != fleet.NodeEnrolled || j.UsedBy != "n2" {
					t.Errorf("%+v %+v", n, j)
				}
			},
		},
		{
			name:   "enroll ignores RevokedAt",
			when:   with(enroll("j2", "n2", "198.51.100.2"), func(b *command.NodeEnroll) { b.Identity.RevokedAt = noon }),
			object: "node/n2", then: func(t *testing.T, v *state.View) {
				if n, _ := v.Node("n2"); !n.Identity.RevokedAt.IsZero() {
					t.Error(n.Identity)
				}
			},
		},
		{
			name: "used token", when: enroll("j1", "n2", "198.51.100.2"), wantErr: fleet.ErrDenied,
			errContains: "already been used",
		},
		{
			name: "unknown token", when: enroll("j9", "n2", "198.51.100.2"), wantErr: fleet.ErrDenied,
			errContains: "request a new token",
		},
		{name: "member token", when: enroll("jm", "n2", "198.51.100.2"), wantErr: fleet.ErrDenied},
		{
			name: "duplicate ID", when: enroll("j2", "n1", "198.51.100.2"), wantErr: fleet.ErrConflict,
			errContains: "choose another",
		},
		{name: "ID of revoked node", given: revoked, when: enroll("j2", "n1", "198.51.100.2"), wantErr: fleet.ErrConflict},
		{
			name: "invalid ID keeps token unused", when: enroll("j2", "N 2", "198.51.100.2"), wantErr: fleet.ErrInvalid,
			then: func(t *testing.T, v *state.View) {
				if j, _ := v.JoinToken("j2"); j.UsedBy != "" {
					t.Error(j)
				}
			},
		},
		{
			name: "address in use", when: enroll("j2", "n2", "198.51.100.1"), wantErr: fleet.ErrConflict,
			errContains: "belongs to node n1",
		},
		{name: "address of revoked node", given: revoked, when: enroll("j2", "n2", "198.51.100.1"), object: "node/n2"},
		{
			name:    "no addresses",
			when:    with(enroll("j2", "n2", "198.51.100.2"), func(b *command.NodeEnroll) { b.Spec.Addresses = nil }),
			wantErr: fleet.ErrInvalid, errContains: "1 to 16",
		},

		{
			name: "cordon", when: command.NodePut{
				ID: "n1", Spec: with(nodeSpec("198.51.100.1"), func(s *fleet.NodeSpec) { s.Cordoned = true }),
			}, object: "node/n1",
		},
		{
			name: "move to another group", when: command.NodePut{
				ID: "n1", Spec: with(nodeSpec("198.51.100.1"), func(s *fleet.NodeSpec) { s.Group = "second" }),
			}, object: "node/n1",
		},
		{
			name: "move to unknown group", when: command.NodePut{
				ID: "n1", Spec: with(nodeSpec("198.51.100.1"), func(s *fleet.NodeSpec) { s.Group = "nowhere" }),
			}, wantErr: fleet.ErrNotFound, errContains: "nowhere",
		},
		{
			name:    "update with stale revision",
			when:    command.NodePut{Put: command.Put{IfRevision: 1}, ID: "n1", Spec: nodeSpec("198.51.100.1")},
			wantErr: fleet.ErrConflict,
		},
		{
			name: "update to address in use", given: []command.Body{enroll("j2", "n2", "198.51.100.2")},
			when: command.NodePut{ID: "n2", Spec: nodeSpec("198.51.100.2", "198.51.100.1")}, wantErr: fleet.ErrConflict,
			errContains: "n1",
		},
		{
			name: "create without enrollment",
			when: command.NodePut{Put: create, ID: "n9", Spec: nodeSpec("198.51.100.9")}, wantErr: fleet.ErrInvalid,
			errContains: "join token",
		},
		{
			name: "update unknown node", when: command.NodePut{ID: "n9", Spec: nodeSpec("198.51.100.9")},
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "update revoked node", given: revoked,
			when: command.NodePut{ID: "n1", Spec: nodeSpec("198.51.100.1")}, wantErr: fleet.ErrDenied,
			errContains: "was revoked",
		},

		{name: "revoke", when: command.NodeRevoke{ID: "n1"}, object: "node/n1", then: func(t *testing.T, v *state.View) {
			if n, _ := v.Node("n1"); !n.Identity.RevokedAt.Equal(noon) || len(v.NodesOf(fleet.DefaultGroup)) != 0 {
				t.Errorf("%+v", n)
			}
		}},
		{name: "revoke twice", given: revoked, when: command.NodeRevoke{ID: "n1"}, wantErr: fleet.ErrDenied},
		{name: "revoke unknown node", when: command.NodeRevoke{ID: "n9"}, wantErr: fleet.ErrNotFound},

		{
			name: "reports are not audited", when: command.NodesReport{Reports: []command.NodeReport{{ID: "n9"}, up}},
			entries: -1, then: func(t *testing.T, v *state.View) {
				n, _ := v.Node("n1")
				_, created := v.Node("n9")
				if n.Observed.State != fleet.NodeUp || n.Observed.Boot != "b1" || created || n.UpdatedAt != noon {
					t.Errorf("%+v", n)
				}
			},
		},
		{
			name: "report of revoked node is ignored", given: revoked,
			when: command.NodesReport{Reports: []command.NodeReport{up}}, entries: -1,
			then: func(t *testing.T, v *state.View) {
				if n, _ := v.Node("n1"); n.Observed.State != fleet.NodeEnrolled {
					t.Errorf("%+v", n.Observed)
				}
			},
		},
	})
}

func TestManifestsAdvance(t *testing.T) {
	several := command.ManifestsAdvance{}
	for _, b := range []command.ManifestsAdvance{
		advanceManifest(fleet.ManifestConfig, 2), advanceManifest(fleet.ManifestCerts, 1),
		advanceManifest(fleet.ManifestRuleset, 1),
	} {
		several.Manifests = append(several.Manifests, b.Manifests...)
	}
	second := func(change func(*command.ManifestAdvance)) command.ManifestsAdvance {
		return with(advanceManifest(fleet.ManifestConfig, 2), func(b *command.ManifestsAdvance) { change(&b.Manifests[0]) })
	}
	half := with(several, func(b *command.ManifestsAdvance) {
		b.Manifests = append([]command.ManifestAdvance{}, b.Manifests...)
		b.Manifests[2].Version.Generation = 7
	})
	runCases(t, []testCase{
		{
			name: "advance", when: advanceManifest(fleet.ManifestConfig, 2), object: "manifest/default/config",
			then: func(t *testing.T, v *state.View) {
				if h, _ := v.Manifest(fleet.DefaultGroup,
					fleet.ManifestConfig); h.Version != (fleet.Version{Incarnation: 1, Generation: 2}) ||
					h.Root != fleet.DigestOf([]byte{2}) {
					t.Errorf("%+v", h)
				}
			},
		},
		{name: "one audit entry per manifest", when: several, entries: 3},
		{name: "first generation", when: advanceManifest(fleet.ManifestCerts, 1), object: "manifest/default/certs"},
		{
			name: "first generation is not 1", when: advanceManifest(fleet.ManifestCerts, 2), wantErr: fleet.ErrStale,
			errContains: "the next is 1, not 2",
		},
		{
			name: "same generation", when: advanceManifest(fleet.ManifestConfig, 1), wantErr: fleet.ErrStale,
			errContains: "the next is 2, not 1",
		},
		{name: "skipped generation", when: advanceManifest(fleet.ManifestConfig, 3), wantErr: fleet.ErrStale},
		{
			name: "older generation", given: []command.Body{advanceManifest(fleet.ManifestConfig, 2)},
			when: advanceManifest(fleet.ManifestConfig, 1), wantErr: fleet.ErrStale,
		},
		{
			name: "wrong incarnation", when: second(func(h *command.ManifestAdvance) { h.Version.Incarnation = 2 }),
			wantErr: fleet.ErrStale,
		},
		{
			name:    "unknown group",
			when:    second(func(h *command.ManifestAdvance) { h.Group, h.Version.Generation = "nowhere", 1 }),
			wantErr: fleet.ErrNotFound, errContains: "nowhere",
		},
		{
			name:    "empty group",
			when:    second(func(h *command.ManifestAdvance) { h.Group, h.Version.Generation = "", 1 }),
			wantErr: fleet.ErrNotFound,
		},
		{
			name:    "unknown kind",
			when:    second(func(h *command.ManifestAdvance) { h.Kind, h.Version.Generation = "", 1 }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "invalid digest", when: second(func(h *command.ManifestAdvance) { h.Root = "sha256:x" }),
			wantErr: fleet.ErrInvalid,
		},
		{name: "invalid manifest rejects all", when: half, wantErr: fleet.ErrStale, then: func(t *testing.T, v *state.View) {
			if len(v.Manifests()) != 1 {
				t.Error(v.Manifests())
			}
		}},
		{name: "empty batch", when: command.ManifestsAdvance{}, entries: -1},
	})
}

func TestManifestsAdvance_NewIncarnation(t *testing.T) {
	w := populated(t).mustApply(t, advanceManifest(fleet.ManifestConfig, 2))
	tx := w.state.Write() // simulate a restore
	c, _ := tx.Cluster()
	c.Incarnation = 2
	tx.PutCluster(c)
	tx.Commit()
	if r := w.apply(t, advanceManifest(fleet.ManifestConfig, 3)); r.Err == nil {
		t.Error("manifest of the old incarnation was accepted")
	}
	w.mustApply(t, with(advanceManifest(fleet.ManifestConfig, 1), func(b *command.ManifestsAdvance) {
		b.Manifests[0].Version.Incarnation = 2
	}))
}

func rotateKey(from, to string) command.Body {
	return command.NodeRotate{ID: "n1", From: from, SPKI: to, NotAfter: noon}
}

func TestNodeIdentity(t *testing.T) {
	wantIdentity := func(spki string, generation uint64, locked bool) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			n, _ := v.Node("n1")
			want := fleet.NodeRenewal{Generation: generation}
			if n.Identity.SPKI != spki || n.Renewal != want || (n.Lock != nil) != locked {
				t.Errorf("%+v %+v %+v", n.Identity, n.Renewal, n.Lock)
			}
		}
	}
	once := []command.Body{rotateKey("spki", "k1")}
	twice := []command.Body{rotateKey("spki", "k1"), rotateKey("k1", "k2")}
	locked := []command.Body{rotateKey("spki", "k1"), rotateKey("spki", "unknown")}
	runCases(t, []testCase{
		{name: "rotate", when: rotateKey("spki", "k1"), object: "node/n1", then: wantIdentity("k1", 1, false)},
		{
			name: "rotate again", given: once, when: rotateKey("k1", "k2"), object: "node/n1",
			then: wantIdentity("k2", 2, false),
		},
		{
			name: "retry after lost response", given: once, when: rotateKey("spki", "k1"), object: "node/n1",
			then: wantIdentity("k1", 1, false),
		},
		{
			name: "second retry", given: append(once, rotateKey("spki", "k1")), when: rotateKey("spki", "k1"),
			object: "node/n1", then: wantIdentity("k1", 1, false),
		},
		{
			name: "renew with same key", given: once, when: rotateKey("k1", "k1"), object: "node/n1",
			then: wantIdentity("k1", 1, false),
		},
		{
			name: "forked key locks node", given: once, when: rotateKey("spki", "unknown"), object: "node/n1",
			then: wantIdentity("k1", 1, true), operation: "node_lock",
		},
		{
			name: "superseded key locks node", given: twice, when: rotateKey("spki", "k1"), object: "node/n1",
			then: wantIdentity("k2", 2, true), operation: "node_lock",
		},
		{
			name: "current key rejected while locked", given: locked, when: rotateKey("k1", "k2"),
			wantErr: fleet.ErrDenied, errContains: "fleetctl node unlock n1",
		},
		{
			name: "current key accepted after unlock", given: append(locked, command.NodeUnlock{ID: "n1"}),
			when: rotateKey("k1", "k2"), object: "node/n1", then: wantIdentity("k2", 2, false),
		},
		{
			name: "clone locks node again after unlock", given: append(locked, command.NodeUnlock{ID: "n1"}),
			when: rotateKey("spki", "unknown"), object: "node/n1", then: wantIdentity("k1", 1, true), operation: "node_lock",
		},
		{
			name: "revoked node", given: []command.Body{command.NodeRevoke{ID: "n1"}}, when: rotateKey("spki", "k1"),
			wantErr: fleet.ErrDenied, errContains: "was revoked",
		},
		{name: "unknown node", when: command.NodeRotate{ID: "n9"}, wantErr: fleet.ErrNotFound},
		{
			name: "lock", when: command.NodeLock{ID: "n1", Reason: "two machines"}, object: "node/n1",
			then: wantIdentity("spki", 0, true), operation: "node_lock",
		},
		{name: "lock without reason", when: command.NodeLock{ID: "n1"}, wantErr: fleet.ErrInvalid, errContains: "reason"},
		{
			name: "lock twice", given: locked, when: command.NodeLock{ID: "n1", Reason: "two machines"},
			wantErr: fleet.ErrConflict, errContains: "already locked",
		},
		{
			name: "unlock without lock", when: command.NodeUnlock{ID: "n1"}, wantErr: fleet.ErrConflict,
			errContains: "is not locked",
		},
		{name: "unlock unknown node", when: command.NodeUnlock{ID: "n9"}, wantErr: fleet.ErrNotFound},
		{name: "revoke locked node", given: locked, when: command.NodeRevoke{ID: "n1"}, object: "node/n1"},
	})
}
