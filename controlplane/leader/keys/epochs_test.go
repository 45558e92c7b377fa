package keys_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	leaderkeys "github.com/edgefleet/edgefleet/controlplane/leader/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// epochCluster is a real state machine with real keys and a bundle library.
type epochCluster struct {
	t    *testing.T
	kek  *keyring.KEK
	lib  *blobs.Library
	node map[fleet.NodeID][]byte // private HPKE keys

	state    *state.Store
	raft     *fsmtest.Log
	rekeyErr error

	mu    sync.Mutex
	log   []command.Type
	bytes int
}

func (c *epochCluster) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := b.(command.GroupRekey); ok && c.rekeyErr != nil {
		return nil, c.rekeyErr
	}
	result, err := c.raft.Propose(ctx, h, b)
	if err != nil {
		return nil, err
	}
	entry, err := command.Encode(h, b)
	c.log = append(c.log, b.Type())
	c.bytes += len(entry)
	return result, err
}

func (c *epochCluster) must(bs ...command.Body) {
	c.t.Helper()
	for _, b := range bs {
		if _, err := c.Propose(c.t.Context(), command.Header{Time: time.Now()}, b); err != nil {
			c.t.Fatalf("%s: %v", b.Type(), err)
		}
	}
}

// takeLog returns the commands committed since the last call and their total size.
func (c *epochCluster) takeLog() (log []command.Type, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	log, bytes = c.log, c.bytes
	c.log, c.bytes = nil, 0
	return log, bytes
}

// newEpochCluster returns a cluster with two nodes and a tenant with the given number of certificates.
func newEpochCluster(t *testing.T, certificates int) *epochCluster {
	t.Helper()
	kek, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	rec, err := keys.Generate("c1", "edge.example.net", kek, nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	k, err := keys.Open(rec, kek)
	if err != nil {
		t.Fatal(err)
	}
	s := state.New()
	c := &epochCluster{
		t: t, kek: kek, state: s, raft: fsmtest.NewLog(s), lib: blobs.New(s, k), node: map[fleet.NodeID][]byte{},
	}
	hash, create := make([]byte, fleet.HashBytes), command.Put{Create: true}
	c.must(
		command.ClusterInit{
			Cluster: rec, Member: fleet.Member{ID: "m1", API: "127.0.0.1:1", NATS: "127.0.0.1:2"},
			Token: fleet.TokenRecord{Token: fleet.Token{ID: "op", Role: fleet.RoleOperator}, Hash: hash},
		},
		command.TenantPut{Put: create, ID: "acme", Spec: fleet.TenantSpec{Form: fleet.SecurityEdge, Group: "default"}},
	)
	for i, id := range []fleet.NodeID{"n1", "n2"} {
		private, public, err := keyring.NewHPKEKey()
		if err != nil {
			t.Fatal(err)
		}
		c.node[id] = private
		token := fleet.JoinTokenRecord{
			JoinToken: fleet.JoinToken{
				ID: fleet.TokenID("j" + id), Kind: fleet.JoinNode, Group: "default", Region: "eu",
				ExpiresAt: time.Now().Add(time.Minute),
			}, Hash: hash,
		}
		addr := netip.AddrFrom4([4]byte{198, 51, 100, byte(i + 1)})
		c.must(command.JoinTokenPut{Token: token}, command.NodeEnroll{
			Token: token.ID, ID: id, Spec: fleet.NodeSpec{Addresses: []netip.Addr{addr}},
			Identity: fleet.NodeIdentity{HPKE: public},
		})
	}
	for i := range certificates {
		c.issue(fleet.HostName(fmt.Sprintf("h%d.example.com", i)), i)
	}
	return c
}

const customerKey = "PRIVATE KEY OF A CUSTOMER"

func (c *epochCluster) issue(h fleet.HostName, i int) {
	c.t.Helper()
	encrypted, err := c.kek.Seal([]byte(customerKey), keyring.CertKeyAAD("acme", h, "spki", 1))
	if err != nil {
		c.t.Fatal(err)
	}
	id := fleet.OrderID(fmt.Sprintf("o%d", i))
	c.must(
		command.HostPut{
			Put: command.Put{Create: true}, Name: h, Tenant: "acme", Label: fmt.Sprintf("l%d", i),
			Spec: fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}},
		},
		command.OrderPut{
			Put: command.Put{Create: true}, Order: fleet.OrderRecord{
				Order: fleet.Order{ID: id, Host: h, Tenant: "acme", Generation: 1, State: fleet.OrderQueued},
				Key:   encrypted, SPKI: "spki",
			},
		},
		command.CertificateCommit{
			Order: id, Certificate: fleet.CertificateRecord{
				Certificate: fleet.Certificate{Host: h, Tenant: "acme", Generation: 1, SPKI: "spki", Chain: "chain"},
			},
		},
	)
}

// lead runs the leader loops until stop is called.
func (c *epochCluster) lead() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	e := &leaderkeys.EpochLoop{State: c.state, Proposer: c, Logger: slog.New(slog.DiscardHandler), Now: time.Now}
	h := &manifests.Loop{
		State: c.state, Library: c.lib, Proposer: c, Publish: func(string, []byte) error { return nil }, Now: time.Now,
	}
	var wg sync.WaitGroup
	for _, run := range []func(context.Context) error{e.Run, h.Run} {
		wg.Go(func() {
			if err := run(ctx); err != nil {
				c.t.Error(err)
			}
		})
	}
	c.settle()
	return func() {
		cancel()
		wg.Wait()
	}
}

// settle waits for the loops to become idle.
func (c *epochCluster) settle() {
	time.Sleep(5 * time.Second)
	synctest.Wait()
}

func (c *epochCluster) epoch() fleet.GroupEpoch { return c.state.Read().Epoch("default") }

// canDecrypt reports whether a node can decrypt the current certificate bundle with the key in env.
func (c *epochCluster) canDecrypt(id fleet.NodeID, env fleet.KeyEnvelope) bool {
	c.t.Helper()
	key, err := keyring.OpenEnvelope(env, id, c.node[id])
	if err != nil {
		return false
	}
	b, err := bundle.ReadTenant("acme", c.lib.Root("default", fleet.ManifestCerts), c.lib.Blob)
	if err != nil {
		c.t.Fatal(err)
	}
	var certs fleet.CertsBundle
	if err := fleet.DecodeStrict(b, &certs); err != nil || len(certs.Certificates) == 0 {
		c.t.Fatal(certs, err)
	}
	for _, bc := range certs.Certificates {
		plain, err := key.Open(bc.Key, keyring.CertKeyAAD("acme", bc.Host, bc.SPKI, bc.Generation))
		if err != nil {
			return false
		}
		if string(plain) != customerKey {
			c.t.Fatalf("key of %s = %q", bc.Host, plain)
		}
	}
	return true
}

func TestEpoch_DailyRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newEpochCluster(t, 1)
		stop := c.lead()
		start := time.Now()
		for day := range uint64(3) {
			if e := c.epoch(); e.Number != day+1 || (day > 0 && e.Cause != fleet.EpochDaily) {
				t.Errorf("after %v: %+v", time.Since(start), e)
			}
			time.Sleep(fleet.EpochLifetime)
		}
		stop()
		// After days without a leader, there is one rotation rather than one per day.
		n := c.epoch().Number
		time.Sleep(10 * fleet.EpochLifetime)
		stop = c.lead()
		defer stop()
		if e := c.epoch(); e.Number != n+1 || e.Cause != fleet.EpochDaily {
			t.Errorf("after days without a leader: %+v", e)
		}
	})
}

func TestEpoch_RevokedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newEpochCluster(t, 3)
		stop := c.lead()
		before := map[fleet.NodeID]fleet.KeyEnvelope{}
		for id := range c.node {
			set, err := c.lib.ManifestSet(id)
			if err != nil || !c.canDecrypt(id, *set.Envelope) {
				t.Fatalf("%s: %v", id, err)
			}
			before[id] = *set.Envelope
		}
		c.must(command.NodeRevoke{ID: "n2"})
		c.settle()
		if e := c.epoch(); e.Number != 2 || e.Cause != fleet.EpochEvicted || e.Node != "n2" {
			t.Fatalf("%+v", e)
		}
		if _, err := c.lib.ManifestSet("n2"); !errors.Is(err, fleet.ErrDenied) {
			t.Errorf("poll by revoked node: got %v, want ErrDenied", err)
		}
		if c.canDecrypt("n2", before["n2"]) || c.canDecrypt("n1", before["n1"]) {
			t.Error("old group key decrypts the new bundle")
		}
		set, err := c.lib.ManifestSet("n1")
		if err != nil || !c.canDecrypt("n1", *set.Envelope) {
			t.Errorf("remaining node cannot decrypt the bundle: %v", err)
		}
		if c.canDecrypt("n2", *set.Envelope) {
			t.Error("revoked node can decrypt another node's envelope")
		}
		// A new leader does not repeat the rotation, but the next revocation causes another.
		stop()
		stop = c.lead()
		defer stop()
		if e := c.epoch(); e.Number != 2 {
			t.Errorf("after a leader change: %+v", e)
		}
		c.must(command.NodeRevoke{ID: "n1"})
		c.settle()
		if e := c.epoch(); e.Number != 3 || e.Node != "n1" {
			t.Errorf("%+v", e)
		}
	})
}

// The log size of a rotation does not depend on the number of certificates.
func TestEpoch_ConstantLogSize(t *testing.T) {
	type cost struct {
		log   []command.Type
		bytes int
	}
	costs := map[int]cost{}
	for _, n := range []int{1, 200} {
		synctest.Test(t, func(t *testing.T) {
			c := newEpochCluster(t, n)
			stop := c.lead()
			defer stop()
			root := c.lib.Root("default", fleet.ManifestCerts)
			c.takeLog()
			time.Sleep(fleet.EpochLifetime)
			c.settle()
			log, bytes := c.takeLog()
			if c.lib.Root("default", fleet.ManifestCerts) == root {
				t.Error("certificate bundle was not re-encrypted")
			}
			costs[n] = cost{log, bytes}
		})
	}
	want := []command.Type{command.TypeGroupRekey, command.TypeManifestsAdvance}
	for n, got := range costs {
		if diff := cmp.Diff(want, got.log); diff != "" {
			t.Errorf("with %d certificates: %s", n, diff)
		}
	}
	if one, many := costs[1].bytes, costs[200].bytes; many-one > 8 || one-many > 8 { // timestamps vary in length
		t.Errorf("%d bytes with one certificate, %d with 200", one, many)
	}
}

// A restore rolls the epoch back. Later epochs must not reuse keys that a revoked node already knows.
func TestEpoch_NoKeyReuseAfterRestore(t *testing.T) {
	e := fleet.GroupEpoch{Number: 7}
	seen := map[uint64]bool{}
	for _, incarnation := range []uint64{1, 2, 3} {
		k := e.Key(incarnation)
		if seen[k] || len(seen) > 0 && k <= (fleet.GroupEpoch{Number: 1 << 20}).Key(incarnation-1) {
			t.Errorf("incarnation %d reuses key epoch %d", incarnation, k)
		}
		seen[k] = true
	}
	if e.Key(0) != 7 || e.Key(1) != 7 {
		t.Error("key epochs of the first incarnation must equal the epoch numbers")
	}
}

func TestEpoch_RetriesAfterConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newEpochCluster(t, 1)
		c.rekeyErr = fleet.NewError(fleet.ErrConflict, "", "upgrade the others")
		stop := c.lead()
		defer stop()
		time.Sleep(fleet.EpochLifetime)
		c.settle()
		if e := c.epoch(); e.Number != 1 {
			t.Fatalf("%+v", e)
		}
		c.mu.Lock()
		c.rekeyErr = nil
		c.mu.Unlock()
		time.Sleep(2 * time.Minute)
		c.settle()
		if e := c.epoch(); e.Number != 2 {
			t.Errorf("%+v", e)
		}
	})
}
