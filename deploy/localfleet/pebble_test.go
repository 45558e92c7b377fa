package localfleet

import (
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func newPebbleConfig(t *testing.T) PebbleConfig {
	t.Helper()
	c := PebbleConfig{IP: testenv.LoopbackIP(), Dir: t.TempDir(), Resolver: "127.0.0.1:1"}
	if _, err := WriteCertificates(c.Dir, c.IP); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestPebble_FetchRoot(t *testing.T) {
	c := newPebbleConfig(t)
	var g errgroup.Group
	g.Go(func() error { return c.serve(t.Context()) })
	t.Cleanup(func() {
		if err := g.Wait(); err != nil {
			t.Error(err)
		}
	})
	roots := filepath.Join(c.Dir, "roots.pem")
	for range 2 {
		eventually(t, func() error { return c.FetchRoot(t.Context(), roots) })
	}
	if b, err := os.ReadFile(roots); err != nil || strings.Count(string(b), "BEGIN CERTIFICATE") != 2 {
		t.Errorf("got roots %q (error %v), want two certificates", b, err)
	}
	if _, err := WriteCertificates(c.Dir, c.IP); err != nil {
		t.Fatal(err)
	}
	if err := c.FetchRoot(t.Context(), roots); err == nil {
		t.Error("trusted a server with a certificate from another CA")
	}
}

func TestPebble_FetchRootReportsStatus(t *testing.T) {
	c := newPebbleConfig(t)
	pair, err := tls.LoadX509KeyPair(certsIn(c.Dir).Cert, certsIn(c.Dir).Key)
	if err != nil {
		t.Fatal(err)
	}
	l, err := tls.Listen("tcp", HostPort(c.IP, PortACMEManagement), &tls.Config{Certificates: []tls.Certificate{pair}})
	if err != nil {
		t.Fatal(err)
	}
	var g errgroup.Group
	g.Go(func() error { return ServeHTTP(t.Context(), l, http.NotFoundHandler()) })
	t.Cleanup(func() { _ = g.Wait() })
	err = c.FetchRoot(t.Context(), filepath.Join(c.Dir, "roots.pem"))
	if want := "fetch pebble root: status 404 Not Found"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}
