package e2e_test

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// keyCompromise is the revocation reason for a compromised key (RFC 5280 section 5.3.1).
const keyCompromise = 1

func (a *hostScenario) testStolenNode(t *testing.T) {
	a.enroll(t, a.prepareNode(t, "n3"))
	a.awaitNodes(t)
	stolen, others := a.edges[2], a.edges[:2]
	hosts := []fleet.HostName{a.host, a.late}
	defer a.logHostsOnFailure(t, hosts)
	old := map[fleet.HostName]*x509.Certificate{}
	for _, h := range hosts {
		old[h] = a.leaf(t, others[0], h)
		eventually(t, "n3 serves "+string(h), func() bool {
			conn, err := a.dial(t, stolen, h, nil)
			if err == nil {
				_ = conn.Close()
			}
			return err == nil
		})
		if status, _ := a.pebbleStatus(t, old[h]); status != "Valid" {
			t.Errorf("the certificate of %s is %s", h, status)
		}
	}
	// The thief copies the machine's disk and later starts it elsewhere.
	stolen.stop()
	disk := filepath.Join(t.TempDir(), "disk")
	if err := os.CopyFS(disk, os.DirFS(filepath.Join(stolen.dir, "data"))); err != nil {
		t.Fatal(err)
	}
	a.must("node", "revoke", "n3", "--yes", "--reason", "stolen from rack 3")
	eventually(t, "the group has a new key epoch", func() bool {
		return strings.Contains(a.fleetctl("group", "keys", "default").stdout, "evicted (node n3)")
	})
	a.must("group", "rekey", "default", "--yes", "--reason", "node n3 was stolen")
	stolen.start("")

	fresh := map[fleet.HostName]*x509.Certificate{}
	for _, h := range hosts {
		for _, e := range others {
			eventually(t, e.id+" serves a new certificate of "+string(h), func() bool {
				fresh[h] = a.leaf(t, e, h)
				return !sameSerialOrKey(fresh[h], old[h])
			})
		}
		if status, _ := a.pebbleStatus(t, fresh[h]); status != "Valid" {
			t.Errorf("the new certificate of %s is %s", h, status)
		}
		eventually(t, "the old certificate of "+string(h)+" is revoked", func() bool {
			status, reason := a.pebbleStatus(t, old[h])
			return status == "Revoked" && reason == keyCompromise
		})
	}
	eventually(t, "no certificate has an old key", func() bool {
		return slices.Equal(strings.Fields(lineWith(a.fleetctl("group", "keys", "default").stdout, "old key")),
			[]string{"certificates", "with", "an", "old", "key", "0"})
	})
	a.checkCutOff(t, stolen, old)
	a.checkCannotDecrypt(t, disk, old, fresh)
}

// logHostsOnFailure logs the state of the hosts if the test failed.
func (a *hostScenario) logHostsOnFailure(t *testing.T, hosts []fleet.HostName) {
	t.Helper()
	if !t.Failed() {
		return
	}
	for _, h := range hosts {
		for _, object := range []string{"host", "cert"} {
			t.Log(a.fleetctl(object, "show", "--tenant", string(proxiedTenant), string(h)).stdout)
		}
	}
	t.Log(a.log)
}

// checkCutOff verifies that the running stolen node keeps its old certificates and is rejected by the control plane.
func (a *hostScenario) checkCutOff(t *testing.T, stolen *runningEdge, old map[fleet.HostName]*x509.Certificate) {
	t.Helper()
	for h, previous := range old {
		eventually(t, "the stolen machine runs", func() bool {
			conn, err := a.dial(t, stolen, h, nil)
			if err == nil {
				_ = conn.Close()
			}
			return err == nil
		})
		if got := a.leaf(t, stolen, h); !got.Equal(previous) {
			t.Errorf("the stolen machine got a new certificate of %s", h)
		}
	}
	id, err := identity.Open(filepath.Join(stolen.dir, "data", "identity"))
	if err != nil {
		t.Fatal(err)
	}
	if err := poll(t, id, a.at(8440)); !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), "was revoked") {
		t.Errorf("poll by the stolen node: got %v, want ErrDenied", err)
	}
	if err := connect(t, id, a.at(8442)); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("NATS connection by the stolen node: got %v, want an authorization error", err)
	}
	if !connected(t, stolen.at(9180))(0) {
		t.Error("the stolen node is connected or not running")
	}
}

// checkCannotDecrypt gives the thief everything that another node receives, and verifies that the stolen keys decrypt
// none of the new certificate keys.
func (a *hostScenario) checkCannotDecrypt(t *testing.T, disk string, old, fresh map[fleet.HostName]*x509.Certificate) {
	t.Helper()
	good, err := identity.Open(filepath.Join(a.edges[0].dir, "data", "identity"))
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.New(client.Options{
		Addrs: []string{a.at(8440)}, TLS: mtls.ClientTLS(good.Source, good.API, "", nil), Timeout: 20 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	set, err := c.Internal().Poll(t.Context(),
		fleet.Report{Node: good.Trust.Node, Boot: "b1", Sent: time.Now().UTC(), Manifests: []fleet.ManifestReport{}})
	if err != nil || set.Envelope == nil {
		t.Fatalf("%+v, %v", set, err)
	}
	fetch := func(ctx context.Context, d fleet.Digest) ([]byte, error) {
		return c.Internal().GetBlob(ctx, d)
	}
	thief, err := identity.Open(filepath.Join(disk, "identity"))
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		id    *identity.Identity
		state string
		had   map[fleet.HostName]*x509.Certificate
		want  map[fleet.HostName]*x509.Certificate
	}{
		"intended node": {good, t.TempDir(), nil, fresh},
		"the thief":     {thief, filepath.Join(disk, "state"), old, old},
	} {
		certificates := &sni.Table{}
		s, err := state.Open(state.Options{
			Dir: tc.state, Node: tc.id.Trust.Node, Group: tc.id.Trust.Group, Cluster: tc.id.Trust.Cluster,
			Incarnation:  tc.id.Trust.Incarnation,
			ManifestKeys: tc.id.ManifestKeys, RecoveryKey: tc.id.Trust.RecoveryKey, HPKEPrivate: tc.id.HPKE,
			Certificates: certificates, Telemetry: observability.Discard(),
		})
		if err != nil {
			t.Fatal(err)
		}
		checkTable := func(when string, want map[fleet.HostName]*x509.Certificate) {
			t.Helper()
			for h := range old {
				got, ok := certificates.Lookup(string(h))
				if ok != (want != nil) || ok && !got.Leaf.Equal(want[h]) {
					t.Errorf("%s: %s has an unexpected certificate for %s (found: %v)", when, name, h, ok)
				}
			}
		}
		checkTable("before", tc.had)
		s.Apply(t.Context(), set, fetch)
		checkTable("after", tc.want)
	}
}
