package supervisor_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// supervisorVariable says which release a supervisor is of.
const supervisorVariable = "EDGEFLEET_TEST_SUPERVISOR"

// releasedWhole publishes a release with a supervisor, which is a shell's command.
func (m *managed) releasedWhole(version, supervisor string) fleet.Digest {
	m.t.Helper()
	worker, p := program(m.t, version)
	b := fmt.Appendf(nil, "#!/bin/sh\n%s\n", supervisor)
	p.Supervisor = &fleet.Content{Digest: fleet.DigestOf(b), Size: int64(len(b))}
	return m.plane.publisher.Publish(fleet.NodeRelease{
		Version: version, UpgradesFrom: []string{"1.1.*"}, Binaries: map[string]fleet.Binaries{runtime.GOOS + "/" + runtime.GOARCH: p},
	}, worker, b)
}

func TestASupervisorIsReplacedAndItsWorkerServesOn(t *testing.T) {
	t.Parallel()
	m, p := newManaged(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, version := range []string{"1.1.0", "1.1.1"} {
		digest := m.releasedWhole(version, "export "+supervisorVariable+"="+version+"\nexec "+self+` "$@"`)
		m.hears(m.order(fleet.Assignment{Release: version, Digest: digest, Step: fleet.StepSwitch}))
		m.reaches(fleet.SupervisorCommitted)
		worker := m.pid()
		eventually(t, "the supervisor of "+version+" runs", func() bool {
			b, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.Process.Pid))
			return err == nil && strings.Contains(string(b), supervisorVariable+"="+version)
		})
		if again := m.pid(); again != worker {
			t.Errorf("worker %d serves in place of %d", again, worker)
		}
	}
	// It waits for the worker that it did not start.
	m.hears(m.order(fleet.Assignment{Release: "1.1.2", Digest: m.released("1.1.2"), Step: fleet.StepSwitch}))
	m.reaches(fleet.SupervisorCommitted)
	m.serves("1.1.2")
	eventually(t, "the worker before has ended", func() bool { return strings.Contains(p.text(), `"worker ended" service=test release=1.1.1`) })
}

func TestAReleaseWhoseSupervisorEndsAtOnceIsGivenUp(t *testing.T) {
	t.Parallel()
	m, p := newManaged(t)
	m.hears(m.order(fleet.Assignment{Release: "1.1.0", Digest: m.released("1.1.0"), Step: fleet.StepSwitch}))
	m.reaches(fleet.SupervisorCommitted)
	m.hears(m.order(fleet.Assignment{Release: "1.1.1", Digest: m.releasedWhole("1.1.1", "exit 3"), Step: fleet.StepSwitch}))
	<-p.exited
	m.supervise() // as systemd does
	m.serves("1.1.0")
	m.reaches(fleet.SupervisorReverted)
}

func TestSystemdIsToldWhenAWorkerServes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	t.Setenv("NOTIFY_SOCKET", path)
	h := newHost(t, "127.0.0.1:1").enrolled()
	h.supervise()
	b := make([]byte, 64)
	n, err := l.Read(b)
	if err != nil || string(b[:n]) != "READY=1" {
		t.Errorf("told %q, %v", b[:n], err)
	}
	h.pid()
}

func TestSocketsThatSystemdHoldsAreNotBoundAnew(t *testing.T) {
	h := newHost(t, "127.0.0.1:1", "drain_timeout: 1s").enrolled()
	l, err := net.Listen("tcp", h.http)
	if err != nil {
		t.Fatal(err)
	}
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		t.Fatalf("a listener of type %T", l)
	}
	f, err := tcp.File()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/bin/sh", "-c", `LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=http exec "$0" "$@"`, os.Args[0], h.cfg)
	cmd.ExtraFiles = []*os.File{f}
	h.start(cmd)
	if err := l.Close(); err != nil { // else it is this process that connections wait for
		t.Fatal(err)
	}
	h.pid()
}
