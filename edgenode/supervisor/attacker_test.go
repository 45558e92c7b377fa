package supervisor_test

import (
	"bytes"
	"crypto/ed25519"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases/releasetest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// The attacker signs assignments and online metadata, and serves what it likes. It wants a real supervisor to run 1.1.1, which was withdrawn, or a
// program of its own. That of a freeze is TestByWhatExpiredAHostOnlyGoesBack; package updates has more of each kind.
func TestWhoOwnsTheControlPlaneCannotMoveASupervisor(t *testing.T) {
	t.Parallel()
	m, supervisor := newManaged(t)
	p := m.plane.publisher
	good, withdrawn := m.released("1.1.0"), m.released("1.1.1")
	var old releasetest.Compromise
	p.Forge(func(l releasetest.Compromise) map[string][]byte { old = l; return nil })
	p.Withdraw("1.1.1")
	next := m.released("1.1.2")
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: good, Step: fleet.StepSwitch}))
	m.reaches(fleet.SupervisorCommitted)
	last := old.Online
	signed := func(r updates.Repository, after int64) map[string][]byte {
		last.Version += after
		o, err := r.SignOnline(last, []ed25519.PrivateKey{old.Key}, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		last = o
		return r.Files(o)
	}
	var a fleet.Assignment
	for _, tt := range []struct {
		name, says string
		attack     func(releasetest.Compromise) map[string][]byte
	}{
		{"a release that was withdrawn", "withdrawn", func(releasetest.Compromise) map[string][]byte { return nil }},
		{"another program in the store", "not the program that was released", func(l releasetest.Compromise) map[string][]byte {
			b, _ := program(t, "1.1.2")
			a.Release, a.Digest, l.Contents[fleet.DigestOf(b)] = "1.1.2", next, bytes.ReplaceAll(b, []byte("1.1.2"), []byte("6.6.6"))
			return nil
		}},
		{"rollback", "does not follow", func(releasetest.Compromise) map[string][]byte { return old.Files(old.Online) }},
		{"rollback, signed anew", "does not follow", func(releasetest.Compromise) map[string][]byte { return signed(old.Repository, 10) }},
		{"a release that nobody signed", "too few of the keys", func(l releasetest.Compromise) map[string][]byte {
			return signed(unsigned(t, l.Repository, &a), 10)
		}},
		{"mix and match", "it is not the file", func(l releasetest.Compromise) map[string][]byte {
			files := signed(unsigned(t, l.Repository, new(fleet.Assignment)), 10)
			for name := range files {
				if strings.HasSuffix(name, ".targets.json") {
					files[name] = old.Targets
				}
			}
			return files
		}},
		{"fast-forward", "from the future", func(releasetest.Compromise) map[string][]byte { return signed(old.Repository, 1<<40) }},
	} {
		a = fleet.Assignment{Release: "1.1.1", Digest: withdrawn, Step: fleet.StepSwitch}
		p.Forge(tt.attack)
		said := len(supervisor.text())
		m.hears(m.order(a))
		eventually(t, "it refuses "+tt.name, func() bool { return strings.Contains(supervisor.text()[said:], tt.says) })
		if a.Digest == next {
			m.reaches(fleet.SupervisorStaging) // another member may have the true one
		} else {
			m.reaches(fleet.SupervisorRejected)
		}
		m.serves("1.1.0")
	}
}

// unsigned is r with one more release, which a then names.
func unsigned(t *testing.T, r updates.Repository, a *fleet.Assignment) updates.Repository {
	t.Helper()
	worker := fleet.Content{Digest: fleet.DigestOf([]byte("x")), Size: 1}
	r, err := r.Add(fleet.NodeRelease{Version: "6.6.6", UpgradesFrom: []string{"1.1.*"}, Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: worker}}}, time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	a.Release, a.Digest = "6.6.6", fleet.DigestOf(r.Manifests["6.6.6"])
	return r
}
