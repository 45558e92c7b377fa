package updates_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"io"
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
	"github.com/edgefleet/edgefleet/fleet/updates"
)

var (
	noon = time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)
	year = noon.AddDate(1, 0, 0)
)

func key(n byte) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	seed[0] = n
	return ed25519.NewKeyFromSeed(seed)
}

func public(ns ...byte) (ks []ed25519.PublicKey) {
	for _, n := range ns {
		k, _ := key(n).Public().(ed25519.PublicKey)
		ks = append(ks, k)
	}
	return ks
}

// online is the number of the control plane's key, stranger that of somebody else's.
const online, stranger = 9, 66

// roles: two of three people sign.
func roles() updates.Roles {
	return updates.Roles{Root: public(1, 2, 3), Targets: public(1, 2, 3), Threshold: 2, Online: public(online)}
}

func node(version string) fleet.NodeRelease {
	return fleet.NodeRelease{Version: version, UpgradesFrom: []string{"1.0.*"}, Binaries: map[string]fleet.Binaries{
		"linux/amd64": {Worker: fleet.Content{Digest: fleet.DigestOf([]byte("worker " + version)), Size: 14}},
	}}
}

// must returns v; it is for steps that prepare a test.
func must[T any](t testing.TB) func(v T, err error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func signed(t testing.TB, r updates.Repository, by ...byte) updates.Repository {
	t.Helper()
	for _, n := range by {
		r = must[updates.Repository](t)(r.Sign(key(n)))
	}
	return r
}

func released(t testing.TB, versions ...string) updates.Repository {
	t.Helper()
	r := must[updates.Repository](t)(updates.New(roles(), year))
	for _, v := range versions {
		r = must[updates.Repository](t)(r.Add(node(v), year))
	}
	return signed(t, r, 1, 2)
}

// world is what the control plane serves, or whoever owns it, and a host that follows it.
type world struct {
	t      testing.TB
	now    time.Time
	repo   updates.Repository
	online updates.Online
	files  map[string][]byte
	client *updates.Client
}

func newWorld(t testing.TB, versions ...string) *world {
	w := &world{t: t, now: noon, repo: released(t, versions...)}
	server := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		b, ok := w.files[strings.TrimPrefix(r.URL.Path, "/")]
		if !ok {
			out.WriteHeader(http.StatusNotFound)
		}
		_, _ = out.Write(b)
	}))
	t.Cleanup(server.Close)
	w.client = &updates.Client{Dir: t.TempDir(), Root: w.repo.Roots[0], Now: func() time.Time { return w.now }, Fetch: func(ctx context.Context, name string) ([]byte, error) {
		r := must[*http.Request](t)(http.NewRequestWithContext(ctx, http.MethodGet, server.URL+"/"+name, nil))
		resp, err := server.Client().Do(r)
		if err != nil {
			return nil, err
		}
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode == http.StatusNotFound {
			return nil, fleet.NewError(fleet.ErrNotFound, name, "there is no %s", name)
		}
		return io.ReadAll(io.LimitReader(resp.Body, updates.MaxMetadata+1))
	}}
	w.serve(w.repo, online)
	return w
}

// serve signs r with an online key, and offers it.
func (w *world) serve(r updates.Repository, by byte) {
	w.t.Helper()
	w.online = must[updates.Online](w.t)(r.SignOnline(w.online, []ed25519.PrivateKey{key(by)}, w.now))
	w.files = r.Files(w.online)
}

func (w *world) refresh() {
	w.t.Helper()
	if err := w.client.Refresh(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

func denied(t testing.TB, err error, says string) {
	t.Helper()
	if !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), says) {
		t.Errorf("got %v, want a refusal with %q", err, says)
	}
}

func TestAHostFollowsWhatPeopleSign(t *testing.T) {
	w := newWorld(t, "1.0.0", "1.1.0")
	if _, _, err := w.client.Manifest(t.Context(), "1.0.0"); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("before it heard of any release: %v", err)
	}
	denied(t, w.client.Current(), "not heard")
	w.refresh()
	if err := w.client.Current(); err != nil {
		t.Error(err)
	}
	n, d, err := w.client.Manifest(t.Context(), "1.1.0")
	if err != nil || n.Version != "1.1.0" || d != fleet.DigestOf(w.repo.Manifests["1.1.0"]) {
		t.Fatalf("%+v, %s, %v", n, d, err)
	}

	// The control plane is away, and all that the host knows expired: what it had is still there to go back to.
	w.files, w.now = nil, noon.AddDate(2, 0, 0)
	if err := w.client.Refresh(t.Context()); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("got %v", err)
	}
	if _, _, err := w.client.Manifest(t.Context(), "1.1.0"); err != nil {
		t.Error(err)
	}
	_, _, err = w.client.Manifest(t.Context(), "1.0.0")
	denied(t, err, "expired")
	denied(t, w.client.Current(), "expired")

	// A disk that damaged the file costs no more than a refresh.
	w.now = noon
	w.serve(w.repo, online)
	if err := os.WriteFile(filepath.Join(w.client.Dir, "trusted.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.refresh()
}

// Whoever owns the leader, the bus and the contents has all online keys, and everything that was ever published.
func TestWhoOwnsTheControlPlaneCannotMoveAHost(t *testing.T) {
	for name, test := range map[string]struct {
		attack func(t *testing.T, w *world)
		says   string
	}{
		"rollback to an older list, signed anew": {func(t *testing.T, w *world) {
			w.serve(released(t, "1.0.0"), online)
		}, "snapshot.json is refused: its version does not follow"},
		"rollback to an older timestamp": {func(_ *testing.T, w *world) {
			w.online = updates.Online{}
			w.now = noon.Add(-time.Hour)
			w.serve(w.repo, online)
			w.now = noon
		}, "timestamp.json is refused: its version does not follow"},
		"freeze": {func(_ *testing.T, w *world) {
			w.now = noon.Add(updates.OnlineLife + time.Minute)
		}, "timestamp.json is refused: it expired"},
		"mix and match of lists": {func(t *testing.T, w *world) {
			next := signed(t, must[updates.Repository](t)(w.repo.Withdraw("1.0.0", year)), 1, 2)
			old := w.repo.Targets
			w.serve(next, online)
			for name := range w.files {
				if strings.HasSuffix(name, ".targets.json") {
					w.files[name] = old
				}
			}
		}, "3.targets.json is refused: it is not the file"},
		"mix and match, with a snapshot that says so": {func(t *testing.T, w *world) {
			// The snapshot promises a later version of the list, and names the bytes of the old one.
			w.files = forged(t, w, func(_ *metadata.TimestampType, s *metadata.SnapshotType) { s.Meta["targets.json"].Version = 7 })
			w.files[updates.TargetsName(7)] = w.repo.Targets
		}, "7.targets.json is refused: its version does not follow"},
		"fast-forward": {func(_ *testing.T, w *world) {
			w.online.Version = 1 << 40
			w.serve(w.repo, online)
		}, "from the future"},
		"a timestamp that names no snapshot": {func(t *testing.T, w *world) {
			w.files = forged(t, w, func(ts *metadata.TimestampType, _ *metadata.SnapshotType) { delete(ts.Meta, "snapshot.json") })
		}, "incomplete"},
		"a release that nobody signed": {func(t *testing.T, w *world) {
			w.serve(must[updates.Repository](t)(w.repo.Add(node("6.6.6"), year)), online)
		}, "3.targets.json is refused: too few of the keys"},
		"a release that one person signed": {func(t *testing.T, w *world) {
			w.serve(signed(t, must[updates.Repository](t)(w.repo.Add(node("6.6.6"), year)), 3), online)
		}, "3.targets.json is refused: too few of the keys"},
		"a release that the online key signed": {func(t *testing.T, w *world) {
			next := must[updates.Repository](t)(w.repo.Add(node("6.6.6"), year))
			next.Targets = forgedTargets(t, next.Targets, online, stranger)
			w.serve(next, online)
		}, "3.targets.json is refused: too few of the keys"},
		"keys of their own": {func(t *testing.T, w *world) {
			own := roles()
			own.Root, own.Targets, own.Threshold = public(stranger), public(stranger), 1
			w.serve(must[updates.Repository](t)(must[updates.Repository](t)(w.repo.Rotate(own, year)).Sign(key(stranger))), online)
		}, "2.root.json is refused: too few of the keys"},
		"a root that one person signed": {func(t *testing.T, w *world) {
			w.serve(signed(t, must[updates.Repository](t)(w.repo.Rotate(roles(), year)), 1), online)
		}, "2.root.json is refused: too few of the keys"},
		"a release that was withdrawn": {func(t *testing.T, w *world) {
			before := w.repo
			w.serve(signed(t, must[updates.Repository](t)(w.repo.Withdraw("1.0.0", year)), 1, 2), online)
			w.refresh()
			_, _, err := w.client.Manifest(t.Context(), "1.0.0")
			denied(t, err, "withdrawn")
			w.repo = signed(t, must[updates.Repository](t)(before.Withdraw("1.0.0", year)), 1, 2)
			w.serve(before, online)
		}, "snapshot.json is refused: its version does not follow"},
		"a timestamp that a stranger signed": {func(_ *testing.T, w *world) {
			other := roles()
			other.Online = public(stranger)
			w.serve(signed(w.t, must[updates.Repository](w.t)(updates.New(other, year)), 1, 2), stranger)
		}, "timestamp.json is refused: too few of the keys"},
		"a file without end": {func(_ *testing.T, w *world) {
			w.files[updates.TimestampName] = bytes.Repeat([]byte(" "), updates.MaxMetadata+1)
		}, "the limit is"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, "1.0.0")
			w.repo = signed(t, must[updates.Repository](t)(w.repo.Add(node("1.1.0"), year)), 1, 2)
			w.serve(w.repo, online)
			w.refresh()
			if _, _, err := w.client.Manifest(t.Context(), "1.1.0"); err != nil {
				t.Fatal(err)
			}
			test.attack(t, w)
			denied(t, w.client.Refresh(t.Context()), test.says)
			if _, _, err := w.client.Manifest(t.Context(), "1.1.0"); err != nil {
				t.Errorf("what the host runs is not stopped by it: %v", err)
			}

			// What the host believed before is as it was, and it follows who is honest.
			w.now, w.online = noon.Add(updates.OnlineLife+time.Hour), updates.Online{}
			w.serve(w.repo, online)
			w.refresh()
			if _, _, err := w.client.Manifest(t.Context(), "1.1.0"); err != nil {
				t.Error(err)
			}
			_, _, err := w.client.Manifest(t.Context(), "6.6.6")
			denied(t, err, "not listed")
		})
	}
}

func TestAWithdrawnReleaseNeverRunsAgain(t *testing.T) {
	w := newWorld(t, "1.0.0", "1.1.0")
	w.refresh()
	if _, _, err := w.client.Manifest(t.Context(), "1.0.0"); err != nil {
		t.Fatal(err)
	}
	before := w.repo
	w.repo = signed(t, must[updates.Repository](t)(w.repo.Withdraw("1.0.0", year)), 2, 3)
	w.now = w.now.Add(time.Minute)
	w.serve(w.repo, online)
	w.refresh()
	w.files[updates.ManifestName("1.0.0")] = before.Manifests["1.0.0"]
	_, _, err := w.client.Manifest(t.Context(), "1.0.0")
	denied(t, err, "withdrawn")

	// Other online keys make a host forget its snapshots. It does not forget what people withdrew.
	other := roles()
	other.Online = public(stranger)
	w.repo = signed(t, must[updates.Repository](t)(w.repo.Rotate(other, year)), 1, 2)
	w.now = w.now.Add(time.Minute)
	w.serve(updates.Repository{Roots: w.repo.Roots, Targets: before.Targets, Manifests: before.Manifests}, stranger)
	denied(t, w.client.Refresh(t.Context()), "somebody offers the past")
	_, _, err = w.client.Manifest(t.Context(), "1.0.0")
	denied(t, err, "withdrawn")
	w.now = w.now.Add(time.Minute)
	w.serve(w.repo, stranger)
	w.refresh()
}

func TestAManifestIsTheOneThatWasSigned(t *testing.T) {
	w := newWorld(t, "1.0.0")
	w.refresh()
	other := node("1.0.0")
	other.UpgradesFrom = nil
	w.files[updates.ManifestName("1.0.0")] = must[[]byte](t)(json.Marshal(other))
	_, _, err := w.client.Manifest(t.Context(), "1.0.0")
	denied(t, err, "not the file")
}

func TestKeysThatWereReplacedAreWorthNothing(t *testing.T) {
	w := newWorld(t, "1.0.0")
	w.refresh()
	next := roles()
	next.Root, next.Targets, next.Online = public(1, 4, 5), public(4, 5), public(8)
	rotated := must[updates.Repository](t)(w.repo.Rotate(next, year))
	if _, err := signed(t, rotated, 4, 5).Check(w.now); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("the keys before did not sign: %v", err)
	}
	w.repo = signed(t, rotated, 1, 2, 4, 5)
	l, err := w.repo.Check(w.now)
	if err != nil || l.Root != 2 || len(l.Releases) != 1 {
		t.Fatalf("%+v, %v", l, err)
	}
	if _, err := w.repo.SignOnline(w.online, []ed25519.PrivateKey{key(online)}, w.now); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("the online key before: %v", err)
	}
	w.now = w.now.Add(time.Minute)
	w.serve(w.repo, 8)
	w.refresh()
	if _, err := signed(t, must[updates.Repository](t)(w.repo.Add(node("1.1.0"), year)), 2, 3).Check(w.now); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("the keys of those who left release: %v", err)
	}
	if _, err := w.repo.Sign(key(stranger)); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("a stranger signs: %v", err)
	}

	// A host that was away for long goes all the way; one of another fleet does not.
	w.client.Dir = t.TempDir()
	w.refresh()
	own := roles()
	own.Root = public(stranger, 1)
	w.client.Root = signed(t, must[updates.Repository](t)(updates.New(own, year)), stranger, 1).Roots[0]
	denied(t, w.client.Refresh(t.Context()), "too few of the keys")
}

func TestARepositoryIsCheckedAsAWhole(t *testing.T) {
	good := released(t, "1.0.0", "1.10.0", "1.9.0")
	l, err := good.Check(noon)
	if err != nil || l.Releases[0].Version != "1.10.0" || l.Releases[2].Version != "1.0.0" || l.Roles.Threshold != 2 || len(l.Roles.Root) != 3 || !l.Expires.Equal(year) {
		t.Fatalf("%+v, %v", l, err)
	}
	for name, test := range map[string]struct {
		repo func() updates.Repository
		at   time.Time
		says string
	}{
		"without signatures":   {func() updates.Repository { return must[updates.Repository](t)(good.Add(node("2.0.0"), year)) }, noon, "too few of the keys"},
		"after its time":       {func() updates.Repository { return good }, year.Add(time.Second), "expired"},
		"without roots":        {func() updates.Repository { return updates.Repository{Targets: good.Targets, Manifests: good.Manifests} }, noon, "0 versions"},
		"without a manifest":   {func() updates.Repository { return updates.Repository{Roots: good.Roots, Targets: good.Targets} }, noon, "3 releases and patch plans are signed, and 0"},
		"with another's roots": {func() updates.Repository { r := good; r.Roots = append(r.Roots[:1:1], r.Roots[0]); return r }, noon, "has the version 1"},
		"with a manifest that was changed": {func() updates.Repository {
			r := good
			r.Manifests = maps.Clone(r.Manifests)
			r.Manifests["1.0.0"] = r.Manifests["1.9.0"]
			return r
		}, noon, "not the file"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := test.repo().Check(test.at); err == nil || !strings.Contains(err.Error(), test.says) {
				t.Errorf("got %v, want %q", err, test.says)
			}
		})
	}
}

func TestAListedReleaseNeverChanges(t *testing.T) {
	r := released(t, "1.0.0")
	same := must[updates.Repository](t)(r.Add(node("1.0.0"), year.AddDate(1, 0, 0)))
	if _, err := same.Check(noon); err != nil {
		t.Errorf("adding it again unsigns it: %v", err)
	}
	other := node("1.0.0")
	other.UpgradesFrom = nil
	if _, err := r.Add(other, year); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("got %v", err)
	}
	if _, err := r.Withdraw("2.0.0", year); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("got %v", err)
	}
}

// forged is what who has the online key makes of a snapshot and its timestamp.
func forged(t *testing.T, w *world, change func(*metadata.TimestampType, *metadata.SnapshotType)) map[string][]byte {
	t.Helper()
	snapshot, timestamp := metadata.Snapshot(year), metadata.Timestamp(year)
	snapshot.Signed.Version, timestamp.Signed.Version = w.online.Version+1, w.online.Version+1
	timestamp.Signed.Meta["snapshot.json"].Version = w.online.Version + 1
	change(&timestamp.Signed, &snapshot.Signed)
	files := maps.Clone(w.files)
	files[updates.SnapshotName(w.online.Version+1)] = signedBy(t, snapshot, online)
	files[updates.TimestampName] = signedBy(t, timestamp, online)
	return files
}

func forgedTargets(t *testing.T, b []byte, by ...byte) []byte {
	t.Helper()
	return signedBy(t, must[*metadata.Metadata[metadata.TargetsType]](t)(metadata.Targets(year).FromBytes(b)), by...)
}

func signedBy[T metadata.Roles](t *testing.T, m *metadata.Metadata[T], by ...byte) []byte {
	t.Helper()
	for _, n := range by {
		must[*metadata.Signature](t)(m.Sign(must[signature.Signer](t)(signature.LoadED25519Signer(key(n)))))
	}
	return must[[]byte](t)(m.ToBytes(false))
}

// FuzzRefresh has a host read bytes that whoever owns the control plane made, in the place of each file.
func FuzzRefresh(f *testing.F) {
	w := newWorld(f, "1.0.0")
	for _, b := range w.files {
		f.Add(b)
	}
	f.Add([]byte(`{"signed":{"_type":"timestamp","meta":{"snapshot.json":null}},"signatures":[]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		w := newWorld(t, "1.0.0")
		good := w.files
		w.client.Fetch = func(_ context.Context, name string) ([]byte, error) { // in memory: there are many
			if b, ok := w.files[name]; ok {
				return b, nil
			}
			return nil, fleet.ErrNotFound
		}
		for _, name := range append(slices.Collect(maps.Keys(good)), updates.RootName(2)) {
			w.client.Dir, w.files = t.TempDir(), maps.Clone(good)
			w.files[name] = b
			if w.client.Refresh(t.Context()) != nil {
				continue
			}
			if _, d, err := w.client.Manifest(t.Context(), "1.0.0"); err == nil && d != fleet.DigestOf(w.repo.Manifests["1.0.0"]) {
				t.Errorf("with another %s, the host takes the release %s", name, d)
			}
		}
		if _, err := (updates.Repository{Roots: [][]byte{b}, Targets: b}).Check(noon); err == nil {
			t.Errorf("nobody signed %q", b)
		}
	})
}
