package state_test

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// recoverable is a fake control plane with a recovery key.
type recoverable struct {
	*control
	recovery ed25519.PrivateKey
	enrolled ed25519.PublicKey
	dir      string
}

func newRecoverable(t *testing.T) *recoverable {
	t.Helper()
	_, recovery, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	c := newControl(t)
	return &recoverable{control: c, recovery: recovery, enrolled: c.key.Public().(ed25519.PublicKey), dir: t.TempDir()}
}

// start opens the node's store.
func (l *recoverable) start() edge {
	l.t.Helper()
	table := &sni.Table{}
	s, err := state.Open(state.Options{
		Dir: l.dir, Node: node, Group: group, Cluster: "c1", Incarnation: 1, ManifestKeys: []ed25519.PublicKey{l.enrolled},
		RecoveryKey: l.recovery.Public().(ed25519.PublicKey), HPKEPrivate: l.priv, Certificates: table,
		Telemetry: observability.Discard(),
	})
	if err != nil {
		l.t.Fatal(err)
	}
	return edge{s, table}
}

func (l *recoverable) statement(number uint64, signer ed25519.PrivateKey) *fleet.SignedIncarnation {
	l.t.Helper()
	s, err := manifest.SignIncarnation(manifest.Incarnation{
		Cluster: "c1", Number: number, ManifestKeys: [][]byte{l.key.Public().(ed25519.PublicKey)},
	}, signer)
	if err != nil {
		l.t.Fatal(err)
	}
	return &s
}

// manifestAt signs a config manifest with a single host.
func (l *recoverable) manifestAt(incarnation, generation uint64, host fleet.HostName) fleet.SignedManifest {
	l.t.Helper()
	first := l.manifest(fleet.ManifestConfig, generation, oneTenant(hosts("acme", host)))
	var h manifest.Manifest
	if err := fleet.DecodeStrict(first.Manifest, &h); err != nil {
		l.t.Fatal(err)
	}
	h.Version.Incarnation = incarnation
	return l.sign(h)
}

func (l *recoverable) offer(e edge, s *fleet.SignedIncarnation, manifests ...fleet.SignedManifest) string {
	l.t.Helper()
	var reasons []string
	for _, r := range e.Apply(l.t.Context(), fleet.ManifestSet{Manifests: manifests, Incarnation: s}, l.fetch) {
		if r.Reason != "" {
			reasons = append(reasons, r.Reason)
		}
	}
	return strings.Join(reasons, "; ")
}

func (l *recoverable) assertServes(e edge, host fleet.HostName) {
	l.t.Helper()
	if e.Snapshot().Hosts[host] == nil || len(e.Snapshot().Hosts) != 1 {
		l.t.Errorf("serves %v, want %s", served(e), host)
	}
}

func TestIncarnation_RequiresStatement(t *testing.T) {
	l := newRecoverable(t)
	e := l.start()
	if r := l.offer(e, nil, l.manifestAt(1, 7, "one.example.com")); r != "" {
		t.Fatal(r)
	}
	// The manifest key cannot start an incarnation, either without a statement or by signing one.
	if r := l.offer(e, nil, l.manifestAt(2, 1, "evil.example.com")); !strings.Contains(r,
		"statement signed by the recovery key") {
		t.Errorf("without a statement: %q", r)
	}
	if r := l.offer(e, l.statement(2, l.key), l.manifestAt(2, 1, "evil.example.com")); !strings.Contains(r,
		"statement signed by the recovery key") {
		t.Errorf("statement signed by the manifest key: %q", r)
	}
	l.assertServes(e, "one.example.com")
	if r := l.offer(e, l.statement(2, l.recovery), l.manifestAt(2, 1, "two.example.com")); r != "" {
		t.Fatalf("lower generation of a higher incarnation: %s", r)
	}
	l.assertServes(e, "two.example.com")
	if r := l.offer(e, nil, l.manifestAt(1, 8, "one.example.com")); !strings.Contains(r, "past incarnation") {
		t.Errorf("manifest of the previous incarnation: %q", r)
	}
	if r := l.offer(e, l.statement(2, l.recovery), l.manifestAt(1, 8, "one.example.com")); !strings.Contains(r,
		"past incarnation") {
		t.Errorf("manifest of the previous incarnation with a statement: %q", r)
	}
	e = l.start()
	l.assertServes(e, "two.example.com")
	if r := l.offer(e, nil, l.manifestAt(1, 9, "one.example.com")); !strings.Contains(r, "past incarnation") {
		t.Errorf("after a restart: %q", r)
	}
	if r := l.offer(e, nil, l.manifestAt(2, 2, "three.example.com")); r != "" {
		t.Errorf("after a restart, without the statement: %s", r)
	}
	l.assertServes(e, "three.example.com")
}

func TestIncarnation_StatementIsPersisted(t *testing.T) {
	l := newRecoverable(t)
	e := l.start()
	l.offer(e, nil, l.manifestAt(1, 7, "one.example.com"))
	before := served(e)
	l.offer(e, l.statement(5, l.recovery))
	for range 2 {
		if diff := cmp.Diff(before, served(e)); diff != "" {
			t.Errorf("served: %s", diff)
		}
		if r := l.offer(e, nil, l.manifestAt(1, 8, "late.example.com")); !strings.Contains(r, "past incarnation") {
			t.Errorf("manifest of a past incarnation: %q", r)
		}
		l.offer(e, l.statement(4, l.recovery), l.manifestAt(4, 1, "late.example.com")) // an older backup is restored
		l.assertServes(e, "one.example.com")
		e = l.start()
	}
}

func TestIncarnation_RevokesManifestKey(t *testing.T) {
	l := newRecoverable(t)
	e := l.start()
	l.offer(e, nil, l.manifestAt(1, 7, "one.example.com"))
	stolen := l.key
	_, fresh, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	l.key = fresh
	if r := l.offer(e, l.statement(2, l.recovery), l.manifestAt(2, 1, "two.example.com")); r != "" {
		t.Fatal(r)
	}
	thief := &recoverable{control: &control{t: t, key: stolen, priv: l.priv, pub: l.pub, blobs: l.blobs}}
	for _, incarnation := range []uint64{1, 2, 3} {
		for _, kind := range []edge{e, l.start()} {
			if r := thief.offer(kind, nil, thief.manifestAt(incarnation, 99, "evil.example.com")); r == "" {
				t.Errorf("stolen key was accepted for incarnation %d", incarnation)
			}
			l.assertServes(kind, "two.example.com")
		}
	}
	// An unseen manifest of another kind signed by the old key is rejected too.
	var h manifest.Manifest
	if err := fleet.DecodeStrict(l.manifest(fleet.ManifestRuleset, 1, oneTenant(ruleset("evil"))).Manifest, &h); err != nil {
		t.Fatal(err)
	}
	old, err := manifest.Sign(h, stolen)
	if err != nil {
		t.Fatal(err)
	}
	if r := l.offer(e, nil, old); r == "" || e.Snapshot().Versions[fleet.ManifestRuleset] != (fleet.Version{}) {
		t.Errorf("old manifest of another kind: %q", r)
	}
}

func TestIncarnation_ServesEarlierStateAfterRestart(t *testing.T) {
	l := newRecoverable(t)
	e := l.start()
	l.offer(e, nil, l.manifestAt(1, 7, "one.example.com"))
	_, fresh, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	l.key = fresh
	missing := l.sign(manifest.Manifest{
		Group: group, Kind: fleet.ManifestConfig, Version: fleet.Version{Incarnation: 2, Generation: 1},
		Root: fleet.DigestOf([]byte("nowhere")),
	})
	l.offer(e, l.statement(2, l.recovery), missing) // its blobs are unavailable
	l.assertServes(e, "one.example.com")
	l.assertServes(l.start(), "one.example.com")
	// With a corrupt manifests file, the store falls back to the previous file.
	l.offer(e, nil, l.manifestAt(2, 2, "two.example.com"))
	if err := os.WriteFile(filepath.Join(l.dir, "manifests.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	e = l.start()
	l.assertServes(e, "one.example.com")
	if r := l.offer(e, l.statement(2, l.recovery), l.manifestAt(2, 3, "three.example.com")); r != "" {
		t.Error(r)
	}
	l.assertServes(e, "three.example.com")
}

func TestIncarnation_PrunesStatements(t *testing.T) {
	l := newRecoverable(t)
	e := l.start()
	for n := uint64(2); n < 40; n++ {
		if r := l.offer(e, l.statement(n, l.recovery), l.manifestAt(n, 1, "one.example.com")); r != "" {
			t.Fatal(r)
		}
	}
	b, err := os.ReadFile(filepath.Join(l.dir, "manifests.json"))
	if err != nil {
		t.Fatal(err)
	}
	if n := strings.Count(string(b), `"statement"`); n > 3 {
		t.Errorf("%d statements retained, want at most 3", n)
	}
	l.assertServes(l.start(), "one.example.com")
}
