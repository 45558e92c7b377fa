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
	"github.com/edgefleet/edgefleet/loadtest/visitors"
)

// supervised is an edge host with its real programs.
type supervised struct {
	t           *testing.T
	plane       *plane
	https, http string
	// programs is where its programs are.
	programs string
	process  *exec.Cmd

	mu  sync.Mutex
	log bytes.Buffer
}

// Write takes the log of the programs.
func (s *supervised) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(b)
}

func (s *supervised) text() string {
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

// freePort is one of an address that no connection or server of the tests gets by chance.
func freePort(t *testing.T) string {
	l := must[net.Listener](t)(net.Listen("tcp", testenv.LoopbackIP()+":0"))
	defer func() { _ = l.Close() }()
	return l.Addr().String()
}

// supervise starts a host that sends the site to origin, and waits until it does.
func supervise(t *testing.T, origin string, extra ...string) *supervised {
	t.Helper()
	dir := t.TempDir()
	s := &supervised{t: t, programs: build(t), plane: newPlane(t, filepath.Join(dir, "identity"), origin), https: freePort(t), http: freePort(t)}
	cfg := filepath.Join(dir, "edge.yaml")
	text := fmt.Sprintf("data_dir: %s\naddresses: [192.0.2.1]\ncontrol_plane: [%q]\nhttp_listen: %q\nhttps_listen: %q\nadmin_listen: \"off\"\nleave_dns: 0s\npoll_interval: 1s\n%s\n",
		dir, s.plane.Listener.Addr(), s.http, s.https, strings.Join(extra, "\n"))
	if err := os.WriteFile(cfg, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s.process = exec.Command(filepath.Join(s.programs, "edgesupervisor"), "run", "--config", cfg)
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
			t.Log(s.text())
		}
	})
	(&running{t: t, roots: s.plane.roots, https: s.https}).converges()
	return s
}

// swap has a new worker take over.
func (s *supervised) swap() {
	s.t.Helper()
	const ready = "worker is ready"
	before := strings.Count(s.text(), ready)
	if err := s.process.Process.Signal(syscall.SIGHUP); err != nil {
		s.t.Fatal(err)
	}
	deadline := time.Now().Add(time.Minute)
	for strings.Count(s.text(), ready) == before {
		if time.Now().After(deadline) {
			s.t.Fatal("no worker takes over")
		}
		<-time.After(10 * time.Millisecond)
	}
}

// shop is an origin for visitors, and for those who look whether the site is there.
func shop() http.Handler {
	visited := visitors.Origin()
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && r.Header.Get("Upgrade") == "" {
			_, _ = fmt.Fprint(rw, "origin saw ", r.URL.Path)
			return
		}
		visited.ServeHTTP(rw, r)
	})
}

// visit has visitors use the site; failures are told when they leave.
func (s *supervised) visit() (leave func()) {
	crowd := visitors.Start(context.WithoutCancel(s.t.Context()), visitors.Site{Host: string(site), Nodes: []string{s.https}, Roots: s.plane.roots, Rate: 100})
	return func() {
		s.t.Helper()
		for _, o := range crowd.Stop() {
			s.t.Logf("%s: %d, %d closed with 1001 when a worker had to end", o.Kind, o.Done, o.GoingAway)
			if o.Failed > 0 || o.Done == 0 {
				s.t.Errorf("%s: %d of %d failed: %v", o.Kind, o.Failed, o.Failed+o.Done, o.FirstError)
			}
		}
	}
}

// resumes makes a TLS session and reports whether it is an earlier one of the cache.
func (s *supervised) resumes(sessions tls.ClientSessionCache) bool {
	s.t.Helper()
	conn := must[*tls.Conn](s.t)(tls.Dial("tcp", s.https, &tls.Config{RootCAs: s.plane.roots, ServerName: string(site), ClientSessionCache: sessions, NextProtos: []string{"http/1.1"}}))
	defer func() { _ = conn.Close() }()
	// The ticket comes with the answer.
	if _, err := fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\nUser-Agent: test\r\nAccept: */*\r\nConnection: close\r\n\r\n", site); err != nil {
		s.t.Fatal(err)
	}
	if b, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(b), "HTTP/1.1 200") {
		s.t.Fatalf("%v %.100q", err, b)
	}
	return conn.ConnectionState().DidResume
}

func TestWorkersTakeOverFromEachOtherWithoutAFailedRequest(t *testing.T) {
	swaps := 5
	if testing.Short() {
		swaps = 2
	}
	origin := httptest.NewServer(shop())
	t.Cleanup(origin.Close)
	s := supervise(t, origin.URL, "drain_timeout: 4s")
	sessions := tls.NewLRUClientSessionCache(1)
	if s.resumes(sessions) {
		t.Fatal("the first session is an earlier one")
	}
	leave := s.visit()
	for range swaps {
		s.swap()
	}
	if !s.resumes(sessions) {
		t.Error("a session of the first worker does not resume at the last one")
	}
	leave()
	if strings.Contains(s.text(), "did not drain in time") {
		t.Error("a worker had to be killed")
	}
}
