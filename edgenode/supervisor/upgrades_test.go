package supervisor_test

import (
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
)

// managed is a host that a control plane assigns releases to.
type managed struct {
	*host
	plane *plane
	// generation is that of the last assignment.
	generation uint64
}

// newManaged starts a host that follows a control plane.
func newManaged(t *testing.T) (*managed, *process) {
	t.Helper()
	root := filepath.Join(t.TempDir(), "root.json")
	publisher := releasetest.New(t)
	if err := os.WriteFile(root, publisher.Root(), 0o600); err != nil {
		t.Fatal(err)
	}
	return newManagedBy(t, publisher, root)
}

// newManagedBy is newManaged of a host that knows who releases by a file, with more lines in its configuration.
func newManagedBy(t *testing.T, publisher *releasetest.Publisher, root string, lines ...string) (*managed, *process) {
	t.Helper()
	p := newPlane(t)
	p.publisher = publisher
	m := &managed{host: newHost(t, p.start(), append(lines, "poll_interval: 1s", "updates_root_file: "+root)...).enrolledBy(p), plane: p}
	m.hears(fleet.ManifestSet{})
	return m, m.supervise()
}

// released publishes a release that may follow any of 1.*, and returns its digest.
func (m *managed) released(version string) fleet.Digest {
	m.t.Helper()
	b, _ := program(m.t, version)
	return m.plane.publisher.Release(version, b, "1.0.*", "1.1.*")
}

// wants has the test binary's workers of a release behave so.
func (m *managed) wants(what string) {
	m.t.Helper()
	if err := os.WriteFile(filepath.Join(m.dir, what), nil, 0o600); err != nil {
		m.t.Fatal(err)
	}
}

// hears has the worker tell its supervisor that a member said so.
func (m *managed) hears(set fleet.ManifestSet) {
	m.t.Helper()
	b, err := json.Marshal(set)
	if err == nil {
		err = os.WriteFile(filepath.Join(m.dir, "heard.new"), b, 0o600)
	}
	if err == nil {
		err = os.Rename(filepath.Join(m.dir, "heard.new"), filepath.Join(m.dir, "heard"))
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

// order signs the next assignment.
func (m *managed) order(a fleet.Assignment) fleet.ManifestSet {
	m.t.Helper()
	m.generation++
	a.Node, a.Version = "edge-1", fleet.Version{Incarnation: 1, Generation: m.generation}
	if a.Step == fleet.StepSwitch && a.Expires.IsZero() {
		a.Expires = time.Now().Add(time.Hour)
	}
	signed, err := manifest.SignAssignment(a, m.plane.headKey)
	if err != nil {
		m.t.Fatal(err)
	}
	return fleet.ManifestSet{Assignment: &signed}
}

// reaches waits until the host reports a state for the last assignment, and returns the report.
func (m *managed) reaches(state fleet.SupervisorState) fleet.SupervisorReport {
	m.t.Helper()
	var r fleet.SupervisorReport
	eventually(m.t, "the host is "+string(state), func() bool {
		r = fleet.SupervisorReport{}
		b, err := os.ReadFile(filepath.Join(m.dir, "report"))
		return err == nil && json.Unmarshal(b, &r) == nil && r.Assignment.Generation == m.generation && r.State == state
	})
	if err := r.Validate(); err != nil {
		m.t.Error(err)
	}
	return r
}

func TestAHostTakesAReleaseThatItIsAssigned(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digest := m.released("1.1.0")
	m.plane.publisher.Cut(20)
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepStage}))
	m.reaches(fleet.SupervisorStaged)
	if m.plane.publisher.Resumed() == 0 {
		t.Error("the download that broke off began anew")
	}
	m.serves("") // nothing of it runs yet
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepSwitch, Probation: 1}))
	if r := m.reaches(fleet.SupervisorCommitted); r.Release != "1.1.0" {
		t.Errorf("the host reports %+v", r)
	}
	m.serves("1.1.0")
	m.hears(m.order(fleet.Assignment{Step: fleet.StepCancel}))
	m.reaches("")
	m.serves("1.1.0")
}

func TestAHostServesWithoutTheFileOfWhoReleases(t *testing.T) {
	m, _ := newManagedBy(t, releasetest.New(t), filepath.Join(t.TempDir(), "gone.json"))
	m.serves("")
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: m.released("1.1.0"), Step: fleet.StepSwitch}))
	if r := m.reaches(fleet.SupervisorRejected); !strings.Contains(r.Reason, "gone.json") {
		t.Errorf("the host reports %+v", r)
	}
}

func TestAReleaseThatFailsNeverStays(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	first := m.released("1.1.0")
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: first, Step: fleet.StepSwitch}))
	m.reaches(fleet.SupervisorCommitted)
	tests := []struct {
		name, version string
		prepare       func(a *fleet.Assignment)
		state         fleet.SupervisorState
		says          string
	}{
		{"nobody released it", "1.2.0", func(a *fleet.Assignment) { a.Release = "9.9.9" }, fleet.SupervisorRejected, "9.9.9"},
		{"it is another one than is assigned", "1.2.1", func(a *fleet.Assignment) { a.Digest = first }, fleet.SupervisorRejected, "the assignment names"},
		{"it was withdrawn", "1.2.2", func(*fleet.Assignment) { m.plane.publisher.Withdraw("1.2.2") }, fleet.SupervisorRejected, "1.2.2"},
		{"it may not follow the one that runs", "1.2.3", func(a *fleet.Assignment) {
			b, _ := program(t, "2.0.0")
			a.Release, a.Digest = "2.0.0", m.plane.publisher.Release("2.0.0", b, "1.9.*")
		}, fleet.SupervisorRejected, "may not follow 1.1.0"},
		{"it does not load what the host serves", "1.2.4", func(*fleet.Assignment) { m.wants("unloadable1.2.4") }, fleet.SupervisorRejected, "it does not load"},
		{"it does not come up", "1.2.5", func(*fleet.Assignment) { m.wants("hold1.2.5") }, fleet.SupervisorRejected, "before it was ready"},
		{"it never gets ready", "1.2.10", func(*fleet.Assignment) { m.wants("hang1.2.10") }, fleet.SupervisorRejected, "not ready in time"},
		{"it blocks no attack", "1.2.6", func(*fleet.Assignment) { m.wants("open1.2.6") }, fleet.SupervisorRejected, "an attack"},
		{"it answers no client", "1.2.9", func(*fleet.Assignment) { m.wants("mute1.2.9") }, fleet.SupervisorReverted, "nobody answers clients at https"},
		{"it does not reach the control plane, which is there", "1.2.7", func(*fleet.Assignment) { m.wants("deaf1.2.7") }, fleet.SupervisorReverted, "does not reach"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			a := fleet.Assignment{Release: tt.version, Digest: m.released(tt.version), Step: fleet.StepSwitch, Probation: 1}
			tt.prepare(&a)
			m.hears(m.order(a))
			if r := m.reaches(tt.state); !strings.Contains(r.Reason, tt.says) || r.Release != "1.1.0" {
				t.Errorf("the host reports %+v", r)
			}
			m.serves("1.1.0")
		})
	}
	t.Run("it crashes on probation", func(t *testing.T) {
		m.hears(m.order(fleet.Assignment{Release: "1.2.8", Digest: m.released("1.2.8"), Step: fleet.StepSwitch, Probation: 60}))
		m.reaches(fleet.SupervisorProbation)
		m.serves("1.2.8")
		if _, err := m.get("/crash"); err == nil {
			t.Fatal("the worker did not crash")
		}
		m.reaches(fleet.SupervisorReverted)
		m.serves("1.1.0")
	})
}

// An older release cannot list the newer one that it is to follow on the way back.
func TestTheWayBackOverAMinorLineIsOneStep(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digests := map[string]fleet.Digest{}
	for version, follows := range map[string]string{"1.1.4": "1.1.*", "1.2.8": "1.1.*", "1.2.9": "1.2.*", "1.3.0": "1.2.*"} {
		b, _ := program(t, version)
		digests[version] = m.plane.publisher.Release(version, b, follows)
	}
	for _, step := range []struct {
		release string
		state   fleet.SupervisorState
	}{
		{"1.2.8", fleet.SupervisorCommitted},
		{"1.3.0", fleet.SupervisorCommitted},
		{"1.1.4", fleet.SupervisorRejected}, // nobody let 1.3.0 follow it
		{"1.2.8", fleet.SupervisorCommitted},
		{"1.1.4", fleet.SupervisorRejected}, // 1.2.8 may follow it, and did not
		{"1.3.0", fleet.SupervisorCommitted},
		{"1.2.9", fleet.SupervisorCommitted}, // what the others of the group ran
		{"1.1.4", fleet.SupervisorRejected},
		{"1.3.0", fleet.SupervisorCommitted},
	} {
		m.hears(m.order(fleet.Assignment{Release: step.release, Digest: digests[step.release], Step: fleet.StepSwitch, Probation: 1}))
		if r := m.reaches(step.state); step.state == fleet.SupervisorRejected && !strings.Contains(r.Reason, "may not follow") {
			t.Errorf("the host reports %+v", r)
		}
	}
	m.plane.publisher.Withdraw("1.2.9")
	m.hears(m.order(fleet.Assignment{Release: "1.2.9", Digest: digests["1.2.9"], Step: fleet.StepSwitch}))
	if r := m.reaches(fleet.SupervisorRejected); !strings.Contains(r.Reason, "1.2.9") {
		t.Errorf("the host reports %+v", r)
	}
}

func TestByWhatExpiredAHostOnlyGoesBack(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digests := map[string]fleet.Digest{}
	for _, version := range []string{"1.1.0", "1.1.1", "1.1.2"} {
		digests[version] = m.released(version)
		m.hears(m.order(fleet.Assignment{Release: version, Digest: digests[version], Step: fleet.StepStage}))
		m.reaches(fleet.SupervisorStaged)
	}
	takes := func(version string, state fleet.SupervisorState) fleet.SupervisorReport {
		t.Helper()
		m.hears(m.order(fleet.Assignment{Release: version, Digest: digests[version], Step: fleet.StepSwitch, Probation: 1}))
		return m.reaches(state)
	}
	takes("1.1.0", fleet.SupervisorCommitted)
	takes("1.1.1", fleet.SupervisorCommitted)
	m.plane.publisher.Freeze()
	takes("1.1.2", fleet.SupervisorCommitted) // for three days, what the host heard last counts
	m.ages()
	if r := takes("1.1.0", fleet.SupervisorRejected); !strings.Contains(r.Reason, "expired") {
		t.Errorf("the host reports %+v", r)
	}
	takes("1.1.1", fleet.SupervisorCommitted)
	m.serves("1.1.1")
}

// ages has what the host believes of releases expire.
func (m *managed) ages() {
	m.t.Helper()
	path := filepath.Join(m.dir, "data", "updates", "trusted.json")
	b, err := os.ReadFile(path)
	var believed map[string]any
	if err == nil {
		err = json.Unmarshal(b, &believed)
	}
	if err != nil {
		m.t.Fatal(err)
	}
	text, _ := believed["timestamp"].(string)
	timestamp, err := base64.StdEncoding.DecodeString(text)
	if err == nil {
		believed["timestamp"] = regexp.MustCompile(`"expires":"\d+`).ReplaceAll(timestamp, []byte(`"expires":"2001`))
		b, err = json.Marshal(believed)
	}
	if err == nil {
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		m.t.Fatal(err)
	}
}

func TestLosingTheControlPlaneIsNoReasonToGoBack(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	digest := m.released("1.1.0")
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepStage}))
	m.reaches(fleet.SupervisorStaged)
	m.wants("deaf1.1.0")
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: digest, Step: fleet.StepSwitch, Probation: 1}))
	m.reaches(fleet.SupervisorProbation)
	m.plane.mu.Lock()
	m.plane.gone = true
	m.plane.mu.Unlock()
	m.reaches(fleet.SupervisorCommitted)
	m.serves("1.1.0")
}

func TestAfterThePowerWentOnProbationTheReleaseBeforeRuns(t *testing.T) {
	m, p := newManaged(t)
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: m.released("1.1.0"), Step: fleet.StepSwitch, Probation: 60}))
	m.reaches(fleet.SupervisorProbation)
	late := m.order(fleet.Assignment{Release: "1.1.0", Digest: m.released("1.2.0"), Step: fleet.StepStage}) // nobody hears it
	m.generation--
	if err := p.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-p.exited
	p = m.supervise()
	m.serves("")
	m.reaches(fleet.SupervisorReverted)
	m.generation += 2
	m.hears(m.order(fleet.Assignment{Step: fleet.StepCancel}))
	m.reaches("")
	m.hears(late)
	eventually(t, "an assignment of who led before is refused", func() bool { return strings.Contains(p.text(), "a later one was seen") })
}

func TestASupervisorThatHearsNothingAsksItself(t *testing.T) {
	t.Parallel()
	m, _ := newManaged(t)
	m.serves("")
	m.plane.mu.Lock()
	m.plane.orders = m.order(fleet.Assignment{Release: "1.1.0", Digest: m.released("1.1.0"), Step: fleet.StepSwitch})
	m.plane.mu.Unlock()
	if err := os.Remove(filepath.Join(m.dir, "heard")); err != nil {
		t.Fatal(err)
	}
	m.reaches(fleet.SupervisorCommitted)
	m.serves("1.1.0")
}

func TestAWithdrawnReleaseServesOnAndDoesNotStartAgain(t *testing.T) {
	t.Parallel()
	m, p := newManaged(t)
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: m.released("1.1.0"), Step: fleet.StepSwitch}))
	m.reaches(fleet.SupervisorCommitted)
	m.plane.publisher.Withdraw("1.1.0")
	eventually(t, "the host hears of it", func() bool {
		var j releases.Journal
		b, err := os.ReadFile(filepath.Join(m.dir, "data", "releases", "journal.json"))
		return err == nil && json.Unmarshal(b, &j) == nil && len(j.Withdrawn) == 1
	})
	m.serves("1.1.0")
	if err := p.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	m.serves("")
	if r := m.reaches(fleet.SupervisorReverted); !strings.Contains(r.Reason, "was withdrawn") {
		t.Errorf("the host reports %+v", r)
	}
}
