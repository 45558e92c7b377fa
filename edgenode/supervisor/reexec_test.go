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

// supervisorEnv identifies the release of a supervisor process.
const supervisorEnv = "EDGEFLEET_TEST_SUPERVISOR"

// publishWithSupervisor publishes a release whose supervisor is the given shell command.
func (m *managed) publishWithSupervisor(version, supervisor string) fleet.Digest {
	m.t.Helper()
	worker, p := workerScript(m.t, version)
	b := fmt.Appendf(nil, "#!/bin/sh\n%s\n", supervisor)
	p.Supervisor = &fleet.Content{Digest: fleet.DigestOf(b), Size: int64(len(b))}
	return m.plane.publisher.Publish(fleet.NodeRelease{
		Version: version, UpgradesFrom: []string{"1.1.*"},
		Binaries: map[string]fleet.Binaries{runtime.GOOS + "/" + runtime.GOARCH: p},
	}, worker, b)
}

func TestReexec_PreservesWorker(t *testing.T) {
	t.Parallel()
	m, p := newManaged(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, version := range []string{"1.1.0", "1.1.1"} {
		digest := m.publishWithSupervisor(version, "export "+supervisorEnv+"="+version+"\nexec "+self+` "$@"`)
		m.deliver(m.assignment(fleet.Assignment{Release: version, Digest: digest, Step: fleet.StepSwitch}))
		m.waitState(fleet.SupervisorCommitted)
		worker := m.pid()
		eventually(t, "the supervisor of "+version+" is running", func() bool {
			b, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.Process.Pid))
			return err == nil && strings.Contains(string(b), supervisorEnv+"="+version)
		})
		if again := m.pid(); again != worker {
			t.Errorf("worker PID = %d, want %d", again, worker)
		}
	}
	// The supervisor must reap the worker that it adopted.
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.2", Digest: m.publish("1.1.2"), Step: fleet.StepSwitch}))
	m.waitState(fleet.SupervisorCommitted)
	m.waitServing("1.1.2")
	eventually(t, "the previous worker has exited", func() bool {
		return strings.Contains(p.logs(), "\"worker exited\" service=test release=1.1.1")
	})
}

func TestReexec_RollsBackIfSupervisorExits(t *testing.T) {
	t.Parallel()
	m, p := newManaged(t)
	m.deliver(m.assignment(fleet.Assignment{Release: "1.1.0", Digest: m.publish("1.1.0"), Step: fleet.StepSwitch}))
	m.waitState(fleet.SupervisorCommitted)
	m.deliver(m.assignment(fleet.Assignment{
		Release: "1.1.1", Digest: m.publishWithSupervisor("1.1.1", "exit 3"), Step: fleet.StepSwitch,
	}))
	<-p.exited
	m.supervise() // as systemd would
	m.waitServing("1.1.0")
	m.waitState(fleet.SupervisorReverted)
}

func TestSystemd_NotifiesReady(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	t.Setenv("NOTIFY_SOCKET", path)
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	h.supervise()
	b := make([]byte, 64)
	n, err := l.Read(b)
	if err != nil || string(b[:n]) != "READY=1" {
		t.Errorf("got %q, %v, want READY=1", b[:n], err)
	}
	h.pid()
}

func TestSystemd_SocketActivation(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1", "drain_timeout: 1s").enrolled()
	l, err := net.Listen("tcp", h.http)
	if err != nil {
		t.Fatal(err)
	}
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		t.Fatalf("unexpected listener type %T", l)
	}
	f, err := tcp.File()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/bin/sh", "-c", `LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=http exec "$0" "$@"`, os.Args[0], h.cfg)
	cmd.ExtraFiles = []*os.File{f}
	h.start(cmd)
	if err := l.Close(); err != nil { // otherwise this process would keep the socket open
		t.Fatal(err)
	}
	h.pid()
}
