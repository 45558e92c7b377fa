package proxy_test

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

func groupKey(t *testing.T, group fleet.GroupName, epoch uint64) keyring.GroupKey {
	t.Helper()
	k, err := keyring.DeriveGroupKey(bytes.Repeat([]byte{7}, 32), group, epoch)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// clock is a real clock with an adjustable offset.
type clock struct{ ahead atomic.Int64 }

func (c *clock) now() time.Time          { return time.Now().Add(time.Duration(c.ahead.Load())) }
func (c *clock) advance(d time.Duration) { c.ahead.Add(int64(d)) }

// newNode starts an edge with a group key and a clock.
func newNode(t *testing.T, key keyring.GroupKey, c *clock) *edge {
	t.Helper()
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Now = c.now }, originServer(t, hello))
	e.change(func(s *state.Snapshot) { s.GroupKey = key })
	return e
}

// change replaces the snapshot with a modified copy.
func (e *edge) change(f func(*state.Snapshot)) {
	next := *e.snapshot.Load()
	hosts := map[fleet.HostName]*state.Host{}
	for name, h := range next.Hosts {
		served := *h
		hosts[name] = &served
	}
	next.Hosts = hosts
	f(&next)
	e.snapshot.Store(&next)
}

// resumingClient offers its last session on every connection.
type resumingClient struct {
	t       *testing.T
	cache   tls.ClientSessionCache
	version uint16
}

func newResumingClient(t *testing.T, version uint16) *resumingClient {
	return &resumingClient{t, oneSession{tls.NewLRUClientSessionCache(1)}, version}
}

// resumes connects to a name on a node and reports whether the previous session was resumed.
func (v *resumingClient) resumes(e *edge, serverName string) bool {
	v.t.Helper()
	conn, err := tls.Dial("tcp", e.https.Addr().String(), &tls.Config{ //nolint:noctx // loopback
		ServerName: serverName, RootCAs: testCA().pool(), ClientSessionCache: v.cache, MaxVersion: v.version,
		NextProtos: []string{"http/1.1"},
	})
	if err != nil {
		v.t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	// TLS 1.3 sends tickets after the handshake. Reading a response ensures that they have arrived.
	_, _ = fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", serverName)
	if b, err := io.ReadAll(conn); err != nil || !strings.Contains(string(b), "hello") {
		v.t.Fatalf("got %q, %v; want hello", b, err)
	}
	return conn.ConnectionState().DidResume
}

// bothVersions runs f with a new client for TLS 1.2 and for TLS 1.3.
func bothVersions(t *testing.T, f func(t *testing.T, v *resumingClient)) {
	t.Helper()
	for name, version := range map[string]uint16{"TLS 1.2": tls.VersionTLS12, "TLS 1.3": tls.VersionTLS13} {
		t.Run(name, func(t *testing.T) { f(t, newResumingClient(t, version)) })
	}
}

func TestTickets_ResumeAcrossGroup(t *testing.T) {
	c := &clock{}
	a, b := newNode(t, groupKey(t, "default", 3), c), newNode(t, groupKey(t, "default", 3), c)
	elsewhere := newNode(t, groupKey(t, "second", 3), c)
	bothVersions(t, func(t *testing.T, v *resumingClient) {
		if v.resumes(a, hostName) {
			t.Fatal("the first connection resumed")
		}
		if !v.resumes(b, hostName) {
			t.Error("a session of node A did not resume on node B")
		}
		if !v.resumes(a, hostName) {
			t.Error("a session of node B did not resume on node A")
		}
		if v.resumes(elsewhere, hostName) {
			t.Error("a session resumed in another group")
		}
	})
}

// Only the clock changes, as during a control plane outage of several days.
func TestTickets_RotateWithoutControlPlane(t *testing.T) {
	c := &clock{}
	// Start in the middle of a period, so that real time cannot cause a rotation.
	c.advance(keyring.TicketPeriod*3/2 - time.Duration(time.Now().Unix()%int64(keyring.TicketPeriod/time.Second))*time.Second)
	a, b := newNode(t, groupKey(t, "default", 3), c), newNode(t, groupKey(t, "default", 3), c)
	bothVersions(t, func(t *testing.T, v *resumingClient) {
		v.resumes(a, hostName)
		for range 4 { // longer than a group key's epoch
			c.advance(keyring.TicketPeriod)
			if !v.resumes(b, hostName) {
				t.Error("a session of the previous period did not resume")
			}
		}
		c.advance(2 * keyring.TicketPeriod)
		if v.resumes(b, hostName) {
			t.Error("a session with an expired key resumed")
		}
		if !v.resumes(a, hostName) {
			t.Error("after the rotation, a session of node B did not resume on node A")
		}
	})
}

func TestTickets_TolerateClockSkew(t *testing.T) {
	ahead, behind := &clock{}, &clock{}
	ahead.advance(keyring.TicketPeriod)
	a, b := newNode(t, groupKey(t, "default", 3), ahead), newNode(t, groupKey(t, "default", 3), behind)
	bothVersions(t, func(t *testing.T, v *resumingClient) {
		v.resumes(a, hostName)
		if !v.resumes(b, hostName) {
			t.Error("did not resume")
		}
	})
}

func TestTickets_IsolateTenants(t *testing.T) {
	c := &clock{}
	a, b := newNode(t, groupKey(t, "default", 3), c), newNode(t, groupKey(t, "default", 3), c)
	bothVersions(t, func(t *testing.T, v *resumingClient) {
		for _, e := range []*edge{a, b} {
			v.resumes(a, hostName)
			// The certificate of hostName also covers otherName, so the client offers the session.
			if v.resumes(e, otherName) {
				t.Error("session resumed on another tenant's host")
			}
		}
		// The same name has different keys under another tenant.
		v.resumes(a, hostName)
		moved := newNode(t, groupKey(t, "default", 3), c)
		moved.change(func(s *state.Snapshot) { s.Hosts[hostName].Tenant = "tenant-c" })
		if v.resumes(moved, hostName) {
			t.Error("a session resumed after its name moved to another tenant")
		}
	})
}

func TestTickets_NewEpochInvalidatesSessions(t *testing.T) {
	c := &clock{}
	a := newNode(t, groupKey(t, "default", 3), c)
	bothVersions(t, func(t *testing.T, v *resumingClient) {
		a.change(func(s *state.Snapshot) { s.GroupKey = groupKey(t, "default", 3) })
		v.resumes(a, hostName)
		if !v.resumes(a, hostName) {
			t.Fatal("the second connection did not resume")
		}
		a.change(func(s *state.Snapshot) { s.GroupKey = groupKey(t, "default", 4) })
		if v.resumes(a, hostName) {
			t.Error("resumed with a key that an evicted node knows")
		}
		if !v.resumes(a, hostName) {
			t.Error("did not resume with the new key")
		}
	})
}

func TestTickets_LocalKeysWithoutGroupKey(t *testing.T) {
	c := &clock{}
	a, b := newNode(t, keyring.GroupKey{}, c), newNode(t, keyring.GroupKey{}, c)
	bothVersions(t, func(t *testing.T, v *resumingClient) {
		v.resumes(a, hostName)
		if !v.resumes(a, hostName) {
			t.Error("did not resume on the issuing node")
		}
		if v.resumes(b, hostName) {
			t.Error("resumed on a node that cannot have the key")
		}
	})
}
