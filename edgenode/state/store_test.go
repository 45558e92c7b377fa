package state_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"maps"
	"math/big"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/sni"
)

const (
	node  fleet.NodeID    = "edge-1"
	group fleet.GroupName = "default"
)

// control is a fake control plane.
type control struct {
	// files makes its stores write every blob to a separate file.
	files    bool
	t        *testing.T
	key      ed25519.PrivateKey
	priv     []byte
	pub      []byte
	blobs    map[fleet.Digest][]byte
	mu       sync.Mutex
	fetched  []fleet.Digest
	fetchErr error
}

func newControl(t *testing.T) *control {
	t.Helper()
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := &control{t: t, key: key, blobs: map[fleet.Digest][]byte{}}
	if c.priv, c.pub, err = keyring.NewHPKEKey(); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *control) fetch(_ context.Context, d fleet.Digest) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fetchErr != nil {
		return nil, c.fetchErr
	}
	c.fetched = append(c.fetched, d)
	b, ok := c.blobs[d]
	if !ok {
		return nil, fleet.ErrNotFound
	}
	return b, nil
}

// manifest signs a manifest of the bundles, which may be raw bytes.
func (c *control) manifest(kind fleet.ManifestKind, generation uint64, bundles map[fleet.TenantID]any) fleet.SignedManifest {
	c.t.Helper()
	encoded := map[fleet.TenantID][]byte{}
	for tenant, b := range bundles {
		raw, ok := b.([]byte)
		if !ok {
			var err error
			if raw, err = json.Marshal(b); err != nil {
				c.t.Fatal(err)
			}
		}
		encoded[tenant] = raw
	}
	tree, err := bundle.Build(encoded)
	if err != nil {
		c.t.Fatal(err)
	}
	maps.Copy(c.blobs, tree.Blobs)
	return c.sign(manifest.Manifest{
		Group: group, Kind: kind, Version: fleet.Version{Incarnation: 1, Generation: generation}, Root: tree.Root,
	})
}

func (c *control) sign(h manifest.Manifest) fleet.SignedManifest {
	c.t.Helper()
	s, err := manifest.Sign(h, c.key)
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

func (c *control) groupKey(epoch uint64) keyring.GroupKey {
	c.t.Helper()
	k, err := keyring.DeriveGroupKey([]byte("a master secret of thirty-two by"), group, epoch)
	if err != nil {
		c.t.Fatal(err)
	}
	return k
}

func (c *control) envelope(epoch uint64) *fleet.KeyEnvelope {
	c.t.Helper()
	e, err := c.groupKey(epoch).SealTo(node, c.pub)
	if err != nil {
		c.t.Fatal(err)
	}
	return &e
}

// certificate creates a bundle entry whose key is encrypted for epoch.
func (c *control) certificate(tenant fleet.TenantID, host fleet.HostName, generation, epoch uint64) fleet.BundleCert {
	c.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		c.t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(int64(generation)), DNSNames: []string{string(host)}, NotAfter: time.Now().Add(time.Hour),
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		c.t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		c.t.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		c.t.Fatal(err)
	}
	sum := sha256.Sum256(public)
	spki := hex.EncodeToString(sum[:])
	sealed, err := c.groupKey(epoch).Seal(der, keyring.CertKeyAAD(tenant, host, spki, generation))
	if err != nil {
		c.t.Fatal(err)
	}
	chain := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	return fleet.BundleCert{Host: host, Generation: generation, SPKI: spki, Chain: string(chain), Key: sealed}
}

// edge is an open store with its certificate table.
type edge struct {
	*state.Store
	table *sni.Table
}

func (c *control) open(dir string) edge {
	c.t.Helper()
	table := &sni.Table{}
	s, err := state.Open(state.Options{
		Dir: dir, Node: node, Group: group, ManifestKeys: []ed25519.PublicKey{c.key.Public().(ed25519.PublicKey)},
		HPKEPrivate: c.priv, Certificates: table, Telemetry: observability.Discard(),
	})
	if err != nil {
		c.t.Fatal(err)
	}
	if c.files {
		s.DisableInlining()
	}
	return edge{s, table}
}

func (c *control) apply(e edge, envelope *fleet.KeyEnvelope, manifests ...fleet.SignedManifest) []fleet.ManifestReport {
	c.t.Helper()
	return e.Apply(c.t.Context(), fleet.ManifestSet{Manifests: manifests, Envelope: envelope}, c.fetch)
}

func hosts(tenant fleet.TenantID, names ...fleet.HostName) fleet.ConfigBundle {
	b := fleet.ConfigBundle{Tenant: tenant}
	for _, n := range names {
		b.Hosts = append(b.Hosts, fleet.HostConfig{
			Name: n, Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.10"}},
		})
	}
	return b
}

func oneTenant(b any) map[fleet.TenantID]any { return map[fleet.TenantID]any{"acme": b} }

func ruleset(pattern string) fleet.RulesetBundle {
	return fleet.RulesetBundle{
		Tenant: "acme", Rules: []fleet.BundleRule{
			{ID: "r1", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: pattern, AttackType: fleet.AttackVPatch}},
		},
	}
}

// lists returns a deny list with one address and a feed of one range.
func (c *control) lists(address, feed string) fleet.ListsBundle {
	c.t.Helper()
	entries, err := iplist.SplitEntries([]fleet.BundleEntry{{Target: address, List: fleet.ListDeny}})
	if err != nil {
		c.t.Fatal(err)
	}
	chunk := iplist.Split([]netip.Prefix{netip.MustParsePrefix(feed)})[0]
	c.blobs[fleet.DigestOf(entries[0])], c.blobs[fleet.DigestOf(chunk)] = entries[0], chunk
	return fleet.ListsBundle{
		Tenant: "acme", Entries: []fleet.Digest{fleet.DigestOf(entries[0])},
		Feeds: []fleet.BundleFeed{{List: fleet.ListDeny, Chunks: []fleet.Digest{fleet.DigestOf(chunk)}}},
	}
}

// served summarizes the snapshot and certificate table for comparison.
func served(e edge) map[string]any {
	snap := e.Snapshot()
	out := map[string]any{
		"certificates": e.table.Len(), "challenges": len(snap.Challenges), "validations": len(snap.Validations),
	}
	for name, h := range snap.Hosts {
		out[string(name)] = []any{h.Tenant, h.Mode, h.Origins, h.Rules != nil}
	}
	for kind, v := range snap.Versions {
		out[string(kind)] = v.Generation
	}
	for _, a := range []string{"192.0.2.1", "192.0.2.2", "198.51.100.7"} {
		out["on a list: "+a] = snap.Lists["acme"].List(netip.MustParseAddr(a), nil, time.Now())
	}
	return out
}

// applyAll applies all tenant kinds at generation 1.
func (c *control) applyAll(e edge) []fleet.ManifestReport {
	certs := fleet.CertsBundle{
		Tenant: "acme", Certificates: []fleet.BundleCert{c.certificate("acme", "api.example.com", 1, 5)},
		Challenges: []fleet.BundleChallenge{
			{Host: "new.example.com", Token: "tok", Response: "tok.print"},
			{Host: "closed.example.com", Token: "tok2", Response: "tok2.print", Type: fleet.ChallengeTLSALPN01},
		},
	}
	return c.apply(e, c.envelope(5),
		c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "api.example.com"))),
		c.manifest(fleet.ManifestRuleset, 1, oneTenant(ruleset("evil"))),
		c.manifest(fleet.ManifestLists, 1, oneTenant(c.lists("192.0.2.1", "198.51.100.0/24"))),
		c.manifest(fleet.ManifestCerts, 1, oneTenant(certs)))
}

func TestApply_SurvivesRestart(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	if got := served(e); got["certificates"] != 0 || len(e.Reports()) != 0 {
		t.Fatalf("a new store serves %v", got)
	}
	reports := c.applyAll(e)
	if len(reports) != len(fleet.TenantKinds) {
		t.Fatalf("reports %+v", reports)
	}
	for i, r := range reports {
		if r.Reason != "" || r.Kind != fleet.TenantKinds[i] || r.AppliedAt.IsZero() {
			t.Errorf("report %+v", r)
		}
	}
	want := served(e)
	if want["config"] != uint64(1) || want["certificates"] != 1 || want["challenges"] != 1 || want["validations"] != 1 ||
		want["on a list: 192.0.2.1"] != fleet.ListDeny || want["on a list: 198.51.100.7"] != fleet.ListDeny ||
		want["on a list: 192.0.2.2"] != fleet.IPList("") {
		t.Fatalf("served %v", want)
	}
	if _, ok := e.table.Lookup("api.example.com"); !ok {
		t.Error("no certificate for the host")
	}
	again := c.open(dir)
	if diff := cmp.Diff(want, served(again)); diff != "" {
		t.Errorf("after a restart: %s", diff)
	}
	if diff := cmp.Diff(reports, again.Reports(), cmpopts.IgnoreFields(fleet.ManifestReport{}, "AppliedAt")); diff != "" {
		t.Errorf("reports after a restart: %s", diff)
	}
}

func TestApply_Idempotent(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	set := fleet.ManifestSet{
		Manifests: []fleet.SignedManifest{c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "api.example.com")))},
	}
	first := e.Apply(t.Context(), set, c.fetch)
	snap, fetched := e.Snapshot(), len(c.fetched)
	second := e.Apply(t.Context(), set, c.fetch)
	if diff := cmp.Diff(first, second); diff != "" {
		t.Error(diff)
	}
	if e.Snapshot() != snap || len(c.fetched) != fetched {
		t.Error("second Apply published or fetched")
	}
}

func TestApply_FetchesOnlyMissingBlobs(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	bundles := map[fleet.TenantID]any{}
	for _, tenant := range []fleet.TenantID{"a", "b", "c", "d"} {
		bundles[tenant] = hosts(tenant, fleet.HostName(tenant+".example.com"))
	}
	c.apply(e, nil, c.manifest(fleet.ManifestConfig, 1, bundles))
	c.fetched = nil
	bundles["b"] = hosts("b", "other.example.com")
	c.apply(e, nil, c.manifest(fleet.ManifestConfig, 2, bundles))
	if len(c.fetched) != 3 {
		t.Errorf("fetched %d blobs, want root, manifest and bundle", len(c.fetched))
	}
	if got := served(e); got["other.example.com"] == nil || got["a.example.com"] == nil || got["b.example.com"] != nil {
		t.Errorf("served %v", got)
	}
}

func TestApply_RejectsBadManifest(t *testing.T) {
	c := newControl(t)
	foreign := newControl(t)
	foreign.blobs = c.blobs
	tests := []struct {
		name, reason string
		signed       fleet.SignedManifest
	}{
		{
			"signed by another cluster",
			"not signed", foreign.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "b.example.com"))),
		},
		{
			"another group",
			"this is node edge-1",
			c.sign(manifest.Manifest{
				Group: "others", Kind: fleet.ManifestConfig, Version: fleet.Version{Incarnation: 1, Generation: 2},
				Root: fleet.DigestOf(nil),
			}),
		},
		{
			"host in two tenants",
			"two tenants",
			c.manifest(fleet.ManifestConfig, 2,
				map[fleet.TenantID]any{"acme": hosts("acme", "x.example.com"), "b": hosts("b", "x.example.com")}),
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			e := c.open(t.TempDir())
			c.applyAll(e)
			before, snap := served(e), e.Snapshot()
			reports := c.apply(e, nil, tt.signed)
			if len(reports) != 1 || !strings.Contains(reports[0].Reason, tt.reason) ||
				strings.Contains(reports[0].Reason, "\n") {
				t.Fatalf("reports %+v, want a reason with %q", reports, tt.reason)
			}
			if e.Snapshot() != snap {
				t.Errorf("served state changed: %s", cmp.Diff(before, served(e)))
			}
			for _, r := range e.Reports() {
				if r.Kind == reports[0].Kind && r.Reason == "" {
					t.Error("rejection is missing from the reports")
				}
			}
		})
	}
}

func TestApply_RejectsOversizedBundle(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	signed := c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "api.example.com")))
	huge := make([]byte, fleet.MaxBundleBytes+1)
	reports := e.Apply(t.Context(), fleet.ManifestSet{Manifests: []fleet.SignedManifest{signed}},
		func(context.Context, fleet.Digest) ([]byte, error) { return huge, nil })
	if len(reports) != 1 || !strings.Contains(reports[0].Reason, "limit") {
		t.Errorf("reports %+v", reports)
	}
}

func TestApply_StaleGeneration(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	old := c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "old.example.com")))
	c.apply(e, nil, c.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "new.example.com"))))
	before := e.Reports()
	reports := c.apply(e, nil, old)
	if len(reports) != 1 || !strings.Contains(reports[0].Reason, "not newer") {
		t.Errorf("reports %+v", reports)
	}
	if diff := cmp.Diff(before, e.Reports()); diff != "" {
		t.Error(diff)
	}
	conflict := c.apply(e, nil, c.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "evil.example.com"))))
	if len(conflict) != 1 || !strings.Contains(conflict[0].Reason, "two manifests") {
		t.Errorf("the same generation with another root: %+v", conflict)
	}
}

func TestApply_RepeatedRejectionRetainsTimestamp(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	bad := newControl(t).manifest(fleet.ManifestRuleset, 1, oneTenant(ruleset("x")))
	first, second := c.apply(e, nil, bad), c.apply(e, nil, bad)
	if diff := cmp.Diff(first, second); diff != "" || first[0].Reason == "" {
		t.Errorf("%+v: %s", first, diff)
	}
	good := c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 2, oneTenant(ruleset("x"))))
	if len(good) != 1 || good[0].Reason != "" || e.Reports()[0].Reason != "" {
		t.Errorf("reports %+v", e.Reports())
	}
}

func TestApply_FetchFailureIsTemporary(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	signed := c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "api.example.com")))
	c.fetchErr = errors.New("no route")
	if reports := c.apply(e, nil, signed); len(reports) != 0 || len(e.Reports()) != 0 {
		t.Errorf("reports %+v", reports)
	}
	wrong := func(context.Context, fleet.Digest) ([]byte, error) { return []byte("something else"), nil }
	if reports := e.Apply(t.Context(), fleet.ManifestSet{Manifests: []fleet.SignedManifest{signed}},
		wrong); len(reports) != 0 {
		t.Errorf("wrong digest: reports %+v", reports)
	}
	c.fetchErr = nil
	if reports := c.apply(e, nil, signed); len(reports) != 1 || reports[0].Reason != "" {
		t.Errorf("reports %+v", reports)
	}
}

func TestApply_CertificatesWaitForGroupKey(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	certs := c.manifest(fleet.ManifestCerts,
		1, oneTenant(fleet.CertsBundle{
			Tenant: "acme", Certificates: []fleet.BundleCert{c.certificate("acme", "api.example.com", 1, 6)},
		}))
	if reports := c.apply(e, c.envelope(5), certs); len(reports) != 0 {
		t.Fatalf("reports %+v", reports)
	}
	if reports := c.apply(e, c.envelope(6), certs); len(reports) != 1 || reports[0].Reason != "" {
		t.Fatalf("reports %+v", reports)
	}
	// The next epoch's key arrives before its certificates and survives a restart.
	c.apply(e, c.envelope(7))
	e = c.open(dir)
	next := c.manifest(fleet.ManifestCerts,
		2, oneTenant(fleet.CertsBundle{
			Tenant: "acme", Certificates: []fleet.BundleCert{c.certificate("acme", "api.example.com", 2, 7)},
		}))
	if reports := c.apply(e, nil, next); len(reports) != 1 || reports[0].Reason != "" {
		t.Errorf("reports %+v", reports)
	}
}

func TestApply_ServesNewestCertificate(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	list := []fleet.BundleCert{c.certificate("acme", "api.example.com", 9, 5), c.certificate("acme", "api.example.com", 8, 5)}
	c.apply(e, c.envelope(5),
		c.manifest(fleet.ManifestCerts, 1, oneTenant(fleet.CertsBundle{Tenant: "acme", Certificates: list})))
	cert, ok := e.table.Lookup("api.example.com")
	if !ok || cert.Leaf.SerialNumber.Int64() != 9 {
		t.Errorf("serves %v", cert)
	}
}

func TestApply_NoPlaintextKeysOnDisk(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	c.applyAll(e)
	cert, _ := e.table.Lookup("api.example.com")
	key := cert.PrivateKey.(*ecdsa.PrivateKey)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	scalar, err := key.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		if strings.Contains(string(b), string(der)) || strings.Contains(string(b), string(scalar)) ||
			strings.Contains(string(b), "PRIVATE KEY") {
			t.Errorf("%s contains a private key", path)
		}
		if info, _ := d.Info(); info.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestApply_FetchesOnlyChangedListChunks(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	c.apply(e, nil, c.manifest(fleet.ManifestLists, 1, oneTenant(c.lists("192.0.2.1", "198.51.100.0/24"))))
	next := c.lists("192.0.2.9", "198.51.100.0/24")
	before := len(c.fetched)
	if r := c.apply(e, nil, c.manifest(fleet.ManifestLists, 2, oneTenant(next))); len(r) != 1 || r[0].Reason != "" {
		t.Fatal(r)
	}
	fetched := c.fetched[before:]
	if !slices.Contains(fetched, next.Entries[0]) || slices.Contains(fetched, next.Feeds[0].Chunks[0]) {
		t.Errorf("fetched %v", fetched)
	}
	lists := e.Snapshot().Lists["acme"]
	for a, want := range map[string]fleet.IPList{
		"192.0.2.1": "", "192.0.2.9": fleet.ListDeny, "198.51.100.1": fleet.ListDeny,
	} {
		if got := lists.List(netip.MustParseAddr(a), nil, time.Now()); got != want {
			t.Errorf("%s is on %q, want %q", a, got, want)
		}
	}
	bad := next
	bad.Feeds = []fleet.BundleFeed{{List: "black"}}
	c.apply(e, nil, c.manifest(fleet.ManifestLists, 3, oneTenant(bad)))
	if rejected := e.Rejected(); len(rejected) != 1 || rejected[0].Reason == "" {
		t.Error("unknown list was not rejected:", rejected)
	}
	if e.Snapshot().Lists["acme"] != lists {
		t.Error("rejected lists changed the served state")
	}
}
