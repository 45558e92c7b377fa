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

// vendor creates releases. Either of its two keys is sufficient.
type vendor struct {
	*control
	keys []ed25519.PrivateKey
}

func newVendor(t *testing.T) *vendor {
	t.Helper()
	v := &vendor{control: newControl(t)}
	for i := range byte(2) {
		seed := make([]byte, ed25519.SeedSize)
		seed[0] = i + 1
		v.keys = append(v.keys, ed25519.NewKeyFromSeed(seed))
	}
	return v
}

// release creates a release that detects common attacks and word.
func (v *vendor) release(version, word string, keys ...ed25519.PrivateKey) *fleet.SignedRelease {
	v.t.Helper()
	content, err := managed.Content{Files: map[string]string{"REQUEST-942.conf": `SecRule ARGS "@rx (?i)union|script|passwd|` + word + `" "id:942100,phase:2,pass,log,t:none,msg:'Found',tag:'attack-sqli',severity:2,setvar:tx.blocking_inbound_anomaly_score=5"`}}.Encode()
	if err != nil {
		v.t.Fatal(err)
	}
	f, err := release.NewFile(fleet.ReleaseRuleset, version, content)
	if err != nil {
		v.t.Fatal(err)
	}
	for _, k := range keys {
		f.Signed = release.Sign(f.Signed, k)
	}
	v.blobs[fleet.DigestOf(content)] = content
	return &f.Signed
}

func digest(t *testing.T, s *fleet.SignedRelease) fleet.Digest {
	t.Helper()
	r, err := release.ParseStatement(*s)
	if err != nil {
		t.Fatal(err)
	}
	return r.Digest
}

func (v *vendor) manifest(generation uint64, b fleet.ManagedBundle) fleet.SignedManifest {
	v.t.Helper()
	raw, err := json.Marshal(b)
	if err != nil {
		v.t.Fatal(err)
	}
	root := fleet.DigestOf(raw)
	v.blobs[root] = raw
	return v.sign(manifest.Manifest{Group: group, Kind: fleet.ManifestManaged, Version: fleet.Version{Incarnation: 1, Generation: generation}, Root: root})
}

func (v *vendor) open(dir string) edge {
	v.t.Helper()
	engine, err := wafEngine()
	if err != nil {
		v.t.Fatal(err)
	}
	trust, err := release.ParseTrust([]string{release.EncodePublicKey(v.keys[0]), release.EncodePublicKey(v.keys[1])}, 1)
	if err != nil {
		v.t.Fatal(err)
	}
	table := &sni.Table{}
	s, err := state.Open(state.Options{
		Dir: dir, Node: node, Group: group, ManifestKeys: []ed25519.PublicKey{v.key.Public().(ed25519.PublicKey)},
		HPKEPrivate: v.priv, Certificates: table, Releases: trust, Managed: engine, Telemetry: observability.Discard(),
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
	d := engine.Inspect(t.Context(), waf.Input{Mode: fleet.ModeBlock, Managed: e.Snapshot().Managed, Request: request.Parse(request.Input{
		Method: http.MethodGet, Scheme: "https", Proto: "HTTP/1.1", Host: "a.example.com", URI: "/?q=" + word, Header: http.Header{"User-Agent": {"Mozilla/5.0"}},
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
		{"another node is the canary", "1.0.0", "xyzzy", fleet.ManagedBundle{Release: one, Nodes: []fleet.NodeID{"edge-2"}, Canary: two}},
		{"this node is the canary", "1.1.0", "plugh", fleet.ManagedBundle{Release: one, Nodes: []fleet.NodeID{"edge-2", node}, Canary: two}},
		{"canary release withdrawn", "1.0.0", "xyzzy", fleet.ManagedBundle{Release: one, Withdrawn: []fleet.Digest{digest(t, two)}}},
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

func TestManaged_RejectsUntrustedRelease(t *testing.T) {
	v := newVendor(t)
	good, untrusted := v.release("1.0.0", "xyzzy", v.keys[0]), newVendor(t)
	untrusted.keys[0] = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	withdrawn := v.release("1.1.0", "plugh", v.keys[0])
	corrupt := v.release("1.2.0", "corrupt", v.keys[0])
	v.blobs[digest(t, corrupt)] = []byte("other rules")
	changed := *v.release("1.3.0", "changed", v.keys[0])
	changed.Statement = []byte(strings.Replace(string(changed.Statement), "1.3.0", "1.4.0", 1))
	blind := v.release("1.5.0", "blind", v.keys[0])
	for name, test := range map[string]struct {
		bundle     fleet.ManagedBundle
		wantReason string
	}{
		"unsigned":                 {fleet.ManagedBundle{Release: v.release("2.0.0", "a")}, "signed by 0"},
		"signed by an unknown key": {fleet.ManagedBundle{Release: v.release("2.0.0", "b", untrusted.keys[0])}, "signed by 0"},
		"modified statement":       {fleet.ManagedBundle{Release: &changed}, "signed by 0"},
		"withdrawn":                {fleet.ManagedBundle{Release: withdrawn, Withdrawn: []fleet.Digest{digest(t, withdrawn)}}, "withdrawn"},
	} {
		t.Run(name, func(t *testing.T) {
			e := v.open(t.TempDir())
			v.apply(e, nil, v.manifest(1, fleet.ManagedBundle{Release: good}))
			reports := v.apply(e, nil, v.manifest(2, test.bundle))
			if len(reports) != 1 || !strings.Contains(reports[0].Reason, test.wantReason) {
				t.Errorf("%+v", reports)
			}
			if version, found := inspect(t, e, "xyzzy"); version != "1.0.0" || !found {
				t.Errorf("version %s, found %t", version, found)
			}
		})
	}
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
	v.apply(e, nil, v.manifest(3, fleet.ManagedBundle{Release: good, Withdrawn: []fleet.Digest{digest(t, blind)}}))
	if reports := v.apply(e, nil, v.manifest(4, fleet.ManagedBundle{Release: blind})); len(reports) != 1 || !strings.Contains(reports[0].Reason, "withdrawn") {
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
		corrupt *fleet.SignedRelease
		want    string
	}{{two, "1.0.0"}, {one, fleet.BuiltIn}} {
		if err := os.WriteFile(filepath.Join(dir, "blobs", digest(t, step.corrupt).Hex()), []byte("SecRuleEngine Off"), 0o600); err != nil {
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
		{"switch for another tenant", fleet.SwitchBundle{On: []fleet.BundleSwitch{{Type: fleet.KillEngine, Tenant: "beta"}}}, false, false},
		{"switch for the group", fleet.SwitchBundle{On: engine}, true, false},
		{"none", fleet.SwitchBundle{}, false, false},
	} {
		raw := step.bundle.Encode()
		root := fleet.DigestOf(raw)
		c.blobs[root] = raw
		reports := c.apply(e, nil, c.sign(manifest.Manifest{Group: group, Kind: fleet.ManifestKillSwitch, Version: fleet.Version{Incarnation: 1, Generation: uint64(i + 1)}, Root: root}))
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
