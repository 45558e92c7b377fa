package hosts_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

const shopHost fleet.HostName = "shop.example.com"

// deletionCluster is a real state machine with real keys, a bundle library and two nodes.
type deletionCluster struct {
	*fsmtest.Log
	t     *testing.T
	state *state.Store
	kek   *keyring.KEK
	lib   *blobs.Library
}

func (c *deletionCluster) try(b command.Body) error {
	_, err := c.Propose(c.t.Context(), command.Header{Time: time.Now()}, b)
	return err
}

func (c *deletionCluster) must(bs ...command.Body) {
	c.t.Helper()
	for _, b := range bs {
		if err := c.try(b); err != nil {
			c.t.Fatalf("%s: %v", b.Type(), err)
		}
	}
}

var createOnly = command.Put{Create: true}

func claimShop(tenant fleet.TenantID, label string) command.HostPut {
	return command.HostPut{
		Put: createOnly, Name: shopHost, Tenant: tenant, Label: label,
		Spec: fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}},
	}
}

// newDeletionCluster returns a cluster with two tenants, two nodes and a host with a certificate.
func newDeletionCluster(t *testing.T) *deletionCluster {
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
	c := &deletionCluster{t: t, kek: kek, state: s, Log: fsmtest.NewLog(s), lib: blobs.New(s, k)}
	hash := make([]byte, fleet.HashBytes)
	c.must(command.ClusterInit{
		Cluster: rec, Member: fleet.Member{ID: "m1", API: "127.0.0.1:1", NATS: "127.0.0.1:2", Format: command.Format},
		Token: fleet.TokenRecord{Token: fleet.Token{ID: "op", Role: fleet.RoleOperator}, Hash: hash},
	})
	for i, id := range []fleet.NodeID{"n1", "n2"} {
		_, public, err := keyring.NewHPKEKey()
		if err != nil {
			t.Fatal(err)
		}
		token := fleet.JoinTokenRecord{
			JoinToken: fleet.JoinToken{
				ID: fleet.TokenID("j" + id), Kind: fleet.JoinNode, Group: "default", Region: "eu",
				ExpiresAt: time.Now().Add(time.Minute),
			}, Hash: hash,
		}
		c.must(command.JoinTokenPut{Token: token}, command.NodeEnroll{
			Token: token.ID, ID: id,
			Spec:     fleet.NodeSpec{Addresses: []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(i + 1)})}},
			Identity: fleet.NodeIdentity{HPKE: public},
		})
	}
	for _, id := range []fleet.TenantID{"acme", "beta"} {
		c.must(command.TenantPut{Put: createOnly, ID: id, Spec: fleet.TenantSpec{Form: fleet.SecurityEdge, Group: "default"}})
	}
	encrypted, err := kek.Seal([]byte("PRIVATE KEY"), keyring.CertKeyAAD("acme", shopHost, "spki", 1))
	if err != nil {
		t.Fatal(err)
	}
	c.must(
		claimShop("acme", "la"),
		command.HostObserve{
			Name: shopHost, Tenant: "acme",
			Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}},
		},
		command.OrderPut{
			Put: createOnly, Order: fleet.OrderRecord{
				Order: fleet.Order{ID: "o1", Host: shopHost, Tenant: "acme", Generation: 1, State: fleet.OrderQueued},
				Key:   encrypted, SPKI: "spki",
			},
		},
		command.CertificateCommit{
			Order: "o1", Certificate: fleet.CertificateRecord{
				Certificate: fleet.Certificate{Host: shopHost, Tenant: "acme", Generation: 1, SPKI: "spki", Chain: "chain"},
			},
		},
	)
	return c
}

// deletionLoop and manifestLoop return the Run functions of the leader loops.
func (c *deletionCluster) deletionLoop() func(context.Context) error {
	return (&hosts.DeletionLoop{
		State: c.state, Proposer: c, Fetch: c.lib.Blob, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
	}).Run
}

func (c *deletionCluster) manifestLoop() func(context.Context) error {
	return (&manifests.Loop{
		State: c.state, Library: c.lib, Proposer: c, Publish: func(string, []byte) error { return nil }, Now: time.Now,
	}).Run
}

// lead runs the leader loops until the test ends.
func (c *deletionCluster) lead(loops ...func(context.Context) error) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	for _, run := range loops {
		wg.Go(func() {
			if err := run(ctx); err != nil {
				c.t.Error(err)
			}
		})
	}
	c.t.Cleanup(func() {
		cancel()
		wg.Wait()
	})
	c.settle()
}

func (c *deletionCluster) settle() {
	time.Sleep(5 * time.Second)
	synctest.Wait()
}

// report marks a node as up and running the latest manifests of the given kinds.
func (c *deletionCluster) report(id fleet.NodeID, kinds ...fleet.ManifestKind) {
	c.t.Helper()
	v := c.state.Read()
	n, _ := v.Node(id)
	o := n.Observed
	o.State, o.Serving = fleet.NodeUp, true
	for _, kind := range kinds {
		h, ok := v.Manifest("default", kind)
		if !ok {
			c.t.Fatalf("no manifest of kind %s", kind)
		}
		o.Manifests = append(slices.DeleteFunc(slices.Clone(o.Manifests),
			func(r fleet.ManifestReport) bool { return r.Kind == kind }),
			fleet.ManifestReport{Kind: kind, Version: h.Version, Root: h.Root})
	}
	c.must(command.NodesReport{Reports: []command.NodeReport{{ID: id, Observed: o}}})
	c.settle()
}

// withRetiredHost returns a cluster whose host was retired after both nodes received it.
func withRetiredHost(t *testing.T) *deletionCluster {
	t.Helper()
	c := newDeletionCluster(t)
	c.lead(c.deletionLoop(), c.manifestLoop())
	c.report("n1", fleet.TenantKinds...)
	c.report("n2", fleet.TenantKinds...)
	c.must(command.HostRetire{Name: shopHost, Tenant: "acme"})
	c.settle()
	return c
}

func (c *deletionCluster) isDeleting() bool {
	h, ok := c.state.Read().Host(shopHost)
	if ok && (h.Observed.Phase != fleet.PhaseDeleting || !h.Deleting()) {
		c.t.Errorf("%+v", h)
	}
	return ok
}

func TestDeletion_WaitsForAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withRetiredHost(t)
		if _, ok := c.state.Read().Certificate(shopHost); ok {
			t.Error("certificate was not deleted")
		}
		for _, step := range []func(){
			func() {},
			func() { c.report("n1", fleet.TenantKinds...) },
			func() { c.report("n2", fleet.ManifestConfig) },
		} {
			step()
			if !c.isDeleting() {
				t.Fatal("host was deleted while a node still serves it")
			}
			if err := c.try(claimShop("beta", "lb")); !errors.Is(err, fleet.ErrConflict) ||
				strings.Contains(fmt.Sprint(err), "acme") {
				t.Errorf("claim by another tenant: got %v, want ErrConflict without the owner's name", err)
			}
		}
		c.report("n2", fleet.ManifestCerts)
		if c.isDeleting() {
			t.Fatal("host was not deleted after all nodes acknowledged")
		}
		l, ok := c.state.Read().Label("la")
		if !ok || l.Host != shopHost || l.Tenant != "acme" || l.DeletedAt.IsZero() {
			t.Errorf("tombstone = %+v", l)
		}
		if err := c.try(claimShop("beta", "la")); !errors.Is(err, fleet.ErrConflict) {
			t.Errorf("reusing the label: got %v, want ErrConflict", err)
		}
		c.must(claimShop("beta", "lb"))
	})
}

func TestDeletion_WaitsForFirstManifests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newDeletionCluster(t)
		c.report("n1")
		c.must(command.HostRetire{Name: shopHost, Tenant: "acme"})
		c.lead(c.deletionLoop())
		if !c.isDeleting() {
			t.Fatal("host was deleted before any manifest exists")
		}
		c.lead(c.manifestLoop())
		if !c.isDeleting() {
			t.Fatal("host was deleted before the node acknowledged")
		}
		c.report("n1", fleet.TenantKinds...)
		if c.isDeleting() {
			t.Error("host was not deleted after the node acknowledged")
		}
	})
}

func TestDeletion_IgnoresDownNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withRetiredHost(t)
		c.report("n1", fleet.TenantKinds...)
		if !c.isDeleting() {
			t.Fatal("host was deleted while a node still serves it")
		}
		n, _ := c.state.Read().Node("n2")
		n.Observed.State = fleet.NodeDown
		c.must(command.NodesReport{Reports: []command.NodeReport{{ID: "n2", Observed: n.Observed}}})
		c.settle()
		if c.isDeleting() {
			t.Error("a node that is down blocks the deletion")
		}
	})
}

func TestDeletion_Timeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withRetiredHost(t)
		time.Sleep(hosts.DeletionTimeout - time.Minute)
		if !c.isDeleting() {
			t.Fatal("host was deleted before the timeout")
		}
		time.Sleep(2 * time.Minute)
		if c.isDeleting() {
			t.Error("host was not deleted after the timeout")
		}
	})
}
