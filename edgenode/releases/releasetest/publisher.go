// Package releasetest publishes releases of an edge host's programs in tests, as people and members do: signed, and served with
// ranges. It is for tests only, and keeps everything in memory.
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
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// Publisher signs releases and serves them below /v1/edge/updates/ and /v1/edge/releases/.
type Publisher struct {
	t              testing.TB
	people, online ed25519.PrivateKey

	mu       sync.Mutex
	repo     updates.Repository
	newest   updates.Online
	contents map[fleet.Digest][]byte
	// forged are served in place of the metadata, if set.
	forged map[string][]byte
	// cut is after how many bytes the next download ends; resumed counts those that went on where one had ended.
	cut, resumed int
}

// New makes a publisher without releases.
func New(t testing.TB) *Publisher {
	t.Helper()
	p := &Publisher{t: t, people: key(1), online: key(2), contents: map[fleet.Digest][]byte{}}
	people := []ed25519.PublicKey{public(p.people)}
	r, err := updates.New(updates.Roles{Root: people, Targets: people, Threshold: 1, Online: []ed25519.PublicKey{public(p.online)}}, time.Now().Add(time.Hour))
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

func (p *Publisher) publish(r updates.Repository, err error) {
	p.t.Helper()
	if err == nil {
		r, err = r.Sign(p.people)
	}
	var o updates.Online
	if err == nil {
		o, err = r.SignOnline(p.newest, []ed25519.PrivateKey{p.online}, time.Now())
	}
	if err != nil {
		p.t.Fatal(err)
	}
	p.repo, p.newest = r, o
}

// Root is the metadata that hosts begin with.
func (p *Publisher) Root() []byte { return p.repo.Roots[0] }

// Release publishes a worker for this platform, which may follow edges, and returns the digest of the manifest.
func (p *Publisher) Release(version string, worker []byte, edges ...string) fleet.Digest {
	p.t.Helper()
	c := fleet.Content{Digest: fleet.DigestOf(worker), Size: int64(len(worker))}
	return p.Publish(fleet.NodeRelease{Version: version, UpgradesFrom: edges, Binaries: map[string]fleet.Binaries{runtime.GOOS + "/" + runtime.GOARCH: {Worker: c}}}, worker)
}

// Publish publishes a release with its contents, and returns the digest of the manifest.
func (p *Publisher) Publish(n fleet.NodeRelease, contents ...[]byte) fleet.Digest {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, b := range contents {
		p.contents[fleet.DigestOf(b)] = b
	}
	p.publish(p.repo.Add(n, time.Now().Add(time.Hour)))
	return fleet.DigestOf(p.repo.Manifests[n.Version])
}

// Plan publishes a patch plan, and returns the digest of its file.
func (p *Publisher) Plan(plan fleet.PatchPlan) fleet.Digest {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.publish(p.repo.AddPlan(plan, time.Now().Add(time.Hour)))
	return fleet.DigestOf(p.repo.Plans[plan.Name])
}

// Withdraw lists a release no more.
func (p *Publisher) Withdraw(version string) {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.publish(p.repo.Withdraw(version, time.Now().Add(time.Hour)))
}

// Freeze serves from now on what expired, as whoever wants to hide a withdrawal.
func (p *Publisher) Freeze() {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	o, err := p.repo.SignOnline(updates.Online{}, []ed25519.PrivateKey{p.online}, time.Now().AddDate(0, 0, -7))
	if err != nil {
		p.t.Fatal(err)
	}
	p.newest = o
}

// Loot is what somebody has who owns the members: all that is published, and the online key.
type Loot struct {
	updates.Repository
	Online   updates.Online
	Key      ed25519.PrivateKey
	Contents map[fleet.Digest][]byte
}

// Forge serves from now on the metadata that an attacker makes of its loot; nil is the true one. It may change contents too.
func (p *Publisher) Forge(attack func(Loot) map[string][]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forged = attack(Loot{p.repo, p.newest, p.online, p.contents})
}

// Cut ends the next download after so many bytes.
func (p *Publisher) Cut(after int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut = after
}

// Resumed counts the downloads that went on where one had ended.
func (p *Publisher) Resumed() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.resumed
}

// ServeHTTP answers as a member does.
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
	case p.cut > 0:
		_, _ = rw.Write(b[:p.cut])
		_ = http.NewResponseController(rw).Flush()
		p.cut = 0
		panic(http.ErrAbortHandler)
	}
	http.ServeContent(rw, r, "", time.Time{}, bytes.NewReader(b))
}
