package state_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// applyTwoGenerations applies two generations of config and certificates, so there is a fallback.
func applyTwoGenerations(c *control, dir string) {
	c.t.Helper()
	e := c.open(dir)
	c.applyAll(e)
	certs := fleet.CertsBundle{
		Tenant: "acme", Certificates: []fleet.BundleCert{c.certificate("acme", "api.example.com", 2, 6)},
	}
	for _, r := range c.apply(e, c.envelope(6),
		c.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "api.example.com", "b.example.com"))),
		c.manifest(fleet.ManifestCerts, 2, oneTenant(certs))) {
		if r.Reason != "" {
			c.t.Fatalf("report %+v", r)
		}
	}
}

// newControlWithFiles is like newControl, but its stores write every blob to a file.
func newControlWithFiles(t *testing.T) *control {
	t.Helper()
	c := newControl(t)
	c.files = true
	return c
}

func TestDisk_InlinesSmallBlobs(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e, tenants := c.open(dir), map[fleet.TenantID]any{}
	const each = 100
	for g := 1; g <= 20; g++ {
		id := fleet.TenantID(fmt.Sprint("t", g))
		var names []fleet.HostName
		for i := range each {
			names = append(names, fleet.HostName(fmt.Sprintf("h%d.%s.example.com", i, id)))
		}
		tenants[id] = hosts(id, names...)
		c.apply(e, nil, c.manifest(fleet.ManifestConfig, uint64(g), tenants))
		files, _ := filepath.Glob(filepath.Join(dir, "blobs", "*"))
		if info, err := os.Stat(filepath.Join(dir, "manifests.json")); err != nil || info.Size() > 100<<10 ||
			g <= 2 && len(files) > 0 {
			t.Fatalf("generation %d: %d blob files, manifests file %v, %v", g, len(files), info, err)
		}
		// A restart loads this generation, or the previous generation if the manifests file is corrupt.
		copied := t.TempDir()
		if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}
		write(t, copied, "manifests.json", "{")
		restarted := c.open(dir)
		if now, before := len(restarted.Snapshot().Hosts), len(c.open(copied).Snapshot().Hosts); now != g*each ||
			before != now-each {
			t.Fatalf("generation %d: %d hosts, %d in the fallback", g, now, before)
		}
		if g%3 == 0 {
			e = restarted
		}
	}
}

func TestDisk_RetainsRollbackBundle(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	c.applyAll(e)
	for g := uint64(2); g < 6; g++ {
		other := fleet.TenantID(fmt.Sprint("t", g))
		c.apply(e, nil, c.manifest(fleet.ManifestRuleset, g,
			map[fleet.TenantID]any{"acme": ruleset("panics"), other: fleet.RulesetBundle{Tenant: other}}))
	}
	for restarts := range 2 {
		if e.RollBackRules(t.Context(), "acme", e.Snapshot().Hosts["api.example.com"].Rules); len(e.Rejected()) != 1 {
			t.Errorf("rules were not rolled back after %d restarts", restarts)
		}
		e = c.open(dir)
	}
}

// corruptBlobs overwrites the blobs that contain all of texts and returns their number.
func corruptBlobs(t *testing.T, dir string, texts ...string) int {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "blobs", "*"))
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, f := range files {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		hit := true
		for _, text := range texts {
			hit = hit && bytes.Contains(b, []byte(text))
		}
		if hit {
			n++
			if err := os.WriteFile(f, []byte("corrupt"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	return n
}

func TestRestore_FallsBackOnCorruptBlob(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	applyTwoGenerations(c, dir)
	if corruptBlobs(t, dir, "b.example.com") != 1 {
		t.Fatal("no blob to corrupt")
	}
	e := c.open(dir)
	got := served(e)
	if got["config"] != uint64(1) || got["certs"] != uint64(2) || got["certificates"] != 1 {
		t.Fatalf("served %v", got)
	}
	// The lost manifest can be applied again, and only the corrupt blob is fetched.
	c.fetched = nil
	reports := c.apply(e, nil,
		c.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "api.example.com", "b.example.com"))))
	if len(reports) != 1 || reports[0].Reason != "" || served(e)["config"] != uint64(2) {
		t.Errorf("reports %+v", reports)
	}
	if len(c.fetched) == 0 || len(c.fetched) > 3 {
		t.Errorf("fetched %d blobs", len(c.fetched))
	}
}

func TestRestore_IsolatesCorruptTenant(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	e := c.open(dir)
	// Both generations on disk share the bundle of tenant other.
	both := func(names ...fleet.HostName) map[fleet.TenantID]any {
		return map[fleet.TenantID]any{"acme": hosts("acme", names...), "other": hosts("other", "other.example.com")}
	}
	c.apply(e, nil, c.manifest(fleet.ManifestConfig, 1, both("a.example.com")))
	second := c.manifest(fleet.ManifestConfig, 2, both("a.example.com", "b.example.com"))
	c.apply(e, nil, second)
	if corruptBlobs(t, dir, "other.example.com") != 1 {
		t.Fatal("no blob to corrupt")
	}
	e = c.open(dir)
	snap := e.Snapshot()
	if snap.Hosts["b.example.com"] == nil || snap.Hosts["other.example.com"] != nil {
		t.Fatalf("served %v", served(e))
	}
	if r := e.Reports(); len(r) != 1 || r[0].Reason == "" {
		t.Errorf("reports %+v", r)
	}
	// Persisting another kind must not mark the partial tree as complete.
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 1, oneTenant(ruleset("evil"))))
	e = c.open(dir)
	c.fetched = nil
	reports := c.apply(e, nil, second)
	if len(reports) != 1 || reports[0].Reason != "" || len(e.Snapshot().Hosts) != 3 || len(c.fetched) != 1 {
		t.Errorf("reports %+v, served %v, fetched %d blobs", reports, served(e), len(c.fetched))
	}
	if e = c.open(dir); len(e.Snapshot().Hosts) != 3 {
		t.Errorf("after a restart: served %v", served(e))
	}
}

func TestRestore_RetainsPreviousEpoch(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	applyTwoGenerations(c, dir)
	if corruptBlobs(t, dir, `"generation":2`) == 0 {
		t.Fatal("no blob to corrupt")
	}
	e := c.open(dir)
	if got := served(e); got["certs"] != uint64(1) || got["certificates"] != 1 {
		t.Errorf("served %v", got)
	}
}

func TestRestore_PreservesVersionFloor(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	e := c.open(dir)
	for g := uint64(1); g <= 3; g += 2 {
		c.apply(e, nil, c.manifest(fleet.ManifestConfig, g,
			oneTenant(hosts("acme", fleet.HostName([]string{"", "a", "", "c"}[g]+".example.com")))))
	}
	if corruptBlobs(t, dir, "c.example.com") != 1 {
		t.Fatal("no blob to corrupt")
	}
	e = c.open(dir)
	reports := c.apply(e, nil, c.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "replayed.example.com"))))
	if len(reports) != 1 || !strings.Contains(reports[0].Reason, "not newer") || served(e)["config"] != uint64(1) {
		t.Errorf("reports %+v", reports)
	}
}

func TestOpen_ToleratesCorruption(t *testing.T) {
	tests := []struct {
		name    string
		corrupt func(t *testing.T, dir string)
		// want is the config generation served: 1 from the previous manifests file, or 0 for none.
		want uint64
	}{
		{"corrupt manifests file", func(t *testing.T, dir string) { write(t, dir, "manifests.json", "{") }, 1},
		{"missing manifests file", func(t *testing.T, dir string) { remove(t, dir, "manifests.json") }, 1},
		{"empty manifests file", func(t *testing.T, dir string) { write(t, dir, "manifests.json", "") }, 1},
		{"newer format", func(t *testing.T, dir string) { write(t, dir, "manifests.json", `{"format":99,"kinds":{}}`) }, 1},
		{"both manifests files corrupt", func(t *testing.T, dir string) {
			write(t, dir, "manifests.json", "{")
			write(t, dir, "manifests.previous.json", "\x00")
		}, 0},
		{"all blobs missing", func(t *testing.T, dir string) {
			if err := os.RemoveAll(filepath.Join(dir, "blobs")); err != nil {
				t.Fatal(err)
			}
		}, 0},
		{"unsigned manifests", func(t *testing.T, dir string) {
			write(t, dir, "manifests.json",
				`{"format":1,"kinds":{"config":{"current":{"manifest":{},"key_id":"","signature":""},"previous":null}},"envelopes":[{}]}`)
			write(t, dir, "manifests.previous.json", `{"format":1,"kinds":{"config":{"current":null}}}`)
		}, 0},
		{"intact", func(*testing.T, string) {}, 2},
		{"leftover temporary file", func(t *testing.T, dir string) { write(t, dir, "blobs/.tmp-1", "half") }, 2},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c, dir := newControlWithFiles(t), t.TempDir()
			applyTwoGenerations(c, dir)
			tt.corrupt(t, dir)
			e := c.open(dir)
			if got := e.Snapshot().Versions[fleet.ManifestConfig].Generation; got != tt.want {
				t.Errorf("serves config %d, want %d", got, tt.want)
			}
			if reports := c.applyAll(e); len(reports) != len(fleet.TenantKinds) { // the store recovers from any state
				t.Errorf("reports %+v", reports)
			}
		})
	}
}

func TestRestore_ReportsLostState(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	applyTwoGenerations(c, dir)
	if err := os.RemoveAll(filepath.Join(dir, "blobs")); err != nil {
		t.Fatal(err)
	}
	reports := c.open(dir).Reports()
	if len(reports) != len(fleet.TenantKinds) {
		t.Fatalf("reports %+v", reports)
	}
	for _, r := range reports {
		if !strings.Contains(r.Reason, "corrupt") {
			t.Errorf("report %+v", r)
		}
	}
}

func TestRestore_IgnoresOtherCluster(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	applyTwoGenerations(c, dir)
	other := newControlWithFiles(t)
	if got := other.open(dir).Snapshot(); len(got.Hosts) != 0 {
		t.Errorf("serves %v", got.Hosts)
	}
}

func TestDisk_SweepsUnusedBlobs(t *testing.T) {
	c, dir := newControlWithFiles(t), t.TempDir()
	e := c.open(dir)
	count := func() int {
		files, err := filepath.Glob(filepath.Join(dir, "blobs", "*"))
		if err != nil {
			t.Fatal(err)
		}
		return len(files)
	}
	peak, last, swept := 0, 0, 0
	for g := uint64(1); g <= 40; g++ {
		b := hosts("acme", "api.example.com")
		b.Hosts[0].Origins[0].URL = "https://203.0.113." + strconv.FormatUint(g, 10)
		c.apply(e, nil, c.manifest(fleet.ManifestConfig, g, oneTenant(b)))
		n := count()
		if n < last {
			swept = n
		}
		peak, last = max(peak, n), n
	}
	// A single-tenant manifest has three blobs, and two manifests are retained.
	if swept != 6 || peak > 50 {
		t.Errorf("%d blobs at peak, %d after a sweep, want at most 50 and 6", peak, swept)
	}
}

func write(t *testing.T, dir, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func remove(t *testing.T, dir, name string) {
	t.Helper()
	if err := os.Remove(filepath.Join(dir, name)); err != nil {
		t.Fatal(err)
	}
}
