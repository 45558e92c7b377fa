package clients_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// timeout limits the start of the fleet and each client operation. It only ends tests that hang.
const timeout = 2 * time.Minute

// edge is the shared fleet.
type edge struct {
	devfleet.Ready
	// address is the node's HTTPS listener.
	address string
	hosts   atomic.Int32
}

var (
	// workDir holds the binaries and the fleet's data.
	workDir string
	// stopFleet is replaced once the fleet has been started.
	stopFleet   = func() error { return nil }
	sharedFleet = sync.OnceValues(startFleet)
)

func TestMain(m *testing.M) {
	var err error
	code := 1
	if workDir, err = os.MkdirTemp("", "edgefleet-clients-"); err == nil {
		code = m.Run()
		err = errors.Join(stopFleet(), os.RemoveAll(workDir))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

func startFleet() (*edge, error) {
	err := testenv.Build(context.Background(), workDir, "../../cmd/devfleet",
		"../../../controlplane/cmd/controlplane", "../../../controlplane/cmd/fleetctl",
		"../../../edgenode/cmd/edgenode", "../../../edgenode/cmd/edgesupervisor")
	if err != nil {
		return nil, err
	}
	block, err := testenv.AddressBlock()
	if err != nil {
		return nil, err
	}
	readyFile := filepath.Join(workDir, "ready.json")
	p, err := localfleet.Start(localfleet.Command{
		Name: "devfleet", Path: filepath.Join(workDir, "devfleet"), LogFile: filepath.Join(workDir, "devfleet.log"),
		Args: []string{
			"up", "--short", "--members", "1", "--nodes", "1",
			"--dir", filepath.Join(workDir, "fleet"), "--ready-file", readyFile, "--address-block", block,
		},
	})
	if err != nil {
		return nil, err
	}
	stopFleet = func() error {
		defer p.Kill()
		if p.Alive() != nil || p.Signal(syscall.SIGTERM) != nil || !p.WaitTimeout(timeout) || p.Wait() != nil {
			return fmt.Errorf("devfleet did not stop cleanly; %s", p.Tail())
		}
		return nil
	}
	var b []byte
	testenv.Poller{Timeout: timeout, Interval: 50 * time.Millisecond}.Poll(func() bool {
		b, err = os.ReadFile(readyFile)
		return err == nil || !p.Running()
	})
	if err != nil {
		return nil, fmt.Errorf("devfleet is not ready; %s", p.Tail())
	}
	e := &edge{}
	if err := json.Unmarshal(b, &e.Ready); err != nil {
		return nil, err
	}
	e.address = localfleet.HostPort(e.Edges[0].Address, e.Edges[0].HTTPSPort)
	return e, nil
}

// useFleet returns the shared fleet, which the first caller starts.
func useFleet(t *testing.T) *edge {
	t.Helper()
	if testing.Short() {
		t.Skip("starts a fleet: run 'make test-peers'")
	}
	e, err := sharedFleet()
	must(t, err)
	return e
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs programs in a temporary directory, without the user's configuration.
type shell struct {
	t   *testing.T
	dir string
	env []string
}

func newShell(t *testing.T, env ...string) shell {
	t.Helper()
	dir := t.TempDir()
	return shell{t, dir, append(env, "PATH="+os.Getenv("PATH"), "HOME="+dir)}
}

// try returns the program's standard output. The error includes its standard error.
func (s shell) try(program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Env, cmd.Stderr, cmd.WaitDelay = s.dir, s.env, &stderr, time.Second
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %w\n%s", filepath.Base(program), strings.Join(args, " "), err, &stderr)
	}
	return string(out), err
}

func (s shell) run(program string, args ...string) string {
	s.t.Helper()
	out, err := s.try(program, args...)
	must(s.t, err)
	return out
}

func (s shell) write(name string, content []byte) {
	s.t.Helper()
	path := filepath.Join(s.dir, name)
	must(s.t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(s.t, os.WriteFile(path, content, 0o600))
}

func (s shell) read(name string) []byte {
	s.t.Helper()
	b, err := os.ReadFile(filepath.Join(s.dir, name))
	must(s.t, err)
	return b
}

func fleetctl() string { return filepath.Join(workDir, "fleetctl") }

// tenantShell returns a shell in which fleetctl acts as the tenant.
func (e *edge) tenantShell(t *testing.T) shell {
	t.Helper()
	return newShell(t, "FLEETCTL_ADDR="+e.Members[0].API, "FLEETCTL_TOKEN="+e.TenantToken, "FLEETCTL_CACERT="+e.CACert)
}

// addHost protects origin as a customer would, and returns the new host's name once it is active. Without flags, the
// host has the default settings, which include mode monitoring.
func (e *edge) addHost(t *testing.T, origin string, flags ...string) string {
	t.Helper()
	name := fmt.Sprintf("app%d.%s", e.hosts.Add(1), e.Host)
	sh := e.tenantShell(t)
	var host apiv1.HostView
	must(t, json.Unmarshal([]byte(sh.run(fleetctl(),
		append([]string{"host", "add", name, "--origin", origin, "-o", "json"}, flags...)...)), &host))
	dns := devfleet.Control{Dir: filepath.Join(workDir, "fleet")}
	for _, r := range host.Records {
		must(t, dns.SetRecords(t.Context(), devfleet.DNSChange{Name: r.Name, Type: r.Type, Values: []string{r.Value}}))
	}
	sh.run(fleetctl(), "host", "check", name)
	sh.run(fleetctl(), "host", "wait", name, "--timeout", "90s")
	return name
}

// serve starts an origin and returns its URL.
func serve(t *testing.T, h http.Handler) string {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func (e *edge) tlsConfig(t *testing.T, host string) *tls.Config {
	t.Helper()
	roots, err := os.ReadFile(e.ACMERoots)
	must(t, err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(roots)
	return &tls.Config{ServerName: host, RootCAs: pool, MinVersion: tls.VersionTLS12}
}

// clientShell returns a shell whose programs trust the fleet's CA and reach every HTTPS host at the node. A CONNECT
// tunnel stands in for DNS, which an unprivileged test cannot change. TLS is still between the client and the node.
func (e *edge) clientShell(t *testing.T, env ...string) shell {
	t.Helper()
	tunnel := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		node, err := new(net.Dialer).DialContext(r.Context(), "tcp", e.address)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer func() { _ = node.Close() }()
		conn, buffered, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
		var wg sync.WaitGroup
		wg.Go(func() {
			_, _ = io.Copy(node, buffered)
			_ = node.Close()
		})
		_, _ = io.Copy(conn, node)
		_ = conn.Close()
		wg.Wait()
	}))
	return newShell(t, append(env, "https_proxy="+tunnel,
		"SSL_CERT_FILE="+e.ACMERoots, "GIT_SSL_CAINFO="+e.ACMERoots, "CURL_CA_BUNDLE="+e.ACMERoots)...)
}

// noise returns n reproducible bytes that do not compress.
func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return b
}
