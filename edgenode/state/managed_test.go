package state_test

import (
	"crypto/ed25519"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/sni"
)

var wafEngine = sync.OnceValues(func() (*waf.Engine, error) { return waf.NewEngine(waf.Options{}) })

// vendor maintains a release list. Either of its two keys is sufficient.
type vendor struct {
	*control
	keys []ed25519.PrivateKey
	root []byte
	// list is the release list that manifests carry, and expires is its expiry after the next change.
	list    release.Repository
	expires time.Time
}

func newVendor(t *testing.T) *vendor {
	t.Helper()
	v := &vendor{control: newControl(t), expires: time.Now().Add(time.Hour)}
	var public []ed25519.PublicKey
	for i := range byte(2) {
		seed := make([]byte, ed25519.SeedSize)
		seed[0] = i + 1
		v.keys = append(v.keys, ed25519.NewKeyFromSeed(seed))
		public = append(public, v.keys[i].Public().(ed25519.PublicKey))
	}
	v.change(release.NewRepository(release.Roles{Root: public, Targets: public, Threshold: 1, Online: public}, v.expires))
	v.change(v.list.Sign(v.keys[0]))
	v.root = v.list.Root()
	return v
}

// change replaces the release list.
func (v *vendor) change(r release.Repository, err error) {
	v.t.Helper()
	if err != nil {
		v.t.Fatal(err)
	}
	v.list = r
}

// release lists a release that detects common attacks and word, and signs the list with keys.
func (v *vendor) release(version, word string, keys ...ed25519.PrivateKey) *fleet.RulesRelease {
	v.t.Helper()
	content, err := managed.Content{
		Files: map[string]string{
			"REQUEST-942.conf": `SecRule ARGS "@rx (?i)union|script|passwd|` + word +
				`" "id:942100,phase:2,pass,log,t:none,msg:'Found',tag:'attack-sqli',severity:2,setvar:tx.blocking_inbound_anomaly_score=5"`,
		},
	}.Encode()
	if err != nil {
		v.t.Fatal(err)
	}
	v.change(v.list.AddRules(version, content, v.expires))
	for _, k := range keys {
		v.change(v.list.Sign(k))
	}
	d := fleet.DigestOf(content)
	v.blobs[d] = content
	return &fleet.RulesRelease{Version: version, Content: fleet.Content{Digest: d, Size: int64(len(content))}}
}

// withdraw removes a release from the list and signs the list.
func (v *vendor) withdraw(r *fleet.RulesRelease) {
	v.t.Helper()
	v.change(v.list.WithdrawRules(r.Version, v.expires))
	v.change(v.list.Sign(v.keys[0]))
}

// manifest returns a manifest of b and the current release list.
func (v *vendor) manifest(generation uint64, b fleet.ManagedBundle) fleet.SignedManifest {
	v.t.Helper()
	b.Metadata = fleet.DigestOf(v.list.OfflineMetadata())
	v.blobs[b.Metadata] = v.list.OfflineMetadata()
	raw, err := json.Marshal(b)
	if err != nil {
		v.t.Fatal(err)
	}
	root := fleet.DigestOf(raw)
	v.blobs[root] = raw
	return v.sign(manifest.Manifest{
		Group: group, Kind: fleet.ManifestManaged, Version: fleet.Version{Incarnation: 1, Generation: generation}, Root: root,
	})
}

func (v *vendor) open(dir string) edge {
	v.t.Helper()
	engine, err := wafEngine()
	if err != nil {
		v.t.Fatal(err)
	}
	table := &sni.Table{}
	s, err := state.Open(state.Options{
		Dir: dir, Node: node, Group: group, ManifestKeys: []ed25519.PublicKey{v.key.Public().(ed25519.PublicKey)},
		HPKEPrivate: v.priv, Certificates: table, UpdatesRoot: v.root, Managed: engine, Telemetry: observability.Discard(),
	})
	if err != nil {
		v.t.Fatal(err)
	}
	return edge{s, table}
}

// inspect returns the active release version and whether it detects word.
func inspect(t *testing.T, e edge, word string) (version string, found bool) {
	t.Helper()
	engine, err := wafEngine()
	if err != nil {
		t.Fatal(err)
	}
	d := engine.Inspect(t.Context(),
		waf.Input{Mode: fleet.ModeBlock, Managed: e.Snapshot().Managed, Request: request.Parse(request.Input{
			Method: http.MethodGet, Scheme: "https", Proto: "HTTP/1.1", Host: "a.example.com", URI: "/?q=" + word,
			Header: http.Header{"User-Agent": {"Mozilla/5.0"}},
		}, request.Limits{})})
	return d.Managed.Release, d.Block
}

func TestManaged_RunsAssignedRelease(t *testing.T) {
	v, dir := newVendor(t), t.TempDir()
	e := v.open(dir)
	if version, found := inspect(t, e, "xyzzy"); version != fleet.BuiltIn || found {
		t.Fatalf("before any release: version %s, found %t", version, found)
	}
	one, two := v.release("1.0.0", "xyzzy", v.keys[0]), v.release("1.1.0", "plugh", v.keys[1])
	for _, step := range []struct {
		name, version, word string
		bundle              fleet.ManagedBundle
	}{
		{"group release", "1.0.0", "xyzzy", fleet.ManagedBundle{Release: one}},
		{
			"another node is the canary", "1.0.0", "xyzzy",
			fleet.ManagedBundle{Release: one, Nodes: []fleet.NodeID{"edge-2"}, Canary: two},
		},
		{
			"this node is the canary", "1.1.0", "plugh",
			fleet.ManagedBundle{Release: one, Nodes: []fleet.NodeID{"edge-2", node}, Canary: two},
		},
		{
			"canary release withdrawn", "1.0.0", "xyzzy",
			fleet.ManagedBundle{Release: one, Withdrawn: []fleet.Digest{two.Digest}},
		},
	} {
		generation := e.Snapshot().Versions[fleet.ManifestManaged].Generation + 1
		reports := v.apply(e, nil, v.manifest(generation, step.bundle))
		version, found := inspect(t, e, step.word)
		if len(reports) != 1 || reports[0].Reason != "" || version != step.version || !found {
			t.Fatalf("%s: version %s, found %t: %+v", step.name, version, found, reports)
		}
	}
	if version, found := inspect(t, v.open(dir), "xyzzy"); version != "1.0.0" || !found {
		t.Errorf("after an offline restart: version %s, found %t", version, found)
	}
	if reports := v.apply(e, nil, v.manifest(9, fleet.ManagedBundle{})); len(reports) != 1 || reports[0].Reason != "" {
		t.Fatalf("%+v", reports)
	}
	if version, _ := inspect(t, e, "xyzzy"); version != fleet.BuiltIn {
		t.Errorf("without a release: version %s, want built-in", version)
	}
}

// The attacker has the manifest key and every release list that was ever signed.
func TestManaged_CompromisedControlPlane(t *testing.T) {
	for name, test := range map[string]struct {
		attack     func(v *vendor, withdrawn *fleet.RulesRelease, old release.Repository) fleet.ManagedBundle
		wantReason string
	}{
		"unsigned list": {func(v *vendor, _ *fleet.RulesRelease, _ release.Repository) fleet.ManagedBundle {
			return fleet.ManagedBundle{Release: v.release("2.0.0", "a")}
		}, "too few authorized signatures"},
		"list signed by an unknown key": {func(v *vendor, _ *fleet.RulesRelease, _ release.Repository) fleet.ManagedBundle {
			key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
			public := []ed25519.PublicKey{key.Public().(ed25519.PublicKey)}
			v.change(release.NewRepository(release.Roles{Root: public, Targets: public, Threshold: 1, Online: public},
				v.expires))
			return fleet.ManagedBundle{Release: v.release("2.0.0", "b", key)}
		}, "too few authorized signatures"},
		"modified version": {func(v *vendor, _ *fleet.RulesRelease, _ release.Repository) fleet.ManagedBundle {
			r := v.release("1.3.0", "changed", v.keys[0])
			r.Version = "1.4.0"
			return fleet.ManagedBundle{Release: r}
		}, "never signed"},
		"withdrawn by an operator": {func(v *vendor, _ *fleet.RulesRelease, _ release.Repository) fleet.ManagedBundle {
			r := v.release("1.3.0", "other", v.keys[0])
			return fleet.ManagedBundle{Release: r, Withdrawn: []fleet.Digest{r.Digest}}
		}, "withdrawn"},
		"withdrawn by the signers": {
			func(_ *vendor, withdrawn *fleet.RulesRelease, _ release.Repository) fleet.ManagedBundle {
				return fleet.ManagedBundle{Release: withdrawn}
			}, "withdrawn",
		},
		"list from before the withdrawal": {
			func(v *vendor, withdrawn *fleet.RulesRelease, old release.Repository) fleet.ManagedBundle {
				v.list = old
				return fleet.ManagedBundle{Release: withdrawn}
			}, "withdrawn",
		},
	} {
		t.Run(name, func(t *testing.T) {
			v, dir := newVendor(t), t.TempDir()
			good, withdrawn := v.release("1.0.0", "xyzzy", v.keys[0]), v.release("1.1.0", "plugh", v.keys[0])
			e, old := v.open(dir), v.list
			v.apply(e, nil, v.manifest(1, fleet.ManagedBundle{Release: withdrawn}))
			v.withdraw(withdrawn)
			v.apply(e, nil, v.manifest(2, fleet.ManagedBundle{Release: good}))
			e = v.open(dir) // the withdrawal must survive a restart
			reports := v.apply(e, nil, v.manifest(3, test.attack(v, withdrawn, old)))
			if len(reports) != 1 || !strings.Contains(reports[0].Reason, test.wantReason) {
				t.Errorf("got %+v, want a rejection with %q", reports, test.wantReason)
			}
			for when, e := range map[string]edge{"after the attack": e, "after a restart": v.open(dir)} {
				if version, found := inspect(t, e, "xyzzy"); version != "1.0.0" || !found {
					t.Errorf("%s: version %s, found %t", when, version, found)
				}
			}
		})
	}
}

func TestManaged_KeepsWithdrawalFromRejectedManifest(t *testing.T) {
	v, dir := newVendor(t), t.TempDir()
	r := v.release("1.0.0", "xyzzy", v.keys[0])
	old := v.list
	v.withdraw(r)
	v.apply(v.open(dir), nil, v.manifest(1, fleet.ManagedBundle{Release: r}))
	v.list = old
	if reports := v.apply(v.open(dir), nil, v.manifest(2, fleet.ManagedBundle{Release: r})); len(reports) != 1 ||
		!strings.Contains(reports[0].Reason, "withdrawn") {
		t.Errorf("got %+v, want a rejection", reports)
	}
}

func TestManaged_ExpiredMetadata(t *testing.T) {
	v, dir := newVendor(t), t.TempDir()
	e := v.open(dir)
	e.DisableInlining()
	one, two := v.release("1.0.0", "xyzzy", v.keys[0]), v.release("1.1.0", "plugh", v.keys[0])
	v.apply(e, nil, v.manifest(1, fleet.ManagedBundle{Release: one}))
	v.apply(e, nil, v.manifest(2, fleet.ManagedBundle{Release: two}))
	v.expires = time.Now().Add(-time.Hour)
	three := v.release("1.2.0", "other", v.keys[0])
	if reports := v.apply(e, nil, v.manifest(3, fleet.ManagedBundle{Release: three})); len(reports) != 1 ||
		!strings.Contains(reports[0].Reason, "expired") {
		t.Errorf("new release: got %+v, want a rejection", reports)
	}
	e = v.open(dir)
	e.DisableInlining()
	if version, found := inspect(t, e, "plugh"); version != "1.1.0" || !found {
		t.Errorf("after an offline restart: version %s, found %t", version, found)
	}
	v.apply(e, nil, v.manifest(4, fleet.ManagedBundle{Release: one, Withdrawn: []fleet.Digest{two.Digest}}))
	if version, _ := inspect(t, e, "xyzzy"); version != "1.0.0" {
		t.Errorf("after a withdrawal: version %s, want 1.0.0", version)
	}

	// Without the trusted metadata, the expired metadata of the stored manifest is verified again.
	files, err := filepath.Glob(filepath.Join(dir, "blobs", "*"))
	if err != nil {
		t.Fatal(err)
	}
	removed := 0
	for _, path := range files {
		if b, _ := os.ReadFile(path); strings.Contains(string(b), `"initial_root"`) && os.Remove(path) == nil {
			removed++
		}
	}
	if version, _ := inspect(t, v.open(dir), "xyzzy"); version != "1.0.0" || removed == 0 {
		t.Errorf("after removing %d files: version %s, want 1.0.0", removed, version)
	}
}

func TestManaged_NeverLoadsCorruptOrWithdrawnContent(t *testing.T) {
	v := newVendor(t)
	good, corrupt, blind := v.release("1.0.0", "xyzzy", v.keys[0]), v.release("1.2.0", "corrupt", v.keys[0]),
		v.release("1.5.0", "blind", v.keys[0])
	v.blobs[corrupt.Digest] = []byte("other rules")
	e := v.open(t.TempDir())
	v.apply(e, nil, v.manifest(1, fleet.ManagedBundle{Release: good}))
	// Content with the wrong digest is retried and never loaded.
	if reports := v.apply(e, nil, v.manifest(2, fleet.ManagedBundle{Release: corrupt})); len(reports) != 0 {
		t.Errorf("%+v", reports)
	}
	if version, _ := inspect(t, e, "xyzzy"); version != "1.0.0" {
		t.Errorf("version %s, want 1.0.0", version)
	}
	// A later manifest cannot reinstate a withdrawn release.
	v.apply(e, nil, v.manifest(3, fleet.ManagedBundle{Release: good, Withdrawn: []fleet.Digest{blind.Digest}}))
	if reports := v.apply(e, nil, v.manifest(4, fleet.ManagedBundle{Release: blind})); len(reports) != 1 ||
		!strings.Contains(reports[0].Reason, "withdrawn") {
		t.Errorf("%+v", reports)
	}
}

func TestManaged_FallsBackOnCorruptRelease(t *testing.T) {
	v, dir := newVendor(t), t.TempDir()
	e := v.open(dir)
	e.DisableInlining()
	one, two := v.release("1.0.0", "xyzzy", v.keys[0]), v.release("1.1.0", "plugh", v.keys[0])
	v.apply(e, nil, v.manifest(1, fleet.ManagedBundle{Release: one}))
	v.apply(e, nil, v.manifest(2, fleet.ManagedBundle{Release: two}))
	for _, step := range []struct {
		corrupt *fleet.RulesRelease
		want    string
	}{{two, "1.0.0"}, {one, fleet.BuiltIn}} {
		if err := os.WriteFile(filepath.Join(dir, "blobs", step.corrupt.Digest.Hex()), []byte("SecRuleEngine Off"),
			0o600); err != nil {
			t.Fatal(err)
		}
		if version, _ := inspect(t, v.open(dir), "xyzzy"); version != step.want {
			t.Errorf("version %s, want %s", version, step.want)
		}
	}
	// The newest release is loaded again when the control plane offers it.
	e = v.open(dir)
	v.apply(e, nil, v.manifest(2, fleet.ManagedBundle{Release: two}))
	if version, _ := inspect(t, e, "plugh"); version != "1.1.0" {
		t.Errorf("version %s, want 1.1.0", version)
	}
}

func TestApply_KillSwitches(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	c.applyAll(e)
	engine, unknown := []fleet.BundleSwitch{{Type: fleet.KillEngine}}, []fleet.BundleSwitch{{Type: "execute"}}
	for i, step := range []struct {
		name          string
		bundle        fleet.SwitchBundle
		off, rejected bool
	}{
		{"another node is the canary", fleet.SwitchBundle{Nodes: []fleet.NodeID{"edge-2"}, Canary: unknown}, false, false},
		{"this node is the canary", fleet.SwitchBundle{Nodes: []fleet.NodeID{node}, Canary: engine}, true, false},
		{"unknown type", fleet.SwitchBundle{On: unknown}, true, true},
		{
			"switch for another tenant",
			fleet.SwitchBundle{On: []fleet.BundleSwitch{{Type: fleet.KillEngine, Tenant: "beta"}}},
			false, false,
		},
		{"switch for the group", fleet.SwitchBundle{On: engine}, true, false},
		{"none", fleet.SwitchBundle{}, false, false},
	} {
		raw := step.bundle.Encode()
		root := fleet.DigestOf(raw)
		c.blobs[root] = raw
		reports := c.apply(e,
			nil, c.sign(manifest.Manifest{
				Group: group, Kind: fleet.ManifestKillSwitch,
				Version: fleet.Version{Incarnation: 1, Generation: uint64(i + 1)}, Root: root,
			}))
		if len(reports) != 1 || (reports[0].Reason != "") != step.rejected {
			t.Errorf("%s: %+v", step.name, reports)
		}
		for when, e := range map[string]edge{"immediately": e, "after a restart": c.open(dir)} {
			if off := e.Snapshot().Hosts["api.example.com"].Rules.EngineOff(); off != step.off {
				t.Errorf("%s, %s: EngineOff() = %t", step.name, when, off)
			}
		}
	}
}
