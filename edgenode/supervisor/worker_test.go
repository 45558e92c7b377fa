package supervisor_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// testNode is a node's directory and configuration file.
type testNode struct {
	t              *testing.T
	dir, http, cfg string
}

// newTestNode configures a node on a free port of a loopback address that no other test uses. control is the member
// address.
func newTestNode(t *testing.T, control string, extra ...string) *testNode {
	t.Helper()
	l, err := net.Listen("tcp", testenv.LoopbackIP()+":0")
	if err != nil {
		t.Fatal(err)
	}
	h := &testNode{t: t, dir: t.TempDir(), http: l.Addr().String()}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	h.cfg = filepath.Join(h.dir, "edge.yaml")
	text := fmt.Sprintf("data_dir: %s/data\naddresses: [192.0.2.1]\ncontrol_plane: [%q]\nhttp_listen: %q\nhttps_listen: 127.0.0.1:0\nadmin_listen: \"off\"\ndns_drain_delay: 0s\nworker: %s\n%s\n",
		h.dir, control, h.http, self, strings.Join(extra, "\n"))
	if err := os.WriteFile(h.cfg, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return h
}

// enrolled gives the node an identity without running a control plane.
func (h *testNode) enrolled() *testNode {
	h.t.Helper()
	return h.enrolledBy(newFakeControlPlane(h.t))
}

func (h *testNode) enrolledBy(p *fakeControlPlane) *testNode {
	h.t.Helper()
	dir := filepath.Join(h.dir, "data", "identity")
	keys, err := identity.NewKeys(dir)
	if err != nil {
		h.t.Fatal(err)
	}
	if err := identity.Save(dir, keys, p.certify(publicKey(h.t, keys.KeyPEM), time.Now())); err != nil {
		h.t.Fatal(err)
	}
	return h
}

// process is a supervisor subprocess.
type process struct {
	*exec.Cmd
	t      *testing.T
	mu     sync.Mutex
	log    bytes.Buffer
	exited chan struct{}
}

func (p *process) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(b)
}

func (p *process) logs() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

func (h *testNode) supervise() *process {
	h.t.Helper()
	return h.start(exec.Command(os.Args[0], h.cfg))
}

func (h *testNode) start(supervisor *exec.Cmd) *process {
	h.t.Helper()
	p := &process{Cmd: supervisor, t: h.t, exited: make(chan struct{})}
	p.Env = append(os.Environ(), roleEnv+"=supervisor")
	p.Stdout, p.Stderr = p, p
	p.WaitDelay = time.Second
	if err := p.Start(); err != nil {
		h.t.Fatal(err)
	}
	go func() {
		_ = p.Wait()
		close(p.exited)
	}()
	h.t.Cleanup(func() {
		_ = p.Process.Signal(syscall.SIGTERM)
		select {
		case <-p.exited:
		case <-time.After(20 * time.Second):
			h.t.Error("timed out waiting for the supervisor to exit")
			_ = p.Process.Kill()
		}
		if h.t.Failed() {
			h.t.Log(p.logs())
		}
	})
	return p
}

// get requests path from the worker and returns the response body.
func (h *testNode) get(path string) (string, error) {
	client := &http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, "http://"+h.http+path, nil)
	if err != nil {
		return "", err
	}
	res, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	return strings.TrimSpace(string(b)), err
}

// pid waits until a worker responds and returns its process ID.
func (h *testNode) pid() int {
	h.t.Helper()
	var pid int
	eventually(h.t, "a worker responds", func() bool {
		text, err := h.get("/")
		if err == nil {
			pid, err = strconv.Atoi(text)
		}
		return err == nil
	})
	return pid
}

var eventually = testenv.Poller{Timeout: 30 * time.Second, Interval: 20 * time.Millisecond}.Eventually

func alive(pid int) bool { return syscall.Kill(pid, 0) == nil }

func (h *testNode) has(file string) bool {
	_, err := os.Stat(filepath.Join(h.dir, file))
	return err == nil
}

func TestRun_QueuesConnectionsDuringRestart(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	p := h.supervise()
	first := h.pid()
	hold := filepath.Join(h.dir, "hold")
	if err := os.WriteFile(hold, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := h.get("/crash"); err == nil {
		t.Fatal("the worker did not crash")
	}
	eventually(t, "the worker fails to restart", func() bool { return strings.Count(p.logs(), "held down") >= 2 })
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", h.http)
	if err != nil {
		t.Fatalf("the socket is closed while no worker runs: %v", err)
	}
	defer func() { _ = conn.Close() }()
	if _, err := io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(hold); err != nil {
		t.Fatal(err)
	}
	if err := conn.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	resp, err := io.ReadAll(conn)
	if err != nil || !strings.Contains(string(resp), "200 OK") {
		t.Fatalf("response %q, %v", resp, err)
	}
	if second := h.pid(); second == first {
		t.Errorf("worker %d was not replaced", second)
	}
}

func TestRun_SIGTERMDrains(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	p := h.supervise()
	pid := h.pid()
	if err := p.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	select {
	case <-p.exited:
	case <-time.After(20 * time.Second):
		t.Fatal("timed out waiting for the supervisor to exit")
	}
	if code := p.ProcessState.ExitCode(); code != 0 || alive(pid) || !h.has("drained") {
		t.Errorf("exit code %d, worker alive %t, drained %t", code, alive(pid), h.has("drained"))
	}
}

func TestRun_WorkerDrainsIfSupervisorDies(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	p := h.supervise()
	pid := h.pid()
	if err := p.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-p.exited
	eventually(t, "the worker exits", func() bool { return h.has("drained") })
	// A new supervisor can take over the directory and the port.
	h.supervise()
	if again := h.pid(); again == pid {
		t.Errorf("old worker %d is still serving", again)
	}
}

func TestRun_RejectsSecondSupervisor(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	h.supervise()
	h.pid()
	err := h.run(t.Context(), "")
	if err == nil || !strings.Contains(err.Error(), "another edgesupervisor (process ") ||
		fleet.KindOf(err).Name != "conflict" {
		t.Errorf("got %v", err)
	}
}

// A FIFO can be locked but not written, like a file on a full disk.
func TestRun_UnwritableLockFile(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	if err := syscall.Mkfifo(filepath.Join(h.dir, "data", "supervisor.lock"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.supervise()
	h.pid()
}

func TestListen_ReportsPortHolder(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1", "drain_timeout: 1s").enrolled()
	l, err := net.Listen("tcp", h.http)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	err = h.run(t.Context(), "")
	// This process has the port and is also the worker binary, so the supervisor waits for the drain timeout first.
	if err == nil ||
		!strings.Contains(err.Error(), "http_listen: "+h.http+" is in use by process "+strconv.Itoa(os.Getpid())) {
		t.Errorf("got %v", err)
	}
}

// A socket in transit between processes has no visible owner, like that of an exiting process.
func TestListen_WaitsForUnknownHolder(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1").enrolled()
	l, err := net.Listen("tcp", h.http)
	if err != nil {
		t.Fatal(err)
	}
	f, err := l.(*net.TCPListener).File() //nolint:forcetypeassert // a TCP listener
	if err != nil {
		t.Fatal(err)
	}
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(syscall.Sendmsg(pair[0], []byte{0}, syscall.UnixRights(int(f.Fd())), nil, 0), f.Close(),
		l.Close()); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(300*time.Millisecond, func() { _ = errors.Join(syscall.Close(pair[0]), syscall.Close(pair[1])) })
	h.supervise()
	h.pid()
}

func TestRun_MissingWorker(t *testing.T) {
	h := newTestNode(t, "127.0.0.1:1")
	b, err := os.ReadFile(h.cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(h.cfg, bytes.ReplaceAll(b, []byte("worker: "), []byte("worker: /none")), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := h.run(context.Background(), ""); err == nil || !strings.Contains(err.Error(), "is not an executable") {
		t.Errorf("got %v", err)
	}
}
