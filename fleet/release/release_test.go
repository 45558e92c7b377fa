package release_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/sigstore/sigstore/pkg/signature"
	"github.com/theupdateframework/go-tuf/v2/metadata"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

var (
	noon = time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)
	year = noon.AddDate(1, 0, 0)
)

func tufKey(n byte) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	seed[0] = n
	return ed25519.NewKeyFromSeed(seed)
}

func publicKeys(ns ...byte) (ks []ed25519.PublicKey) {
	for _, n := range ns {
		k, _ := tufKey(n).Public().(ed25519.PublicKey)
		ks = append(ks, k)
	}
	return ks
}

// Key numbers of the control plane and of an unauthorized signer.
const onlineKey, unknownKey = 9, 66

// roles requires two of three signers.
func roles() release.Roles {
	return release.Roles{Root: publicKeys(1, 2, 3), Targets: publicKeys(1, 2, 3), Threshold: 2, Online: publicKeys(onlineKey)}
}

func nodeRelease(version string) fleet.NodeRelease {
	return fleet.NodeRelease{Version: version, UpgradesFrom: []string{"1.0.*"}, Binaries: map[string]fleet.Binaries{
		"linux/amd64": {Worker: fleet.Content{Digest: fleet.DigestOf([]byte("worker " + version)), Size: 14}},
	}}
}

// must returns a function that fails the test on an error and otherwise returns v.
func must[T any](t testing.TB) func(v T, err error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func signed(t testing.TB, r release.Repository, signers ...byte) release.Repository {
	t.Helper()
	for _, n := range signers {
		r = must[release.Repository](t)(r.Sign(tufKey(n)))
	}
	return r
}

func signedRepository(t testing.TB, versions ...string) release.Repository {
	t.Helper()
	r := must[release.Repository](t)(release.NewRepository(roles(), year))
	for _, v := range versions {
		r = must[release.Repository](t)(r.Add(nodeRelease(v), year))
	}
	return signed(t, r, 1, 2)
}

// fixture is a client and the possibly compromised control plane that serves it.
type fixture struct {
	t      testing.TB
	now    time.Time
	repo   release.Repository
	online release.OnlineMetadata
	files  map[string][]byte
	client *release.Client
}

func newFixture(t testing.TB, versions ...string) *fixture {
	w := &fixture{t: t, now: noon, repo: signedRepository(t, versions...)}
	server := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		b, ok := w.files[strings.TrimPrefix(r.URL.Path, "/")]
		if !ok {
			out.WriteHeader(http.StatusNotFound)
		}
		_, _ = out.Write(b)
	}))
	t.Cleanup(server.Close)
	w.client = &release.Client{Dir: t.TempDir(), Root: w.repo.Roots[0], Now: func() time.Time { return w.now }, Fetch: func(ctx context.Context, name string) ([]byte, error) {
		r := must[*http.Request](t)(http.NewRequestWithContext(ctx, http.MethodGet, server.URL+"/"+name, nil))
		resp, err := server.Client().Do(r)
		if err != nil {
			return nil, err
		}
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode == http.StatusNotFound {
			return nil, fleet.NewError(fleet.ErrNotFound, name, "there is no %s", name)
		}
		return io.ReadAll(io.LimitReader(resp.Body, release.MaxMetadata+1))
	}}
	w.serve(w.repo, onlineKey)
	return w
}

// serve signs r with an online key and serves the result.
func (w *fixture) serve(r release.Repository, signers byte) {
	w.t.Helper()
	w.online = must[release.OnlineMetadata](w.t)(r.SignOnline(w.online, []ed25519.PrivateKey{tufKey(signers)}, w.now))
	w.files = r.Files(w.online)
}

func (w *fixture) refresh() {
	w.t.Helper()
	if err := w.client.Refresh(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

func assertDenied(t testing.TB, err error, wantErr string) {
	t.Helper()
	if !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("got %v, want ErrDenied with %q", err, wantErr)
	}
}

func TestClient_Release(t *testing.T) {
	w := newFixture(t, "1.0.0", "1.1.0")
	if _, _, err := w.client.Release(t.Context(), "1.0.0"); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("before the first refresh: got %v, want ErrDenied", err)
	}
	assertDenied(t, w.client.CheckFresh(), "no trusted")
	w.refresh()
	if err := w.client.CheckFresh(); err != nil {
		t.Error(err)
	}
	n, d, err := w.client.Release(t.Context(), "1.1.0")
	if err != nil || n.Version != "1.1.0" || d != fleet.DigestOf(w.repo.Descriptors["1.1.0"]) {
		t.Fatalf("got %+v, %s, %v, want release 1.1.0", n, d, err)
	}

	// Cached releases remain available for rollback while the control plane is down and the metadata has expired.
	w.files, w.now = nil, noon.AddDate(2, 0, 0)
	if err := w.client.Refresh(t.Context()); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
	if _, _, err := w.client.Release(t.Context(), "1.1.0"); err != nil {
		t.Error(err)
	}
	_, _, err = w.client.Release(t.Context(), "1.0.0")
	assertDenied(t, err, "expired")
	assertDenied(t, w.client.CheckFresh(), "expired")

	// A refresh recovers from a corrupt state file.
	w.now = noon
	w.serve(w.repo, onlineKey)
	if err := os.WriteFile(filepath.Join(w.client.Dir, "trusted.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	w.client.Logger = slog.New(slog.NewTextHandler(&log, nil))
	w.refresh()
	w.refresh()
	if n := strings.Count(log.String(), "without rollback protection"); n != 1 {
		t.Errorf("the corrupt file was logged %d times, want 1:\n%s", n, &log)
	}
}

// The attacker has all online keys and every file that was ever published.
func TestClient_CompromisedControlPlane(t *testing.T) {
	for name, test := range map[string]struct {
		attack  func(t *testing.T, w *fixture)
		wantErr string
	}{
		"rollback to re-signed older targets": {func(t *testing.T, w *fixture) {
			w.serve(signedRepository(t, "1.0.0"), onlineKey)
		}, "snapshot.json is rejected: its version is inconsistent"},
		"rollback to an older timestamp": {func(_ *testing.T, w *fixture) {
			w.online = release.OnlineMetadata{}
			w.now = noon.Add(-time.Hour)
			w.serve(w.repo, onlineKey)
			w.now = noon
		}, "timestamp.json is rejected: its version is inconsistent"},
		"freeze": {func(_ *testing.T, w *fixture) {
			w.now = noon.Add(release.OnlineLifetime + time.Minute)
		}, "timestamp.json is rejected: it expired"},
		"mix and match of targets": {func(t *testing.T, w *fixture) {
			next := signed(t, must[release.Repository](t)(w.repo.Withdraw("1.0.0", year)), 1, 2)
			old := w.repo.Targets
			w.serve(next, onlineKey)
			for name := range w.files {
				if strings.HasSuffix(name, ".targets.json") {
					w.files[name] = old
				}
			}
		}, "3.targets.json is rejected: its hash does not match"},
		"mix and match with a forged snapshot": {func(t *testing.T, w *fixture) {
			// The snapshot refers to a newer targets version, but the old file is served.
			w.files = forged(t, w, func(_ *metadata.TimestampType, s *metadata.SnapshotType) {
				s.Meta["targets.json"].Version = 7
			})
			w.files[release.TargetsName(7)] = w.repo.Targets
		}, "7.targets.json is rejected: its version is inconsistent"},
		"fast-forward": {func(_ *testing.T, w *fixture) {
			w.online.Version = 1 << 40
			w.serve(w.repo, onlineKey)
		}, "from the future"},
		"timestamp without a snapshot": {func(t *testing.T, w *fixture) {
			w.files = forged(t, w, func(ts *metadata.TimestampType, _ *metadata.SnapshotType) {
				delete(ts.Meta, "snapshot.json")
			})
		}, "incomplete"},
		"unsigned release": {func(t *testing.T, w *fixture) {
			w.serve(must[release.Repository](t)(w.repo.Add(nodeRelease("6.6.6"), year)), onlineKey)
		}, "3.targets.json is rejected: it has too few"},
		"release below the threshold": {func(t *testing.T, w *fixture) {
			w.serve(signed(t, must[release.Repository](t)(w.repo.Add(nodeRelease("6.6.6"), year)), 3), onlineKey)
		}, "3.targets.json is rejected: it has too few"},
		"release signed by the online key": {func(t *testing.T, w *fixture) {
			next := must[release.Repository](t)(w.repo.Add(nodeRelease("6.6.6"), year))
			next.Targets = forgedTargets(t, next.Targets, onlineKey, unknownKey)
			w.serve(next, onlineKey)
		}, "3.targets.json is rejected: it has too few"},
		"rotation to attacker keys": {func(t *testing.T, w *fixture) {
			attacker := roles()
			attacker.Root, attacker.Targets, attacker.Threshold = publicKeys(unknownKey), publicKeys(unknownKey), 1
			w.serve(must[release.Repository](t)(must[release.Repository](t)(w.repo.Rotate(attacker,
				year)).Sign(tufKey(unknownKey))), onlineKey)
		}, "2.root.json is rejected: it has too few"},
		"root below the threshold": {func(t *testing.T, w *fixture) {
			w.serve(signed(t, must[release.Repository](t)(w.repo.Rotate(roles(), year)), 1), onlineKey)
		}, "2.root.json is rejected: it has too few"},
		"withdrawn release": {func(t *testing.T, w *fixture) {
			before := w.repo
			w.serve(signed(t, must[release.Repository](t)(w.repo.Withdraw("1.0.0", year)), 1, 2), onlineKey)
			w.refresh()
			_, _, err := w.client.Release(t.Context(), "1.0.0")
			assertDenied(t, err, "withdrawn")
			w.repo = signed(t, must[release.Repository](t)(before.Withdraw("1.0.0", year)), 1, 2)
			w.serve(before, onlineKey)
		}, "snapshot.json is rejected: its version is inconsistent"},
		"timestamp signed by an unknown key": {func(_ *testing.T, w *fixture) {
			other := roles()
			other.Online = publicKeys(unknownKey)
			w.serve(signed(w.t, must[release.Repository](w.t)(release.NewRepository(other, year)), 1, 2), unknownKey)
		}, "timestamp.json is rejected: it has too few"},
		"endless data": {func(_ *testing.T, w *fixture) {
			w.files[release.TimestampName] = bytes.Repeat([]byte(" "), release.MaxMetadata+1)
		}, "the limit is"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t, "1.0.0")
			w.repo = signed(t, must[release.Repository](t)(w.repo.Add(nodeRelease("1.1.0"), year)), 1, 2)
			w.serve(w.repo, onlineKey)
			w.refresh()
			if _, _, err := w.client.Release(t.Context(), "1.1.0"); err != nil {
				t.Fatal(err)
			}
			test.attack(t, w)
			assertDenied(t, w.client.Refresh(t.Context()), test.wantErr)
			if _, _, err := w.client.Release(t.Context(), "1.1.0"); err != nil {
				t.Errorf("cached release is unavailable after the attack: %v", err)
			}

			// The trusted state is intact, so the client recovers with an honest control plane.
			w.now, w.online = noon.Add(release.OnlineLifetime+time.Hour), release.OnlineMetadata{}
			w.serve(w.repo, onlineKey)
			w.refresh()
			if _, _, err := w.client.Release(t.Context(), "1.1.0"); err != nil {
				t.Error(err)
			}
			_, _, err := w.client.Release(t.Context(), "6.6.6")
			assertDenied(t, err, "not listed")
		})
	}
}

func TestClient_RejectsWithdrawnRelease(t *testing.T) {
	w := newFixture(t, "1.0.0", "1.1.0")
	w.refresh()
	if _, _, err := w.client.Release(t.Context(), "1.0.0"); err != nil {
		t.Fatal(err)
	}
	before := w.repo
	w.repo = signed(t, must[release.Repository](t)(w.repo.Withdraw("1.0.0", year)), 2, 3)
	w.now = w.now.Add(time.Minute)
	w.serve(w.repo, onlineKey)
	w.refresh()
	w.files[release.DescriptorName("1.0.0")] = before.Descriptors["1.0.0"]
	_, _, err := w.client.Release(t.Context(), "1.0.0")
	assertDenied(t, err, "withdrawn")

	// Rotating the online key discards the trusted snapshot, but withdrawals must persist.
	other := roles()
	other.Online = publicKeys(unknownKey)
	w.repo = signed(t, must[release.Repository](t)(w.repo.Rotate(other, year)), 1, 2)
	w.now = w.now.Add(time.Minute)
	w.serve(release.Repository{Roots: w.repo.Roots, Targets: before.Targets, Descriptors: before.Descriptors}, unknownKey)
	assertDenied(t, w.client.Refresh(t.Context()), "rollback or mix-and-match attack")
	_, _, err = w.client.Release(t.Context(), "1.0.0")
	assertDenied(t, err, "withdrawn")
	w.now = w.now.Add(time.Minute)
	w.serve(w.repo, unknownKey)
	w.refresh()
}

func TestClient_RejectsTamperedDescriptor(t *testing.T) {
	w := newFixture(t, "1.0.0")
	w.refresh()
	other := nodeRelease("1.0.0")
	other.UpgradesFrom = nil
	w.files[release.DescriptorName("1.0.0")] = must[[]byte](t)(json.Marshal(other))
	_, _, err := w.client.Release(t.Context(), "1.0.0")
	assertDenied(t, err, "hash does not match")
}

func TestRepository_Rotate(t *testing.T) {
	w := newFixture(t, "1.0.0")
	w.refresh()
	next := roles()
	next.Root, next.Targets, next.Online = publicKeys(1, 4, 5), publicKeys(4, 5), publicKeys(8)
	rotated := must[release.Repository](t)(w.repo.Rotate(next, year))
	if _, err := signed(t, rotated, 4, 5).Check(w.now); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("rotation without the old keys: got %v, want ErrDenied", err)
	}
	w.repo = signed(t, rotated, 1, 2, 4, 5)
	l, err := w.repo.Check(w.now)
	if err != nil || l.Root != 2 || len(l.Releases) != 1 {
		t.Fatalf("got %+v, %v, want root 2 with one release", l, err)
	}
	if _, err := w.repo.SignOnline(w.online, []ed25519.PrivateKey{tufKey(onlineKey)}, w.now); !errors.Is(err,
		fleet.ErrDenied) {
		t.Errorf("old online key: got %v, want ErrDenied", err)
	}
	w.now = w.now.Add(time.Minute)
	w.serve(w.repo, 8)
	w.refresh()
	if _, err := signed(t, must[release.Repository](t)(w.repo.Add(nodeRelease("1.1.0"), year)), 2,
		3).Check(w.now); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("release signed by revoked keys: got %v, want ErrDenied", err)
	}
	if _, err := w.repo.Sign(tufKey(unknownKey)); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("unauthorized signer: got %v, want ErrDenied", err)
	}

	// A new client follows the whole root chain. A client with another fleet's root does not.
	w.client.Dir = t.TempDir()
	w.refresh()
	attacker := roles()
	attacker.Root = publicKeys(unknownKey, 1)
	w.client.Root = signed(t, must[release.Repository](t)(release.NewRepository(attacker, year)), unknownKey, 1).Roots[0]
	assertDenied(t, w.client.Refresh(t.Context()), "too few authorized signatures")
}

func TestRepository_Check(t *testing.T) {
	good := signedRepository(t, "1.0.0", "1.10.0", "1.9.0")
	l, err := good.Check(noon)
	if err != nil || l.Releases[0].Version != "1.10.0" || l.Releases[2].Version != "1.0.0" || l.Roles.Threshold != 2 ||
		len(l.Roles.Root) != 3 || !l.Expires.Equal(year) {
		t.Fatalf("unexpected listing: %+v, %v", l, err)
	}
	for name, test := range map[string]struct {
		repo    func() release.Repository
		at      time.Time
		wantErr string
	}{
		"unsigned": {
			func() release.Repository { return must[release.Repository](t)(good.Add(nodeRelease("2.0.0"), year)) },
			noon, "too few authorized signatures",
		},
		"expired": {func() release.Repository { return good }, year.Add(time.Second), "expired"},
		"no roots": {func() release.Repository {
			return release.Repository{Targets: good.Targets, Descriptors: good.Descriptors}
		}, noon, "0 versions"},
		"missing descriptors": {
			func() release.Repository { return release.Repository{Roots: good.Roots, Targets: good.Targets} }, noon,
			"3 releases and patch plans are signed, and 0",
		},
		"wrong root version": {
			func() release.Repository { r := good; r.Roots = append(r.Roots[:1:1], r.Roots[0]); return r }, noon,
			"has the version 1",
		},
		"tampered descriptor": {func() release.Repository {
			r := good
			r.Descriptors = maps.Clone(r.Descriptors)
			r.Descriptors["1.0.0"] = r.Descriptors["1.9.0"]
			return r
		}, noon, "hash does not match"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := test.repo().Check(test.at); err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %v, want %q", err, test.wantErr)
			}
		})
	}
}

func TestRepository_ReleasesAreImmutable(t *testing.T) {
	r := signedRepository(t, "1.0.0")
	same := must[release.Repository](t)(r.Add(nodeRelease("1.0.0"), year.AddDate(1, 0, 0)))
	if _, err := same.Check(noon); err != nil {
		t.Errorf("adding an identical release invalidated the signatures: %v", err)
	}
	other := nodeRelease("1.0.0")
	other.UpgradesFrom = nil
	if _, err := r.Add(other, year); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("got %v, want ErrConflict", err)
	}
	if _, err := r.Withdraw("2.0.0", year); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}

// forged returns the served files with a modified snapshot and timestamp, signed with the online key.
func forged(t *testing.T, w *fixture, change func(*metadata.TimestampType, *metadata.SnapshotType)) map[string][]byte {
	t.Helper()
	snapshot, timestamp := metadata.Snapshot(year), metadata.Timestamp(year)
	snapshot.Signed.Version, timestamp.Signed.Version = w.online.Version+1, w.online.Version+1
	timestamp.Signed.Meta["snapshot.json"].Version = w.online.Version + 1
	change(&timestamp.Signed, &snapshot.Signed)
	files := maps.Clone(w.files)
	files[release.SnapshotName(w.online.Version+1)] = signedBy(t, snapshot, onlineKey)
	files[release.TimestampName] = signedBy(t, timestamp, onlineKey)
	return files
}

func forgedTargets(t *testing.T, b []byte, signers ...byte) []byte {
	t.Helper()
	return signedBy(t, must[*metadata.Metadata[metadata.TargetsType]](t)(metadata.Targets(year).FromBytes(b)), signers...)
}

func signedBy[T metadata.Roles](t *testing.T, m *metadata.Metadata[T], signers ...byte) []byte {
	t.Helper()
	for _, n := range signers {
		must[*metadata.Signature](t)(m.Sign(must[signature.Signer](t)(signature.LoadED25519Signer(tufKey(n)))))
	}
	return must[[]byte](t)(m.ToBytes(false))
}

// FuzzRefresh replaces each served file with attacker-controlled bytes.
func FuzzRefresh(f *testing.F) {
	w := newFixture(f, "1.0.0")
	for _, b := range w.files {
		f.Add(b)
	}
	f.Add([]byte(`{"signed":{"_type":"timestamp","meta":{"snapshot.json":null}},"signatures":[]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		w := newFixture(t, "1.0.0")
		good := w.files
		w.client.Fetch = func(_ context.Context, name string) ([]byte, error) { // skip HTTP for speed
			if b, ok := w.files[name]; ok {
				return b, nil
			}
			return nil, fleet.ErrNotFound
		}
		for _, name := range append(slices.Collect(maps.Keys(good)), release.RootName(2)) {
			w.client.Dir, w.files = t.TempDir(), maps.Clone(good)
			w.files[name] = b
			if w.client.Refresh(t.Context()) != nil {
				continue
			}
			if _, d, err := w.client.Release(t.Context(), "1.0.0"); err == nil &&
				d != fleet.DigestOf(w.repo.Descriptors["1.0.0"]) {
				t.Errorf("with a modified %s, the client accepted release %s", name, d)
			}
		}
		if _, err := (release.Repository{Roots: [][]byte{b}, Targets: b}).Check(noon); err == nil {
			t.Errorf("accepted unsigned metadata %q", b)
		}
	})
}
