package e2e_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// hostScenario is a proxiedCluster with three hosts: one that stays active, one that is deleted, and one whose owner
// sets its DNS records half a day late.
type hostScenario struct {
	*proxiedCluster
	fleet         *devFleet
	roots         *x509.CertPool
	deleted, late fleet.HostName
	// label is the label of the deleted host.
	label string
}

func (a *hostScenario) show(t *testing.T, name fleet.HostName) (apiv1.HostView, error) {
	t.Helper()
	return a.tenant.GetHost(t.Context(), proxiedTenant, name)
}

// disconnect blocks both transports between the nodes and the control plane.
func (a *hostScenario) disconnect() { a.api.block(); a.nats.block() }
func (a *hostScenario) reconnect()  { a.api.unblock(); a.nats.unblock() }

// dial opens a TLS connection for name to a node.
func (a *hostScenario) dial(
	t *testing.T, e *runningEdge, name fleet.HostName, cache tls.ClientSessionCache,
) (*tls.Conn, error) {
	t.Helper()
	d := tls.Dialer{
		Config: &tls.Config{
			ServerName: string(name), RootCAs: a.roots, ClientSessionCache: cache, NextProtos: []string{"http/1.1"},
			MinVersion: tls.VersionTLS12,
		},
	}
	c, err := d.DialContext(t.Context(), "tcp", e.at(8443))
	if err != nil {
		return nil, err
	}
	conn, _ := c.(*tls.Conn)
	return conn, conn.SetDeadline(time.Now().Add(waitTimeout))
}

// resumes sends a request to a node and reports whether the cached session was resumed.
func (a *hostScenario) resumes(t *testing.T, e *runningEdge, cache tls.ClientSessionCache) bool {
	t.Helper()
	conn, err := a.dial(t, e, a.host, cache)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	// Tickets arrive after the handshake, so read a response to receive them.
	_, _ = fmt.Fprintf(conn,
		"GET /session HTTP/1.1\r\nHost: %s\r\nUser-Agent: edgefleet-e2e/1.0\r\nAccept: */*\r\nConnection: close\r\n\r\n",
		a.host)
	if b, err := io.ReadAll(conn); err != nil || !strings.Contains(string(b), "saw GET /session") {
		t.Fatalf("%s: %v %q", e.id, err, b)
	}
	return conn.ConnectionState().DidResume
}

// leaf returns the certificate that a node serves for name.
func (a *hostScenario) leaf(t *testing.T, e *runningEdge, name fleet.HostName) *x509.Certificate {
	t.Helper()
	conn, err := a.dial(t, e, name, nil)
	if err != nil {
		t.Fatalf("%s at %s: %v", name, e.id, err)
	}
	defer func() { _ = conn.Close() }()
	return conn.ConnectionState().PeerCertificates[0]
}

// restoreFromBackup takes a backup, modifies it with change, and restores the control plane from it on an empty disk.
// It calls meanwhile while the control plane is down.
func (a *hostScenario) restoreFromBackup(t *testing.T, change func(*state.Tx), meanwhile func()) {
	t.Helper()
	var taken, changed bytes.Buffer
	if err := a.operator.SaveSnapshot(t.Context(), &taken); err != nil {
		t.Fatal(err)
	}
	kek, err := keyring.LoadKEK(a.kek)
	if err != nil {
		t.Fatal(err)
	}
	loaded, err := backup.Load(&taken, kek)
	if err != nil {
		t.Fatal(err)
	}
	tx := loaded.State.Write()
	change(tx)
	tx.Commit()
	if _, err := backup.Write(&changed, backup.Source{
		View: loaded.State.Read(), Term: loaded.Envelope.Term, Member: loaded.Envelope.Member, Keys: loaded.Keys,
		Now: time.Now(),
	}); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	file, recovery, token := filepath.Join(dir, "edgefleet.snapshot"), filepath.Join(dir, "recovery.key"), a.token()
	write(t, file, changed.String())
	write(t, recovery, string(read(t, a.path("recovery.key"))))
	a.stop()
	if err := os.RemoveAll(a.data()); err != nil {
		t.Fatal(err)
	}
	meanwhile()
	if r := a.controlplane("init", "--from-snapshot", file, "--recovery-key", recovery, "--yes"); r.code != fleet.ExitOK {
		t.Fatal(r.stderr)
	}
	write(t, a.path("operator.token"), token)
	a.launch()
	eventually(t, "the control plane has recovered", func() bool {
		s, err := a.operator.GetCluster(t.Context(), client.ClusterOptions{})
		return err == nil && s.Leader == "m1"
	})
}

func TestHosts_RestoreAndStolenNode(t *testing.T) {
	t.Parallel()
	f := sharedFleet(t)
	a := &hostScenario{
		proxiedCluster: newProxiedCluster(t, f, "www.restored.example", "5m"), fleet: f,
		roots: loadPool(t, f.ACMERoots), deleted: "gone.restored.example", late: "late.restored.example",
	}
	a.protect(t, f, a.deleted)
	a.claim(t, f, a.late)
	ok := t.Run("deletion completes after restore", a.testRestoreDuringDeletion)
	ok = ok && t.Run("first client triggers DNS check", a.testFirstClient)
	ok = ok && t.Run("stolen node", a.testStolenNode)
	if !ok {
		t.Fatal("later steps depend on the failed step")
	}
}

func (a *hostScenario) testRestoreDuringDeletion(t *testing.T) {
	if _, err := a.operator.CreateTenant(t.Context(),
		apiv1.TenantCreate{ID: "rival", Name: "Rival", Form: fleet.SecurityEdge}); err != nil {
		t.Fatal(err)
	}
	claim := func() (apiv1.HostView, error) {
		in := apiv1.HostCreate{
			Name: string(a.deleted), Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}, Mode: fleet.ModeBlock,
		}
		return a.operator.CreateHost(t.Context(), "rival", in)
	}
	before, err := a.show(t, a.deleted)
	if err != nil {
		t.Fatal(err)
	}
	a.label = before.Desired.Label
	if got := a.addresses(t); len(got) != 2 {
		t.Errorf("label resolves to %v, want 2 addresses", got)
	}
	a.disconnect()
	a.fleet.setDNS(t, string(a.deleted), "A")
	if err := a.tenant.DeleteHost(t.Context(), proxiedTenant, a.deleted, client.DeleteHostOptions{},
		client.IfMatchAny()); err != nil {
		t.Fatal(err)
	}
	checkReserved := func(when string) {
		t.Helper()
		if h, err := a.show(t, a.deleted); err != nil || h.Observed.Phase != fleet.PhaseDeleting {
			t.Errorf("%s: %s, %v", when, h.Observed.Phase, err)
		}
		if _, err := claim(); !errors.Is(err, fleet.ErrConflict) {
			t.Errorf("%s: claim by another tenant: got %v, want ErrConflict", when, err)
		}
	}
	checkReserved("before the backup")
	a.restoreFromBackup(t, a.ageLateHost, func() { a.checkResumption(t) })
	checkReserved("after the restore")
	for _, e := range a.edges {
		a.leaf(t, e, a.deleted) // the nodes still serve it
	}

	a.reconnect()
	eventually(t, "the hostname is available", func() bool {
		_, err := a.show(t, a.deleted)
		return errors.Is(err, fleet.ErrNotFound)
	})
	for _, e := range a.edges {
		if conn, err := a.dial(t, e, a.deleted, nil); err == nil || !strings.Contains(err.Error(), "unrecognized name") {
			t.Errorf("%s still serves the deleted host: %v", e.id, err)
			if err == nil {
				_ = conn.Close()
			}
		}
	}
	after, err := claim()
	if err != nil {
		t.Fatal(err)
	}
	if after.Desired.Label == a.label || after.Desired.Label == "" {
		t.Errorf("label %q was reused", after.Desired.Label)
	}
	if got := a.addresses(t); len(got) > 0 {
		t.Errorf("label of the deleted host resolves to %v", got)
	}
	if err := a.operator.DeleteHost(t.Context(), "rival", a.deleted, client.DeleteHostOptions{},
		client.IfMatchAny()); err != nil {
		t.Fatal(err)
	}
}

// addresses returns the zone's A records for the deleted host's label, or none for NXDOMAIN.
func (a *hostScenario) addresses(t *testing.T) (out []string) {
	t.Helper()
	q := new(dns.Msg).SetQuestion(dns.Fqdn(a.label+".edge.apart"), dns.TypeA)
	res, err := dns.Exchange(q, a.at(8053))
	if err != nil {
		t.Fatal(err)
	}
	for _, rr := range res.Answer {
		out = append(out, rr.String())
	}
	if (res.Rcode == dns.RcodeNameError) != (len(out) == 0) {
		t.Errorf("%s: %s with %v", q.Question[0].Name, dns.RcodeToString[res.Rcode], out)
	}
	return out
}

// ageLateHost makes the late host appear to have waited half a day for DNS, so that it is checked rarely.
func (a *hostScenario) ageLateHost(tx *state.Tx) {
	h, _ := tx.Host(a.late)
	for _, c := range []*fleet.Condition{&h.Observed.Ownership, &h.Observed.Routing, &h.Observed.Certificate} {
		c.Since = c.Since.Add(-12 * time.Hour)
		if !c.NextCheck.IsZero() {
			c.NextCheck = c.NextCheck.Add(time.Hour)
		}
	}
	tx.PutHost(h)
}

// checkResumption verifies that a session from one node resumes on the other, also after a restart, without a control
// plane.
func (a *hostScenario) checkResumption(t *testing.T) {
	t.Helper()
	cache := tls.NewLRUClientSessionCache(1)
	first, second := a.edges[0], a.edges[1]
	if a.resumes(t, first, cache) {
		t.Error("the first connection resumed a session")
	}
	if !a.resumes(t, second, cache) {
		t.Errorf("a session of %s did not resume on %s", first.id, second.id)
	}
	second.stop()
	second.start("")
	eventually(t, second.id+" serves again", func() bool {
		conn, err := a.dial(t, second, a.host, nil)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	})
	if !a.resumes(t, first, cache) || !a.resumes(t, second, cache) {
		t.Errorf("a session did not resume after the restart of %s", second.id)
	}
}

func (a *hostScenario) testFirstClient(t *testing.T) {
	a.awaitConnected(t, 1)
	a.pointDNS(t, a.fleet, a.late)
	before := a.activity(t)
	const names = 1500
	a.flood(t, names)
	after := a.activity(t)
	for counter, n := range after {
		if grown := n - before[counter]; grown > names/10 {
			t.Errorf("%d unknown names caused %v %s", 2*names, grown, counter)
		}
	}
	h, err := a.show(t, a.late)
	if err != nil || h.Observed.Phase != fleet.PhasePendingDNS || time.Until(h.Observed.Routing.NextCheck) < 10*time.Minute {
		t.Fatalf("host is checked frequently without a client: %+v %v", h.Observed, err)
	}
	if conn, err := a.dial(t, a.edges[0], a.late, nil); err == nil {
		_ = conn.Close()
		t.Fatal("host already has a certificate")
	}
	a.awaitActive(t, a.late)
	for _, e := range a.edges {
		a.leaf(t, e, a.late)
	}
}

// activity returns counters of the work done so far by the control plane and the nodes.
func (a *hostScenario) activity(t *testing.T) map[string]float64 {
	t.Helper()
	out := map[string]float64{}
	for name, v := range series(t, a.at(8444)) {
		switch {
		case name == "edgefleet_raft_last_index":
			out["log entries"] = v
		case strings.HasPrefix(name, "edgefleet_api_requests_total"):
			out["API requests"] += v
		}
	}
	for _, e := range a.edges {
		for name, v := range series(t, e.at(9180)) {
			switch {
			case strings.HasPrefix(name, "edgefleet_node_polls_total"), strings.HasPrefix(name, "edgefleet_node_blobs_total"):
				out["node messages"] += v
			case strings.HasPrefix(name, "edgefleet_spool_"):
				out["spool changes"] += v
			}
		}
	}
	if len(out) < 4 {
		t.Fatalf("missing metrics: %v", out)
	}
	return out
}

// flood sends handshakes for n unknown names to each node.
func (a *hostScenario) flood(t *testing.T, n int) {
	t.Helper()
	var g errgroup.Group
	g.SetLimit(8)
	for i := range n {
		for _, e := range a.edges {
			g.Go(func() error {
				name := fmt.Sprintf("%s.%s", marker("sni"), []string{"restored.example", string(a.late), "example.net"}[i%3])
				conn, err := a.dial(t, e, fleet.HostName(name), nil)
				if err == nil {
					return errors.Join(fmt.Errorf("%s is served by %s", name, e.id), conn.Close())
				}
				if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "remote error" {
					return fmt.Errorf("%s at %s: %w", name, e.id, err)
				}
				return nil
			})
		}
	}
	if err := g.Wait(); err != nil {
		t.Error(err)
	}
}

// pebbleStatus returns a certificate's status at the CA, Valid or Revoked, and the revocation reason.
func (a *hostScenario) pebbleStatus(t *testing.T, cert *x509.Certificate) (status string, reason int) {
	t.Helper()
	u := strings.TrimSuffix(strings.Replace(a.fleet.acmeDirectory(t), ":14000", ":15000", 1), "/dir") +
		"/cert-status-by-serial/" + cert.SerialNumber.Text(16)
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{
			RootCAs: loadPool(t, filepath.Join(a.fleet.dir, "pebble/ca.pem")), MinVersion: tls.VersionTLS12,
		},
	}
	defer transport.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	var s struct {
		Status string
		Reason int
	}
	if err := json.NewDecoder(io.LimitReader(res.Body, 1<<20)).Decode(&s); err != nil || res.StatusCode != http.StatusOK {
		t.Fatalf("%s: %s, %v", u, res.Status, err)
	}
	return s.Status, s.Reason
}

func sameSerialOrKey(a, b *x509.Certificate) bool {
	return a.SerialNumber.Cmp(b.SerialNumber) == 0 || slices.Equal(a.RawSubjectPublicKeyInfo, b.RawSubjectPublicKeyInfo)
}
