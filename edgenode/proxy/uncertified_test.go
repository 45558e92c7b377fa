package proxy_test

import (
	"crypto/tls"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// withoutCertificates starts an edge with two additional hosts that have no certificate: a name and a wildcard.
func withoutCertificates(t *testing.T, notifications *atomic.Int64) *edge {
	t.Helper()
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.OnMissingCertificate = func() { notifications.Add(1) } }, originServer(t, hello))
	s := *e.snapshot.Load()
	hosts := maps.Clone(s.Hosts)
	for _, name := range []fleet.HostName{"new.example.com", "*.wild.example.com"} {
		h := *hosts[hostName]
		h.Name = name
		hosts[name] = &h
	}
	s.Hosts = hosts
	e.snapshot.Store(&s)
	return e
}

func TestMissingCertificates_ReportsHostOnce(t *testing.T) {
	var notifications atomic.Int64
	e := withoutCertificates(t, &notifications)
	failHandshake := func(name string) {
		t.Helper()
		if _, err := handshake(e, &tls.Config{ServerName: name}); err == nil {
			t.Fatalf("%s was served", name)
		}
	}
	for _, name := range []string{"new.example.com", "NEW.example.com", "new.example.com", "a.wild.example.com", "b.wild.example.com", "a.b.wild.example.com", "wild.example.com", "x.example.net"} {
		failHandshake(name)
	}
	if _, err := handshake(e, &tls.Config{ServerName: hostName, RootCAs: testCA().pool()}); err != nil {
		t.Fatal(err)
	}
	if got, want := e.proxy.MissingCertificates(), []fleet.HostName{"*.wild.example.com", "new.example.com"}; !slices.Equal(got, want) {
		t.Errorf("reported %q, want %q", got, want)
	}
	if n := notifications.Load(); n != 1 {
		t.Errorf("got %d notifications, want 1", n)
	}
	// A host is not reported again within a minute.
	failHandshake("new.example.com")
	if got := e.proxy.MissingCertificates(); len(got) != 0 {
		t.Errorf("reported %q again", got)
	}
}

func TestMissingCertificates_IgnoresUnknownNames(t *testing.T) {
	var notifications atomic.Int64
	e := withoutCertificates(t, &notifications)
	const n = 300
	for i := range n {
		for _, name := range []string{fmt.Sprintf("flood-%d.example.net", i), fmt.Sprintf("flood-%d.x.wild.example.com", i)} {
			if _, err := handshake(e, &tls.Config{ServerName: name}); err == nil {
				t.Fatal("an unknown name was served")
			}
		}
	}
	eventually(t, "the failures are counted", func() bool {
		return strings.Contains(e.scrape(), fmt.Sprintf(`edgefleet_proxy_tls_handshake_failures_total{reason="unknown_name"} %d`, 2*n))
	})
	if got := e.proxy.MissingCertificates(); len(got) != 0 || notifications.Load() != 0 {
		t.Errorf("got %d notifications for %q, want none", notifications.Load(), got)
	}
	if e.logs.String() != "" && strings.Contains(e.logs.String(), "flood-") {
		t.Error("a client-chosen name appears in the log")
	}
	// All names under a wildcard count as one host.
	for i := range n {
		if _, err := handshake(e, &tls.Config{ServerName: fmt.Sprintf("flood-%d.wild.example.com", i)}); err == nil {
			t.Fatal("an unknown name was served")
		}
	}
	if got := e.proxy.MissingCertificates(); !slices.Equal(got, []fleet.HostName{"*.wild.example.com"}) || notifications.Load() != 1 {
		t.Errorf("got %d notifications for %q, want one for the wildcard", notifications.Load(), got)
	}
}
