// Package consultest runs a real Consul development agent on a unique loopback address for tests.
//
// Build the binary with 'make peers'. See testenv.Peer for the behavior when it is missing.
package consultest

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// startTimeout allows for a slow start on a busy machine.
const startTimeout = 60 * time.Second

// ManagementToken is the management token of a server started with WithACL.
const ManagementToken = "11111111-2222-3333-4444-555555555555"

// Server is a Consul development agent.
type Server struct {
	// Address is the address of the HTTP API.
	Address string
	// API is a client with the management token.
	API *api.Client

	t        testing.TB
	binary   string
	args     []string
	launcher *lifecycle.Launcher

	mu  sync.Mutex
	cmd *exec.Cmd
	log bytes.Buffer
}

// Start starts a server that is killed when the test ends. more is additional HCL configuration.
func Start(t testing.TB, more ...string) *Server {
	t.Helper()
	binary := findBinary(t)
	ip := fmt.Sprintf("127.%d.%d.%d", 164+rand.IntN(30), rand.IntN(256), 1+rand.IntN(250))
	s := &Server{t: t, binary: binary, Address: ip + ":8500", launcher: lifecycle.NewLauncher()}
	t.Cleanup(s.launcher.Close)
	s.args = []string{
		"agent", "-dev", "-log-level", "warn", "-node", "test", "-bind", ip, "-client", ip, "-dns-port", "8600",
		"-grpc-port", "-1", "-serf-wan-port", "-1",
		"-hcl", "disable_update_check = true",
	}
	for _, hcl := range more {
		s.args = append(s.args, "-hcl", hcl)
	}
	var err error
	if s.API, err = api.NewClient(&api.Config{Address: s.Address, Token: ManagementToken}); err != nil {
		t.Fatal(err)
	}
	s.Launch()
	t.Cleanup(s.Kill)
	return s
}

// WithACL returns the configuration for a default-deny ACL system.
func WithACL() string {
	return fmt.Sprintf(`acl { enabled = true default_policy = "deny" tokens { initial_management = %q agent = %q } }`,
		ManagementToken, ManagementToken)
}

// findBinary locates the Consul binary relative to the module root.
func findBinary(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			break
		}
		if dir == filepath.Dir(dir) {
			t.Fatal("go.mod not found in any parent directory")
		}
	}
	return testenv.Peer(t, filepath.Join(dir, ".tools", "consul"))
}

// Launch starts the server process. After Kill, it restarts the server with empty state.
func (s *Server) Launch() {
	s.t.Helper()
	s.mu.Lock()
	s.cmd = exec.Command(s.binary, s.args...)
	s.log.Reset()
	s.cmd.Stdout, s.cmd.Stderr = &s.log, &s.log
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	err := s.launcher.Start(s.cmd)
	s.mu.Unlock()
	if err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	for {
		leader, err := s.API.Status().LeaderWithQueryOptions((&api.QueryOptions{}).WithContext(ctx))
		if err == nil && leader != "" {
			return
		}
		if !retry.Sleep(ctx, 25*time.Millisecond) {
			s.Kill()
			s.t.Fatalf("Consul did not start (%v):\n%s", err, s.log.String())
		}
	}
}

// Kill terminates the server with SIGKILL.
func (s *Server) Kill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cmd == nil {
		return
	}
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait() // always reports the signal
	s.cmd = nil
}

// Pause suspends the server until Resume. It still accepts connections but does not respond.
func (s *Server) Pause() { s.signal(syscall.SIGSTOP) }

// Resume continues a paused server.
func (s *Server) Resume() { s.signal(syscall.SIGCONT) }

func (s *Server) signal(sig syscall.Signal) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.cmd.Process.Signal(sig); err != nil {
		s.t.Fatal(err)
	}
}

// Register registers a service without a health check.
func (s *Server) Register(id, name, address string, port int, tags ...string) {
	s.t.Helper()
	if err := s.API.Agent().ServiceRegister(&api.AgentServiceRegistration{
		ID: id, Name: name, Address: address, Port: port, Tags: tags,
	}); err != nil {
		s.t.Fatal(err)
	}
}

// Deregister removes a service.
func (s *Server) Deregister(id string) {
	s.t.Helper()
	if err := s.API.Agent().ServiceDeregister(id); err != nil {
		s.t.Fatal(err)
	}
}

// Health returns the status of each instance of a service (passing, warning, critical or maintenance), by member or
// node ID.
func (s *Server) Health(service string) map[string]string {
	s.t.Helper()
	entries, _, err := s.API.Health().Service(service, "", false, nil)
	if err != nil {
		return nil
	}
	out := map[string]string{}
	for _, e := range entries {
		out[e.Service.Meta["edgefleet_object"]] = e.Checks.AggregatedStatus()
	}
	return out
}
