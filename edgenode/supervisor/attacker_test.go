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

// The attacker can sign assignments and online metadata and serve arbitrary files. It tries to make a real supervisor
// run the withdrawn release 1.1.1 or a forged binary. TestUpdate_ExpiredMetadataAllowsOnlyRollback covers the freeze
// attack, and package updates tests more variants.
func TestUpdate_CompromisedControlPlane(t *testing.T) {
	t.Parallel()
	m, supervisor := newManaged(t)
	p := m.plane.publisher
	good, withdrawn := m.publish("1.1.0"), m.publish("1.1.1")
	var old releasetest.Compromise
	p.Forge(func(l releasetest.Compromise) map[string][]byte { old = l; return nil })
	p.Withdraw("1.1.1")
	next := m.publish("1.1.2")
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: good, Step: fleet.StepSwitch}))
	m.waitState(fleet.SupervisorCommitted)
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
		name, wantLog string
		attack        func(releasetest.Compromise) map[string][]byte
	}{
		{"withdrawn release", "withdrawn", func(releasetest.Compromise) map[string][]byte { return nil }},
		{"tampered binary", "does not match the released binary", func(l releasetest.Compromise) map[string][]byte {
			b, _ := workerScript(t, "1.1.2")
			a.Release, a.Digest, l.Contents[fleet.DigestOf(b)] = "1.1.2", next, bytes.ReplaceAll(b, []byte("1.1.2"), []byte("6.6.6"))
			return nil
		}},
		{"rollback", "does not follow", func(releasetest.Compromise) map[string][]byte { return old.Files(old.Online) }},
		{"re-signed rollback", "does not follow", func(releasetest.Compromise) map[string][]byte { return signed(old.Repository, 10) }},
		{"unsigned release", "too few of the keys", func(l releasetest.Compromise) map[string][]byte {
			return signed(withUnsignedRelease(t, l.Repository, &a), 10)
		}},
		{"mix and match", "it is not the file", func(l releasetest.Compromise) map[string][]byte {
			files := signed(withUnsignedRelease(t, l.Repository, new(fleet.Assignment)), 10)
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
		logOffset := len(supervisor.logs())
		m.deliver(m.assignment(a))
		eventually(t, "rejection of "+tt.name, func() bool { return strings.Contains(supervisor.logs()[logOffset:], tt.wantLog) })
		if a.Digest == next {
			m.waitState(fleet.SupervisorStaging) // retried, because another member may have the real binary
		} else {
			m.waitState(fleet.SupervisorRejected)
		}
		m.waitServing("1.1.0")
	}
}

// withUnsignedRelease adds an unsigned release to r and points a at it.
func withUnsignedRelease(t *testing.T, r updates.Repository, a *fleet.Assignment) updates.Repository {
	t.Helper()
	worker := fleet.Content{Digest: fleet.DigestOf([]byte("x")), Size: 1}
	r, err := r.Add(fleet.NodeRelease{Version: "6.6.6", UpgradesFrom: []string{"1.1.*"}, Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: worker}}}, time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	a.Release, a.Digest = "6.6.6", fleet.DigestOf(r.Manifests["6.6.6"])
	return r
}
