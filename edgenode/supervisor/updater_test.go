package supervisor_test

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/edgenode/releases/releasetest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// managed is a node that receives assignments from a fake control plane.
type managed struct {
	*testNode
	plane *fakeControlPlane
	// generation is the generation of the last assignment.
	generation uint64
}

// newManaged starts a managed node.
func newManaged(t *testing.T) (*managed, *process) {
	t.Helper()
	root := filepath.Join(t.TempDir(), "root.json")
	publisher := releasetest.New(t)
	if err := os.WriteFile(root, publisher.Root(), 0o600); err != nil {
		t.Fatal(err)
	}
	return newManagedBy(t, publisher, root)
}

// newManagedBy is like newManaged with the given publisher, TUF root file and extra configuration lines.
func newManagedBy(t *testing.T, publisher *releasetest.Publisher, root string, lines ...string) (*managed, *process) {
	t.Helper()
	p := newFakeControlPlane(t)
	p.publisher = publisher
	m := &managed{
		testNode: newTestNode(t, p.start(),
			append(lines, "poll_interval: 1s", "updates_root_file: "+root)...).enrolledBy(p), plane: p,
	}
	m.deliver(fleet.ManifestSet{})
	return m, m.supervise()
}

// publish publishes a release that may replace 1.0.* and 1.1.*, and returns its digest.
func (m *managed) publish(version string) fleet.Digest {
	m.t.Helper()
	b, _ := workerScript(m.t, version)
	return m.plane.publisher.Release(version, b, "1.0.*", "1.1.*")
}

// setFlag enables a behavior of the fake worker. See hasFlag.
func (m *managed) setFlag(name string) {
	m.t.Helper()
	if err := os.WriteFile(filepath.Join(m.dir, name), nil, 0o600); err != nil {
		m.t.Fatal(err)
	}
}

// deliver makes the worker relay set to its supervisor.
func (m *managed) deliver(set fleet.ManifestSet) {
	m.t.Helper()
	b, err := json.Marshal(set)
	if err == nil {
		err = os.WriteFile(filepath.Join(m.dir, "response.new"), b, 0o600)
	}
	if err == nil {
		err = os.Rename(filepath.Join(m.dir, "response.new"), filepath.Join(m.dir, "response"))
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

// assignment signs the next assignment.
func (m *managed) assignment(a fleet.Assignment) fleet.ManifestSet {
	m.t.Helper()
	m.generation++
	a.Node, a.Version = "edge-1", fleet.Version{Incarnation: 1, Generation: m.generation}
	if a.Step == fleet.StepSwitch && a.Expires.IsZero() {
		a.Expires = time.Now().Add(time.Hour)
	}
	signed, err := manifest.SignAssignment(a, m.plane.manifestKey)
	if err != nil {
		m.t.Fatal(err)
	}
	return fleet.ManifestSet{Assignment: &signed}
}

// waitState waits until the node reports state for the last assignment, and returns the report.
func (m *managed) waitState(state fleet.SupervisorState) fleet.SupervisorReport {
	m.t.Helper()
	var r fleet.SupervisorReport
	eventually(m.t, "the node reports "+string(state), func() bool {
		r = fleet.SupervisorReport{}
		b, err := os.ReadFile(filepath.Join(m.dir, "report"))
		return err == nil && json.Unmarshal(b, &r) == nil && r.Assignment.Generation == m.generation && r.State == state
	})
	if err := r.Validate(); err != nil {
		m.t.Error(err)
	}
	return r
}

func TestUpdate_StagesAndSwitches(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digest := m.publish("1.1.0")
	m.plane.publisher.Cut(20)
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepStage}))
	m.waitState(fleet.SupervisorStaged)
	if m.plane.publisher.Resumed() == 0 {
		t.Error("interrupted download was not resumed")
	}
	m.waitServing("") // the staged release is not running yet
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepSwitch, Probation: 1}))
	if r := m.waitState(fleet.SupervisorCommitted); r.Release != "1.1.0" {
		t.Errorf("unexpected report %+v", r)
	}
	m.waitServing("1.1.0")
	m.deliver(m.assignment(fleet.Assignment{Step: fleet.StepCancel}))
	m.waitState("")
	m.waitServing("1.1.0")
}

func TestUpdate_MissingRootFile(t *testing.T) {
	m, _ := newManagedBy(t, releasetest.New(t), filepath.Join(t.TempDir(), "gone.json"))
	m.waitServing("")
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: m.publish("1.1.0"), Step: fleet.StepSwitch}))
	if r := m.waitState(fleet.SupervisorRejected); !strings.Contains(r.Reason, "gone.json") {
		t.Errorf("unexpected report %+v", r)
	}
}

func TestUpdate_FaultyReleaseIsNotCommitted(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	first := m.publish("1.1.0")
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: first, Step: fleet.StepSwitch}))
	m.waitState(fleet.SupervisorCommitted)
	tests := []struct {
		name, version string
		prepare       func(a *fleet.Assignment)
		state         fleet.SupervisorState
		wantReason    string
	}{
		{"unknown release", "1.2.0", func(a *fleet.Assignment) { a.Release = "9.9.9" }, fleet.SupervisorRejected, "9.9.9"},
		{
			"digest mismatch", "1.2.1", func(a *fleet.Assignment) { a.Digest = first }, fleet.SupervisorRejected,
			"the assignment specifies",
		},
		{
			"withdrawn", "1.2.2", func(*fleet.Assignment) { m.plane.publisher.Withdraw("1.2.2") },
			fleet.SupervisorRejected, "1.2.2",
		},
		{"no upgrade edge", "1.2.3", func(a *fleet.Assignment) {
			b, _ := workerScript(t, "2.0.0")
			a.Release, a.Digest = "2.0.0", m.plane.publisher.Release("2.0.0", b, "1.9.*")
		}, fleet.SupervisorRejected, "cannot replace the running release 1.1.0"},
		{
			"cannot load state", "1.2.4", func(*fleet.Assignment) { m.setFlag("unloadable1.2.4") },
			fleet.SupervisorRejected, "failed to load",
		},
		{
			"exits at startup", "1.2.5", func(*fleet.Assignment) { m.setFlag("hold1.2.5") }, fleet.SupervisorRejected,
			"before it was ready",
		},
		{
			"never ready", "1.2.10", func(*fleet.Assignment) { m.setFlag("hang1.2.10") }, fleet.SupervisorRejected,
			"not ready in time",
		},
		{
			"does not block attacks", "1.2.6", func(*fleet.Assignment) { m.setFlag("open1.2.6") },
			fleet.SupervisorRejected, "attack request",
		},
		{
			"does not respond to clients", "1.2.9", func(*fleet.Assignment) { m.setFlag("mute1.2.9") },
			fleet.SupervisorReverted, "no response on the https listener",
		},
		{
			"cannot reach control plane", "1.2.7", func(*fleet.Assignment) { m.setFlag("disconnected1.2.7") },
			fleet.SupervisorReverted, "cannot reach",
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			a := fleet.Assignment{Release: tt.version, Digest: m.publish(tt.version), Step: fleet.StepSwitch, Probation: 1}
			tt.prepare(&a)
			m.deliver(m.assignment(a))
			if r := m.waitState(tt.state); !strings.Contains(r.Reason, tt.wantReason) || r.Release != "1.1.0" {
				t.Errorf("unexpected report %+v", r)
			}
			m.waitServing("1.1.0")
		})
	}
	t.Run("crashes on probation", func(t *testing.T) {
		m.deliver(m.assignment(fleet.Assignment{
			Release: "1.2.8", Digest: m.publish("1.2.8"), Step: fleet.StepSwitch, Probation: 60,
		}))
		m.waitState(fleet.SupervisorProbation)
		m.waitServing("1.2.8")
		if _, err := m.get("/crash"); err == nil {
			t.Fatal("the worker did not crash")
		}
		m.waitState(fleet.SupervisorReverted)
		m.waitServing("1.1.0")
	})
}

// An older release cannot list the newer release that it replaces in a rollback.
func TestUpdate_RollbackIsLimitedToOneStep(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digests := map[string]fleet.Digest{}
	for version, follows := range map[string]string{"1.1.4": "1.1.*", "1.2.8": "1.1.*", "1.2.9": "1.2.*", "1.3.0": "1.2.*"} {
		b, _ := workerScript(t, version)
		digests[version] = m.plane.publisher.Release(version, b, follows)
	}
	for _, step := range []struct {
		release string
		state   fleet.SupervisorState
	}{
		{"1.2.8", fleet.SupervisorCommitted},
		{"1.3.0", fleet.SupervisorCommitted},
		{"1.1.4", fleet.SupervisorRejected}, // 1.3.0 has no upgrade edge from it
		{"1.2.8", fleet.SupervisorCommitted},
		{"1.1.4", fleet.SupervisorRejected}, // 1.2.8 has an edge from it, but this node never took that edge
		{"1.3.0", fleet.SupervisorCommitted},
		{"1.2.9", fleet.SupervisorCommitted}, // the release that the rest of the group ran
		{"1.1.4", fleet.SupervisorRejected},
		{"1.3.0", fleet.SupervisorCommitted},
	} {
		m.deliver(m.assignment(fleet.Assignment{
			Release: step.release, Digest: digests[step.release], Step: fleet.StepSwitch, Probation: 1,
		}))
		if r := m.waitState(step.state); step.state == fleet.SupervisorRejected && !strings.Contains(r.Reason,
			"cannot replace") {
			t.Errorf("unexpected report %+v", r)
		}
	}
	m.plane.publisher.Withdraw("1.2.9")
	m.deliver(m.assignment(fleet.Assignment{Release: "1.2.9", Digest: digests["1.2.9"], Step: fleet.StepSwitch}))
	if r := m.waitState(fleet.SupervisorRejected); !strings.Contains(r.Reason, "1.2.9") {
		t.Errorf("unexpected report %+v", r)
	}
}

func TestUpdate_ExpiredMetadataAllowsOnlyRollback(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digests := map[string]fleet.Digest{}
	for _, version := range []string{"1.1.0", "1.1.1", "1.1.2"} {
		digests[version] = m.publish(version)
		m.deliver(m.assignment(fleet.Assignment{Release: version, Digest: digests[version], Step: fleet.StepStage}))
		m.waitState(fleet.SupervisorStaged)
	}
	switchTo := func(version string, state fleet.SupervisorState) fleet.SupervisorReport {
		t.Helper()
		m.deliver(m.assignment(fleet.Assignment{
			Release: version, Digest: digests[version], Step: fleet.StepSwitch, Probation: 1,
		}))
		return m.waitState(state)
	}
	switchTo("1.1.0", fleet.SupervisorCommitted)
	switchTo("1.1.1", fleet.SupervisorCommitted)
	m.plane.publisher.Freeze()
	switchTo("1.1.2", fleet.SupervisorCommitted) // the cached metadata is valid for three days
	m.expireMetadata()
	if r := switchTo("1.1.0", fleet.SupervisorRejected); !strings.Contains(r.Reason, "expired") {
		t.Errorf("unexpected report %+v", r)
	}
	switchTo("1.1.1", fleet.SupervisorCommitted)
	m.waitServing("1.1.1")
}

// expireMetadata makes the node's trusted TUF metadata expire.
func (m *managed) expireMetadata() {
	m.t.Helper()
	path := filepath.Join(m.dir, "data", "updates", "trusted.json")
	b, err := os.ReadFile(path)
	var trusted map[string]any
	if err == nil {
		err = json.Unmarshal(b, &trusted)
	}
	if err != nil {
		m.t.Fatal(err)
	}
	text, _ := trusted["timestamp"].(string)
	timestamp, err := base64.StdEncoding.DecodeString(text)
	if err == nil {
		trusted["timestamp"] = regexp.MustCompile(`"expires":"\d+`).ReplaceAll(timestamp, []byte(`"expires":"2001`))
		b, err = json.Marshal(trusted)
	}
	if err == nil {
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestUpdate_CommitsDuringControlPlaneOutage(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digest := m.publish("1.1.0")
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepStage}))
	m.waitState(fleet.SupervisorStaged)
	m.setFlag("disconnected1.1.0")
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepSwitch, Probation: 1}))
	m.waitState(fleet.SupervisorProbation)
	m.plane.mu.Lock()
	m.plane.down = true
	m.plane.mu.Unlock()
	m.waitState(fleet.SupervisorCommitted)
	m.waitServing("1.1.0")
}

func TestUpdate_CrashOnProbationRollsBack(t *testing.T) {
	m, p := newManaged(t)
	m.deliver(m.assignment(fleet.Assignment{
		Release: "1.1.0", Digest: m.publish("1.1.0"), Step: fleet.StepSwitch, Probation: 60,
	}))
	m.waitState(fleet.SupervisorProbation)
	late := m.assignment(fleet.Assignment{Release: "1.1.0", Digest: m.publish("1.2.0"), Step: fleet.StepStage}) // not delivered yet
	m.generation--
	if err := p.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-p.exited
	p = m.supervise()
	m.waitServing("")
	m.waitState(fleet.SupervisorReverted)
	m.generation += 2
	m.deliver(m.assignment(fleet.Assignment{Step: fleet.StepCancel}))
	m.waitState("")
	m.deliver(late)
	eventually(t, "the stale assignment is rejected", func() bool {
		return strings.Contains(p.logs(), "rejected stale assignment")
	})
}

func TestUpdate_SupervisorPollsDirectly(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	m.waitServing("")
	m.plane.mu.Lock()
	m.plane.assignment = m.assignment(fleet.Assignment{Release: "1.1.0", Digest: m.publish("1.1.0"), Step: fleet.StepSwitch})
	m.plane.mu.Unlock()
	if err := os.Remove(filepath.Join(m.dir, "response")); err != nil {
		t.Fatal(err)
	}
	m.waitState(fleet.SupervisorCommitted)
	m.waitServing("1.1.0")
}

func TestUpdate_WithdrawnReleaseIsNotRestarted(t *testing.T) {
	t.Parallel()
	m, p := newManaged(t)
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: m.publish("1.1.0"), Step: fleet.StepSwitch}))
	m.waitState(fleet.SupervisorCommitted)
	m.plane.publisher.Withdraw("1.1.0")
	eventually(t, "the node records the withdrawal", func() bool {
		var j releases.Journal
		b, err := os.ReadFile(filepath.Join(m.dir, "data", "releases", "journal.json"))
		return err == nil && json.Unmarshal(b, &j) == nil && len(j.Withdrawn) == 1
	})
	m.waitServing("1.1.0")
	if err := p.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	m.waitServing("")
	if r := m.waitState(fleet.SupervisorReverted); !strings.Contains(r.Reason, "was withdrawn") {
		t.Errorf("unexpected report %+v", r)
	}
}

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
	signed := func(r release.Repository, after int64) map[string][]byte {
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
			a.Release, a.Digest, l.Contents[fleet.DigestOf(b)] = "1.1.2", next, bytes.ReplaceAll(b, []byte("1.1.2"),
				[]byte("6.6.6"))
			return nil
		}},
		{
			"rollback", "inconsistent with the trusted metadata",
			func(releasetest.Compromise) map[string][]byte { return old.Files(old.Online) },
		},
		{
			"re-signed rollback", "inconsistent with the trusted metadata",
			func(releasetest.Compromise) map[string][]byte { return signed(old.Repository, 10) },
		},
		{"unsigned release", "too few authorized signatures", func(l releasetest.Compromise) map[string][]byte {
			return signed(withUnsignedRelease(t, l.Repository, &a), 10)
		}},
		{"mix and match", "hash does not match the signed metadata", func(l releasetest.Compromise) map[string][]byte {
			files := signed(withUnsignedRelease(t, l.Repository, new(fleet.Assignment)), 10)
			for name := range files {
				if strings.HasSuffix(name, ".targets.json") {
					files[name] = old.Targets
				}
			}
			return files
		}},
		{
			"fast-forward", "from the future",
			func(releasetest.Compromise) map[string][]byte { return signed(old.Repository, 1<<40) },
		},
	} {
		a = fleet.Assignment{Release: "1.1.1", Digest: withdrawn, Step: fleet.StepSwitch}
		p.Forge(tt.attack)
		logOffset := len(supervisor.logs())
		m.deliver(m.assignment(a))
		eventually(t, "rejection of "+tt.name, func() bool {
			return strings.Contains(supervisor.logs()[logOffset:], tt.wantLog)
		})
		if a.Digest == next {
			m.waitState(fleet.SupervisorStaging) // retried, because another member may have the real binary
		} else {
			m.waitState(fleet.SupervisorRejected)
		}
		m.waitServing("1.1.0")
	}
}

// withUnsignedRelease adds an unsigned release to r and points a at it.
func withUnsignedRelease(t *testing.T, r release.Repository, a *fleet.Assignment) release.Repository {
	t.Helper()
	worker := fleet.Content{Digest: fleet.DigestOf([]byte("x")), Size: 1}
	r, err := r.Add(fleet.NodeRelease{
		Version: "6.6.6", UpgradesFrom: []string{"1.1.*"},
		Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: worker}},
	}, time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	a.Release, a.Digest = "6.6.6", fleet.DigestOf(r.Descriptors["6.6.6"])
	return r
}
