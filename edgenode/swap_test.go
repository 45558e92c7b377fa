package edgenode_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
)

// supervised is a node that runs the real binaries.
type supervised struct {
	t           *testing.T
	plane       *fakeControlPlane
	https, http string
	// binDir is the directory of its binaries.
	binDir  string
	process *exec.Cmd

	mu  sync.Mutex
	log bytes.Buffer
}

// Write captures the binaries' log output.
func (s *supervised) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(b)
}

func (s *supervised) logs() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.String()
}

// binaries is the directory of the edge binaries. The first test that needs them builds them.
var (
	binaries      string
	buildBinaries = sync.OnceValue(func() error { return testenv.Build(context.Background(), binaries, "./cmd/...") })
)

func TestMain(m *testing.M) {
	var err error
	if binaries, err = os.MkdirTemp("", "edgefleet-edgenode-"); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer func() { _ = os.RemoveAll(binaries) }()
	m.Run()
}

// build returns the directory of the edge binaries.
func build(t *testing.T) string {
	t.Helper()
	if err := buildBinaries(); err != nil {
		t.Fatal(err)
	}
	return binaries
}

// freePort returns a free port on a loopback address that no other test uses.
func freePort(t *testing.T) string {
	l := must[net.Listener](t)(net.Listen("tcp", testenv.LoopbackIP()+":0"))
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// supervise starts a node that routes the site to origin and waits until it is serving.
func supervise(t *testing.T, origin string, extra ...string) *supervised {
	t.Helper()
	dir := t.TempDir()
	s := &supervised{
		t: t, binDir: build(t), plane: newFakeControlPlane(t, filepath.Join(dir, "identity"), origin),
		https: freePort(t), http: freePort(t),
	}
	cfg := filepath.Join(dir, "edge.yaml")
	logs := fmt.Sprintf("data_dir: %s\naddresses: [192.0.2.1]\ncontrol_plane: [%q]\nhttp_listen: %q\nhttps_listen: %q\nadmin_listen: \"off\"\ndns_drain_delay: 0s\npoll_interval: 1s\n%s\n",
		dir, s.plane.Listener.Addr(), s.http, s.https, strings.Join(extra, "\n"))
	if err := os.WriteFile(cfg, []byte(logs), 0o600); err != nil {
		t.Fatal(err)
	}
	s.process = exec.Command(filepath.Join(s.binDir, "edgesupervisor"), "run", "--config", cfg)
	s.process.Stdout, s.process.Stderr = s, s
	if err := s.process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = s.process.Process.Signal(syscall.SIGTERM)
		if err := s.process.Wait(); err != nil {
			t.Error(err)
		}
		if t.Failed() {
			t.Log(s.logs())
		}
	})
	(&testWorker{t: t, roots: s.plane.roots, https: s.https}).waitServing()
	return s
}

// swap replaces the worker and waits for the takeover.
func (s *supervised) swap() {
	s.t.Helper()
	const ready = "worker is ready"
	before := strings.Count(s.logs(), ready)
	if err := s.process.Process.Signal(syscall.SIGHUP); err != nil {
		s.t.Fatal(err)
	}
	poller := testenv.Poller{Timeout: time.Minute, Interval: 10 * time.Millisecond}
	poller.Eventually(s.t, "the new worker is ready", func() bool { return strings.Count(s.logs(), ready) != before })
}

// shop returns an origin handler for both generated load and availability checks.
func shop() http.Handler {
	generated := loadgen.Origin()
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && r.Header.Get("Upgrade") == "" {
			_, _ = fmt.Fprint(rw, "origin saw ", r.URL.Path)
			return
		}
		generated.ServeHTTP(rw, r)
	})
}

// startLoad sends traffic to the site. The returned function stops it and reports failures.
func (s *supervised) startLoad() (stopLoad func()) {
	load := loadgen.Start(context.WithoutCancel(s.t.Context()),
		loadgen.Site{Host: string(site), Nodes: []string{s.https}, Roots: s.plane.roots, Rate: 100})
	return func() {
		s.t.Helper()
		for _, o := range load.Stop() {
			s.t.Logf("%s: %d done, %d closed with 1001 by an exiting worker", o.Kind, o.Done, o.GoingAway)
			if o.Failed > 0 || o.Done == 0 {
				s.t.Errorf("%s: %d of %d failed: %v", o.Kind, o.Failed, o.Failed+o.Done, o.FirstError)
			}
		}
	}
}

// resumes makes a TLS connection and reports whether it resumed a cached session.
func (s *supervised) resumes(sessions tls.ClientSessionCache) bool {
	s.t.Helper()
	conn := must[*tls.Conn](s.t)(tls.Dial("tcp",
		s.https, &tls.Config{
			RootCAs: s.plane.roots, ServerName: string(site), ClientSessionCache: sessions, NextProtos: []string{"http/1.1"},
		}))
	defer func() { _ = conn.Close() }()
	// The session ticket arrives with the response.
	if _, err := fmt.Fprintf(conn,
		"GET / HTTP/1.1\r\nHost: %s\r\nUser-Agent: test\r\nAccept: */*\r\nConnection: close\r\n\r\n", site); err != nil {
		s.t.Fatal(err)
	}
	if b, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(b), "HTTP/1.1 200") {
		s.t.Fatalf("unexpected response: %v %.100q", err, b)
	}
	return conn.ConnectionState().DidResume
}

func TestWorkerSwap_NoFailedRequests(t *testing.T) {
	swaps := 5
	if testing.Short() {
		swaps = 2
	}
	origin := httptest.NewServer(shop())
	t.Cleanup(origin.Close)
	s := supervise(t, origin.URL, "drain_timeout: 4s")
	sessions := tls.NewLRUClientSessionCache(1)
	if s.resumes(sessions) {
		t.Fatal("first connection resumed a session")
	}
	stopLoad := s.startLoad()
	for range swaps {
		s.swap()
	}
	if !s.resumes(sessions) {
		t.Error("session from the first worker did not resume on the last")
	}
	stopLoad()
	if strings.Contains(s.logs(), "did not drain in time") {
		t.Error("a worker was killed while draining")
	}
}
