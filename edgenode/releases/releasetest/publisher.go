// Package releasetest provides an in-memory publisher of binary releases for tests. It signs TUF metadata and serves
// it, with support for range requests, as a control plane member does.
package releasetest

import (
	"bytes"
	"crypto/ed25519"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// Publisher signs releases and serves them under /v1/edge/updates/ and /v1/edge/releases/.
type Publisher struct {
	t               testing.TB
	offline, online ed25519.PrivateKey

	mu       sync.Mutex
	repo     release.Repository
	newest   release.OnlineMetadata
	contents map[fleet.Digest][]byte
	// forged, if set, is served instead of the real metadata.
	forged map[string][]byte
	// cutAfter is the number of bytes after which the next download is aborted. resumed counts resumed downloads.
	cutAfter, resumed int
}

// New returns a publisher with no releases.
func New(t testing.TB) *Publisher {
	t.Helper()
	p := &Publisher{t: t, offline: key(1), online: key(2), contents: map[fleet.Digest][]byte{}}
	offline := []ed25519.PublicKey{public(p.offline)}
	r, err := release.NewRepository(release.Roles{
		Root: offline, Targets: offline, Threshold: 1, Online: []ed25519.PublicKey{public(p.online)},
	}, time.Now().Add(time.Hour))
	p.publish(r, err)
	return p
}

func key(n byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, ed25519.SeedSize))
}

func public(k ed25519.PrivateKey) ed25519.PublicKey {
	pub, _ := k.Public().(ed25519.PublicKey)
	return pub
}

func (p *Publisher) publish(r release.Repository, err error) {
	p.t.Helper()
	if err == nil {
		r, err = r.Sign(p.offline)
	}
	var o release.OnlineMetadata
	if err == nil {
		o, err = r.SignOnline(p.newest, []ed25519.PrivateKey{p.online}, time.Now())
	}
	if err != nil {
		p.t.Fatal(err)
	}
	p.repo, p.newest = r, o
}

// Root returns the initial TUF root metadata.
func (p *Publisher) Root() []byte { return p.repo.Roots[0] }

// Release publishes a worker binary for this platform that may replace the versions in edges. It returns the digest of
// the release descriptor.
func (p *Publisher) Release(version string, worker []byte, edges ...string) fleet.Digest {
	p.t.Helper()
	c := fleet.Content{Digest: fleet.DigestOf(worker), Size: int64(len(worker))}
	return p.Publish(fleet.NodeRelease{
		Version: version, UpgradesFrom: edges,
		Binaries: map[string]fleet.Binaries{runtime.GOOS + "/" + runtime.GOARCH: {Worker: c}},
	}, worker)
}

// Publish publishes a release and its contents. It returns the digest of the release descriptor.
func (p *Publisher) Publish(n fleet.NodeRelease, contents ...[]byte) fleet.Digest {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, b := range contents {
		p.contents[fleet.DigestOf(b)] = b
	}
	p.publish(p.repo.Add(n, time.Now().Add(time.Hour)))
	return fleet.DigestOf(p.repo.Descriptors[n.Version])
}

// Plan publishes a patch plan and returns its digest.
func (p *Publisher) Plan(plan fleet.PatchPlan) fleet.Digest {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.publish(p.repo.AddPlan(plan, time.Now().Add(time.Hour)))
	return fleet.DigestOf(p.repo.Plans[plan.Name])
}

// Withdraw withdraws a release.
func (p *Publisher) Withdraw(version string) {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.publish(p.repo.Withdraw(version, time.Now().Add(time.Hour)))
}

// Freeze serves expired metadata from now on, simulating a freeze attack that hides a withdrawal.
func (p *Publisher) Freeze() {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	o, err := p.repo.SignOnline(release.OnlineMetadata{}, []ed25519.PrivateKey{p.online}, time.Now().AddDate(0, 0, -7))
	if err != nil {
		p.t.Fatal(err)
	}
	p.newest = o
}

// Compromise is what an attacker who controls the members obtains: all published files and the online key.
type Compromise struct {
	release.Repository
	Online   release.OnlineMetadata
	Key      ed25519.PrivateKey
	Contents map[fleet.Digest][]byte
}

// Forge serves the metadata that attack returns, or the real metadata if it returns nil. attack may also modify the
// contents.
func (p *Publisher) Forge(attack func(Compromise) map[string][]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forged = attack(Compromise{p.repo, p.newest, p.online, p.contents})
}

// Cut aborts the next download after the given number of bytes.
func (p *Publisher) Cut(after int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cutAfter = after
}

// Resumed returns the number of resumed downloads.
func (p *Publisher) Resumed() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.resumed
}

// ServeHTTP implements the release endpoints of a member.
func (p *Publisher) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if name, ok := strings.CutPrefix(r.URL.Path, "/v1/edge/updates/"); ok {
		b, ok := p.repo.Files(p.newest)[name]
		if p.forged != nil {
			b, ok = p.forged[name]
		}
		if !ok {
			rw.WriteHeader(http.StatusNotFound)
		}
		_, _ = rw.Write(b)
		return
	}
	b, ok := p.contents[fleet.Digest(strings.TrimPrefix(r.URL.Path, "/v1/edge/releases/"))]
	switch {
	case !ok:
		rw.WriteHeader(http.StatusNotFound)
		return
	case r.Header.Get("Range") != "":
		p.resumed++
	case p.cutAfter > 0:
		_, _ = rw.Write(b[:p.cutAfter])
		_ = http.NewResponseController(rw).Flush()
		p.cutAfter = 0
		panic(http.ErrAbortHandler)
	}
	http.ServeContent(rw, r, "", time.Time{}, bytes.NewReader(b))
}
