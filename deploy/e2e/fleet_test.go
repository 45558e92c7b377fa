package e2e_test

import (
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
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// fleetTimeout limits the start of a fleet.
const fleetTimeout = 2 * time.Minute

// devFleet is a fleet started by devfleet: members, nodes, an ACME CA, customer DNS and an origin.
type devFleet struct {
	devfleet.Ready
	dir     string
	process *localfleet.Process
	out     *buffer
}

// shared is the fleet for tests that only add to it. The first such test starts it, and TestMain stops it.
var shared struct {
	once  sync.Once
	fleet *devFleet
	err   error
}

// sharedFleet returns a fleet whose demo host is active. Tests use it concurrently, so each must use unique hosts and
// must not stop processes.
func sharedFleet(t *testing.T) *devFleet {
	t.Helper()
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	shared.once.Do(func() {
		shared.fleet, shared.err = startFleet(filepath.Join(binaries, "shared"), "--members", "3", "--nodes", "2")
	})
	if shared.err != nil {
		t.Fatal(shared.err)
	}
	return shared.fleet
}

// stopShared stops the shared fleet if it was started. It returns an error on an unclean shutdown.
func stopShared() error {
	if shared.fleet == nil {
		return nil
	}
	return shared.fleet.stop()
}

func startFleet(home string, args ...string) (*devFleet, error) {
	f := &devFleet{dir: filepath.Join(home, "fleet"), out: &buffer{}}
	if err := os.Mkdir(home, 0o700); err != nil {
		return nil, err
	}
	block, err := testenv.AddressBlock()
	if err != nil {
		return nil, err
	}
	ready := filepath.Join(home, "ready.json")
	args = append([]string{"up", "--short", "--dir", f.dir, "--ready-file", ready, "--address-block", block}, args...)
	if f.process, err = localfleet.Start(program("devfleet", nil, f.out, args...)); err != nil {
		return nil, err
	}
	var b []byte
	testenv.Poller{Timeout: fleetTimeout, Interval: 50 * time.Millisecond}.Poll(func() bool {
		b, err = os.ReadFile(ready)
		return err == nil || !f.process.Running() || strings.Contains(f.out.String(), "✗")
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("fleet failed to start:\n%s", f.out), f.stop())
	}
	err = json.Unmarshal(b, &f.Ready)
	return f, err
}

func (f *devFleet) stop() error {
	if err := f.process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	if !f.process.WaitTimeout(waitTimeout) {
		f.process.Kill()
		return fmt.Errorf("devfleet did not stop:\n%s", f.out)
	}
	if err := f.process.Wait(); err != nil {
		return fmt.Errorf("devfleet exited: %w\n%s", err, f.out)
	}
	return nil
}

// operator and tenant return API clients for those roles.
func (f *devFleet) operator(t *testing.T) *client.Client { return f.client(t, f.Token) }
func (f *devFleet) tenant(t *testing.T) *client.Client   { return f.client(t, f.TenantToken) }

// client returns an API client for the members at addrs, or for all members.
func (f *devFleet) client(t *testing.T, token string, addrs ...string) *client.Client {
	t.Helper()
	if len(addrs) == 0 {
		for _, m := range f.Members {
			addrs = append(addrs, m.API)
		}
	}
	c, err := client.New(client.Options{Addrs: addrs, Token: token, CACert: read(t, f.CACert), Timeout: 10 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// setDNS replaces a record set in the customer DNS. Empty values delete it.
func (f *devFleet) setDNS(t *testing.T, name, kind string, values ...string) {
	t.Helper()
	c := devfleet.Control{Dir: f.dir}
	if err := c.SetRecords(t.Context(), devfleet.DNSChange{Name: name, Type: kind, Values: values}); err != nil {
		t.Fatal(err)
	}
}

// edgeClient sends requests for one host to one specific node, bypassing DNS.
type edgeClient struct {
	host, edge string
	http       *http.Client
}

func newEdgeClient(t *testing.T, host fleet.HostName, edge string, roots *x509.CertPool) edgeClient {
	t.Helper()
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			_, port, err := net.SplitHostPort(addr)
			if err != nil {
				return nil, err
			}
			return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, net.JoinHostPort(edge, port))
		},
		TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true,
	}
	noRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return edgeClient{
		string(host), edge, &http.Client{Transport: transport, Timeout: 30 * time.Second, CheckRedirect: noRedirect},
	}
}

// get requests a path over HTTPS on port 8443 or HTTP on port 8080.
func (v edgeClient) get(ctx context.Context, scheme, path string) (status int, body string, err error) {
	port := map[string]string{"https": "8443", "http": "8080"}[scheme]
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+"://"+net.JoinHostPort(v.host, port)+path, http.NoBody)
	if err != nil {
		return 0, "", err
	}
	req.Header.Set("User-Agent", "edgefleet-e2e/1.0")
	req.Header.Set("Accept", "*/*")
	res, err := v.http.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	return res.StatusCode, string(b), err
}

// expect checks the status of an HTTPS request.
func (v edgeClient) expect(t *testing.T, status int, path string) {
	t.Helper()
	if got, body, err := v.get(t.Context(), "https", path); err != nil || got != status {
		t.Errorf("%s at %s returned %d for %s, want %d: %v %.200s", v.host, v.edge, got, path, status, err, body)
	}
}

// attack returns a path with a SQL injection. page identifies the attack in events.
func attack(page string) string { return "/" + page + "?" + page + "=%27%20OR%201%3D1--" }

// marker returns a unique random word.
func marker(kind string) string { return fmt.Sprintf("%s-%016x", kind, rand.Uint64()) }

func loadPool(t *testing.T, file string) *x509.CertPool {
	t.Helper()
	p := x509.NewCertPool()
	if !p.AppendCertsFromPEM(read(t, file)) {
		t.Fatalf("no certificates found in %s", file)
	}
	return p
}

// eventOf returns the event of an attack on page, if the member has it.
func eventOf(t *testing.T, c *client.Client, tenant fleet.TenantID, page string) (fleet.Event, bool) {
	t.Helper()
	all, err := c.ListEvents(t.Context(), tenant, client.EventFilter{})
	if err != nil {
		return fleet.Event{}, false
	}
	for _, e := range all {
		if strings.HasPrefix(e.Path, "/"+page) {
			return e, true
		}
	}
	return fleet.Event{}, false
}
