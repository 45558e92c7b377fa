package e2e_test

import (
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/discovery/consultest"
	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestConsul_ServiceAsOrigin(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	t.Parallel()
	s := consultest.Start(t)
	f, err := startFleet(filepath.Join(t.TempDir(), "home"), "--members", "2", "--nodes", "1", "--consul", s.Address)
	if err != nil {
		t.Fatal(err)
	}
	stopped := false
	t.Cleanup(func() {
		if !stopped {
			if err := f.stop(); err != nil {
				t.Error(err)
			}
		}
	})
	awaitHealth := func(service string, want map[string]string) {
		t.Helper()
		eventually(t, service+" has the expected health", func() bool { return maps.Equal(s.Health(service), want) })
	}
	const members, edges = "edgefleet-controlplane", "edgefleet-edge"
	awaitHealth(members, map[string]string{"m1": "passing", "m2": "passing"}) // m2 discovered m1 through Consul
	awaitHealth(edges, map[string]string{"n1": "passing"})

	const host fleet.HostName = "web.shop.example"
	f.addHost(t, host, "consul://web")
	v := newEdgeClient(t, host, f.Edges[0].Address, nil)
	awaitResponse := func(status int, words string) {
		t.Helper()
		eventually(t, strconv.Itoa(status)+" at the edge", func() bool {
			// ACME challenges are forwarded to the origin before the host has a certificate, for the customer's ACME
			// client.
			got, body, err := v.get(t.Context(), "http", "/.well-known/acme-challenge/x")
			return err == nil && got == status && strings.Contains(body, words)
		})
	}
	awaitResponse(http.StatusMisdirectedRequest, "")
	ip, text, err := net.SplitHostPort(strings.TrimPrefix(f.Origin, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		t.Fatal(err)
	}
	s.Register("w", "web", ip, port)
	awaitResponse(http.StatusOK, "origin of web.shop.example")
	s.Register("w", "web", "127.0.0.9", 9) // nothing listens there
	awaitResponse(http.StatusBadGateway, "")
	s.Register("w", "web", ip, port)
	awaitResponse(http.StatusOK, "origin of web.shop.example")

	s.Kill()
	awaitResponse(http.StatusOK, "origin of web.shop.example")
	f.addHost(t, "later.shop.example", "https://203.0.113.7")
	s.Launch()
	awaitHealth(members, map[string]string{"m1": "passing", "m2": "passing"})
	awaitHealth(edges, map[string]string{"n1": "passing"})
	if err := (devfleet.Control{Dir: f.dir}).Do(t.Context(), "kill", "n1"); err != nil {
		t.Fatal(err)
	}
	awaitHealth(edges, map[string]string{"n1": "critical"})
	stopped = true
	if err := f.stop(); err != nil {
		t.Error(err)
	}
	awaitHealth(members, map[string]string{})
}
