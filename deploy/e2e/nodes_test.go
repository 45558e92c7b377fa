package e2e_test

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// spawn starts the supervisor. The caller must stop it.
func (e *edge) spawn(token string, log *buffer) *localfleet.Process {
	e.t.Helper()
	return spawn(e.t, program("edgesupervisor", []string{"EDGEFLEET_JOIN_TOKEN=" + token}, log, "run", "--config", e.file()))
}

// start runs the supervisor until stop is called or the test ends.
func (e *edge) start(token string) (log *buffer, stop func()) {
	e.t.Helper()
	log = &buffer{}
	p := e.spawn(token, log)
	stop = func() { terminate(e.t, p, 30*time.Second) }
	e.t.Cleanup(stop)
	return log, stop
}

// n1 returns node n1, or the zero value if it does not exist.
func (m *member) n1() fleet.Node {
	m.t.Helper()
	n, err := m.client().GetNode(m.t.Context(), "n1")
	if err != nil && !errors.Is(err, fleet.ErrNotFound) {
		m.t.Fatal(err)
	}
	return n.Node
}

// nodeCA extracts the cluster's node CA from a snapshot, using the key-encryption key.
func (m *member) nodeCA() (fleet.ClusterID, *mtls.CA) {
	m.t.Helper()
	file := filepath.Join(m.t.TempDir(), "edgefleet.snapshot")
	m.must("cluster", "snapshot", "save", file)
	kek, err := keyring.LoadKEK(m.kek)
	if err != nil {
		m.t.Fatal(err)
	}
	loaded, err := backup.Load(bytes.NewReader(read(m.t, file)), kek)
	if err != nil {
		m.t.Fatal(err)
	}
	cluster, _ := loaded.State.Read().Cluster()
	return cluster.ID, loaded.Keys.NodeCA
}

// backdateCert replaces the node's certificate with one for the same key that was issued days ago and has expired.
func (e *edge) backdateCert(m *member, days int) {
	e.t.Helper()
	dir := filepath.Join(e.dir, "data", "identity")
	block, _ := pem.Decode(read(e.t, filepath.Join(dir, "node.crt")))
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		e.t.Fatal(err)
	}
	cluster, ca := m.nodeCA()
	expired, err := ca.SignNode(cluster, fleet.NodeID(e.id), leaf.PublicKey, time.Now().AddDate(0, 0, -days))
	if err != nil {
		e.t.Fatal(err)
	}
	write(e.t, filepath.Join(dir, "node.crt"), string(expired))
}

// connected returns a function that reports whether a node's NATS connection gauge equals want.
func connected(t *testing.T, admin string) func(want float64) bool {
	t.Helper()
	return func(want float64) bool {
		got, ok := series(t, admin)["edgefleet_node_session_connected"]
		return ok && got == want
	}
}

func TestNode_ExpiredIdentityAndCloneDetection(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	original, copied := newEdge(t, "n1", c.member), newEdge(t, "n1", c.member)
	_, stop := original.start(c.must("node", "join-token"))
	eventually(t, "n1 is up", func() bool { return c.n1().Observed.State == fleet.NodeUp })
	stop()
	original.backdateCert(c.member, 9)
	if err := os.CopyFS(filepath.Join(copied.dir, "data"), os.DirFS(filepath.Join(original.dir, "data"))); err != nil {
		t.Fatal(err)
	}

	original.start("")
	eventually(t, "n1 has a certificate again", func() bool {
		n := c.n1()
		return n.Renewal.Generation == 1 && time.Until(n.Identity.NotAfter) > 23*time.Hour
	})
	eventually(t, "n1 is connected", func() bool { return connected(t, original.at(9180))(1) })

	log, stop := copied.start("")
	eventually(t, "n1 is locked", func() bool { return c.n1().Lock != nil })
	eventually(t, "the copy logs the lock", func() bool { return strings.Contains(log.String(), "node n1 is locked since") })
	if line := lineWith(c.must("node", "list"), "n1"); !strings.Contains(line, "locked") {
		t.Errorf("node list output: %q", line)
	}
	if r := c.fleetctl("node", "show", "n1"); !strings.Contains(r.stdout, "renewal with a superseded key") {
		t.Errorf("node show output: %s", r.stdout)
	}
	if r := c.fleetctl("audit", "list", "--object", "node/n1"); !strings.Contains(r.stdout, "node_lock") {
		t.Errorf("audit list output: %s", r.stdout)
	}
	if !strings.Contains(c.log.String(), "locked node: identity is in use on two machines") {
		t.Errorf("member did not log the lock: %s", c.log)
	}
	eventually(t, "the original is disconnected too", func() bool { return connected(t, original.at(9180))(0) })
	stop()
	c.must("node", "unlock", "n1", "--reason", "the copy is gone")
	eventually(t, "the original reconnects", func() bool { return connected(t, original.at(9180))(1) })

	// A copy with the current key is detected long before any renewal, because both copies report.
	if err := os.RemoveAll(filepath.Join(copied.dir, "data")); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(filepath.Join(copied.dir, "data", "identity"),
		os.DirFS(filepath.Join(original.dir, "data", "identity"))); err != nil {
		t.Fatal(err)
	}
	copied.start("")
	eventually(t, "n1 is locked again", func() bool {
		n := c.n1()
		return n.Lock != nil && strings.Contains(n.Lock.Reason, "two machines are reporting")
	})
	eventually(t, "both are disconnected", func() bool {
		return connected(t, original.at(9180))(0) && connected(t, copied.at(9180))(0)
	})
}

// poll polls one member over HTTPS with a node's identity. connect tries the identity on NATS.
func poll(t *testing.T, id *identity.Identity, address string) error {
	t.Helper()
	cl, err := client.New(client.Options{
		Addrs: []string{address}, TLS: mtls.ClientTLS(id.Source, id.API, "", nil), Timeout: 20 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	_, err = cl.Internal().Poll(t.Context(),
		fleet.Report{Node: id.Trust.Node, Boot: "b1", Sent: time.Now().UTC(), Manifests: []fleet.ManifestReport{}})
	return err
}

func connect(t *testing.T, id *identity.Identity, address string) error {
	t.Helper()
	tc := mtls.ClientTLS(id.Source, id.Members, mtls.MemberServerName(id.Trust.Cluster), mtls.MembersOnly(id.Trust.Cluster))
	conn, err := nats.Connect("tls://"+address, nats.Secure(tc), nats.CustomInboxPrefix(id.Trust.Node.InboxPrefix()),
		nats.MaxReconnects(0))
	if err == nil {
		conn.Close()
	}
	return err
}

func TestNode_RevokedWithoutQuorum(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	home := t.TempDir()
	f, err := startFleet(filepath.Join(home, "home"), "--members", "3", "--nodes", "2")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := f.stop(); err != nil {
			t.Error(err)
		}
	})
	ids := map[string]*identity.Identity{}
	for _, e := range f.Edges {
		id, err := identity.Open(filepath.Join(f.dir, "data", e.ID, "identity"))
		if err != nil {
			t.Fatal(err)
		}
		ids[e.ID] = id
	}
	good, bad := ids[f.Edges[0].ID], ids[f.Edges[1].ID]
	goodConnected, badConnected := connected(t, f.adminAddresses()[f.Edges[0].ID]), connected(t,
		f.adminAddresses()[f.Edges[1].ID])
	eventually(t, "both nodes are connected", func() bool { return goodConnected(1) && badConnected(1) })
	op, err := client.New(client.Options{
		Addrs: []string{f.Members[0].API, f.Members[1].API, f.Members[2].API}, CACert: read(t, f.CACert),
		Token: f.Token, Timeout: 20 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := op.Do(t.Context(), http.MethodDelete, "/v1/nodes/"+string(bad.Trust.Node), nil, nil, nil); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the revoked node is disconnected", func() bool { return badConnected(0) })
	survivor := f.Members[2]
	eventually(t, "the survivor rejects the revoked node", func() bool {
		return errors.Is(poll(t, bad, survivor.API), fleet.ErrDenied)
	})

	// Kill two of three members and restart the third.
	control := devfleet.Control{Dir: f.dir}
	for _, m := range []string{f.Members[0].ID, f.Members[1].ID, survivor.ID} {
		if err := control.Do(t.Context(), "kill", m); err != nil {
			t.Fatal(err)
		}
	}
	if err := control.Do(t.Context(), "start", survivor.ID); err != nil {
		t.Fatal(err)
	}
	bus := strings.Replace(survivor.API, ":8440", ":8442", 1)
	eventually(t, "the survivor serves the other node", func() bool {
		return poll(t, good, survivor.API) == nil && connect(t, good, bus) == nil
	})
	if err := poll(t, bad, survivor.API); !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), "was revoked") {
		t.Errorf("poll by the revoked node: got %v, want ErrDenied", err)
	}
	if err := connect(t, bad, bus); !errors.Is(err, nats.ErrAuthorization) {
		t.Errorf("NATS connection by the revoked node: got %v, want an authorization error", err)
	}
	if !badConnected(0) {
		t.Error("the revoked node is connected or not running")
	}
	if err := op.Do(t.Context(), http.MethodDelete, "/v1/nodes/"+string(good.Trust.Node), nil, nil,
		nil); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("write without a quorum: got %v, want ErrUnavailable", err)
	}
}

// edge is a configured node that is not yet enrolled.
type edge struct {
	t       *testing.T
	dir, ip string
	id      string
	members []string
}

func newEdge(t *testing.T, id string, m *member) *edge {
	t.Helper()
	e := &edge{t: t, dir: t.TempDir(), ip: testenv.LoopbackIP(), id: id, members: []string{m.at(8440)}}
	e.configure()
	return e
}

func (e *edge) at(port int) string { return fmt.Sprintf("%s:%d", e.ip, port) }
func (e *edge) file() string       { return filepath.Join(e.dir, "edge.yaml") }

// configure writes the configuration file; see member.configure.
func (e *edge) configure(lines ...string) {
	e.t.Helper()
	c := localfleet.NewNodeConfig(e.id, e.ip, filepath.Join(e.dir, "data"), e.members[:1])
	c.Admin = e.at(9180)
	writeConfig(e.t, e.file(), c, lines)
}

// run runs the supervisor and expects it to exit.
func (e *edge) run(token string) result {
	e.t.Helper()
	return run(e.t, "edgesupervisor", []string{"EDGEFLEET_JOIN_TOKEN=" + token}, "run", "--config", e.file())
}

// The control plane and node n2 run the simulated next release, in which virtual patches require bundle format 2. Node
// n1 rejects such a bundle and keeps the tenant's previous rules.
func TestNode_OlderBuildKeepsSupportedRules(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a second version of the binaries")
	}
	t.Parallel()
	buildFuture(t, "controlplane/cmd/controlplane", "edgenode/cmd/edgenode")
	c := newCluster(t)
	c.stop()
	c.build = future
	c.start()
	var e *edge
	for _, id := range []string{"n1", "n2"} {
		e = newEdge(t, id, c.member)
		if id == "n2" {
			e.configure("worker: " + filepath.Join(binaries, "future/edgenode"))
		}
		e.start(c.must("node", "join-token"))
	}
	status := func(tenant, want string) func() bool {
		return func() bool {
			return strings.Contains(c.fleetctl("ruleset", "status", "--tenant", tenant).stdout, want)
		}
	}
	c.must("rule", "add", "--tenant", "red", "--pattern", "first", "--type", "custom")
	eventually(t, "both nodes run a rule that both support", status("red", "live on 2/2 nodes"))
	c.must("rule", "add", "--tenant", "red", "--kind", "vpatch", "--pattern", "second")
	eventually(t, "only the new node runs an unsupported rule", status("red", "live on 1/2 nodes"))
	const reason = "the bundle has settings that node release dev does not support: upgrade the node to release dev or later"
	eventually(t, "the status explains why the old node is behind", status("red", reason))
	if r := c.fleetctl("node", "show", "n1"); r.code != fleet.ExitOK || !strings.Contains(lineWith(r.stdout, reason), "red") {
		t.Errorf("node show output: %s", r.stdout)
	}
	if r := run(t, "edgenode", nil, "check", "--state", "--config", e.file()); r.code == fleet.ExitOK ||
		!strings.Contains(r.stderr, "failed to load the ruleset of tenant red") {
		t.Errorf("check of the new state with the old worker: exit code %d: %s", r.code, r.stderr)
	}
	c.must("rule", "add", "--tenant", "blue", "--pattern", "third", "--type", "custom")
	eventually(t, "other tenants' changes reach the old node", status("blue", "live on 2/2 nodes"))
}
