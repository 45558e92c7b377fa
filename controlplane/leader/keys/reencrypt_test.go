package keys_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// reencryptCluster applies proposals to a real state machine and records the batch sizes.
type reencryptCluster struct {
	t     *testing.T
	state *state.Store
	raft  *fsmtest.Log
	kek   *keyring.KEK
	log   bytes.Buffer

	mu    sync.Mutex
	sizes []int
	fail  error
}

func (c *reencryptCluster) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fail != nil {
		return nil, c.fail
	}
	if r, ok := b.(command.SecretsReencrypt); ok {
		c.sizes = append(c.sizes, len(r.Certificates)+len(r.Orders)+len(r.Entries)+len(r.Origins))
	}
	return c.raft.Propose(ctx, h, b)
}

func (c *reencryptCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *reencryptCluster) propose(b command.Body) {
	c.t.Helper()
	_, err := c.Propose(c.t.Context(), command.Header{Time: time.Now()}, b)
	c.must(err)
}

// newReencryptCluster returns a cluster with two KEKs, the first of them active, and n hosts with an order each.
func newReencryptCluster(t *testing.T, n int) *reencryptCluster {
	t.Helper()
	c := &reencryptCluster{t: t, state: state.New()}
	c.raft = fsmtest.NewLog(c.state)
	path := filepath.Join(t.TempDir(), "kek")
	first, err := keyring.NewKEK()
	c.must(err)
	c.must(first.Save(path))
	c.kek, err = keyring.AddKEK(path)
	c.must(err)
	c.kek.Use(func() string {
		rec, _ := c.state.Read().Cluster()
		return rec.KEK()
	})
	c.propose(command.ClusterInit{
		Cluster: fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c1", Zone: "edge.example"}, Secrets: c.secrets(c.kek)},
		Member:  fleet.Member{ID: "m1", API: "127.0.0.1:1"},
		Token: fleet.TokenRecord{
			Token: fleet.Token{ID: "op", Role: fleet.RoleOperator}, Hash: bytes.Repeat([]byte("H"), fleet.HashBytes),
		},
	})
	c.propose(command.TenantPut{
		Put: command.Put{Create: true}, ID: "acme",
		Spec: fleet.TenantSpec{Form: fleet.SecurityEdge, Group: fleet.DefaultGroup},
	})
	for i := range n {
		c.host(i)
	}
	return c
}

func (c *reencryptCluster) secrets(sealer keyring.Sealer) map[fleet.SecretName]fleet.Sealed {
	c.t.Helper()
	s, err := sealer.Seal([]byte("head key"), keyring.SecretAAD("c1", fleet.SecretManifestKey))
	c.must(err)
	return map[fleet.SecretName]fleet.Sealed{fleet.SecretManifestKey: s}
}

func numberedHost(i int) fleet.HostName { return fleet.HostName(fmt.Sprintf("h%d.example.com", i)) }

// host adds a host with a pending order.
func (c *reencryptCluster) host(i int) {
	c.t.Helper()
	c.propose(command.HostPut{
		Put: command.Put{Create: true}, Name: numberedHost(i), Tenant: "acme", Label: fmt.Sprint("l", i),
		Spec: fleet.HostSpec{Mode: fleet.ModeBlock, Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}},
	})
	c.order(i, c.kek)
}

func (c *reencryptCluster) order(i int, sealer keyring.Sealer) {
	c.t.Helper()
	encrypted, err := sealer.Seal([]byte(numberedHost(i)), keyring.CertKeyAAD("acme", numberedHost(i), "spki", 1))
	c.must(err)
	c.propose(command.OrderPut{Put: command.Put{Create: true}, Order: fleet.OrderRecord{
		Order: fleet.Order{
			ID: fleet.OrderID(fmt.Sprint("o", i)), Host: numberedHost(i), Tenant: "acme", Generation: 1,
			State: fleet.OrderQueued,
		}, Key: encrypted, SPKI: "spki",
	}})
}

// issue commits the certificate for a host's order.
func (c *reencryptCluster) issue(i int) {
	c.t.Helper()
	c.propose(command.CertificateCommit{Order: fleet.OrderID(fmt.Sprint("o", i)), Certificate: fleet.CertificateRecord{
		Certificate: fleet.Certificate{Host: numberedHost(i), Tenant: "acme", Generation: 1, SPKI: "spki", Chain: "pem"},
	}})
}

// entry stores a value in the format of certmagic's storage.
func (c *reencryptCluster) entry(key string, size int, sealer keyring.Sealer) {
	c.t.Helper()
	encrypted, err := sealer.Seal(bytes.Repeat([]byte("v"), size), keyring.StorageAAD(key))
	c.must(err)
	b, err := json.Marshal(encrypted)
	c.must(err)
	c.propose(command.EntryPut{Key: key, Value: b})
}

// originCert adds a client certificate for a host's origin.
func (c *reencryptCluster) originCert(i int) {
	c.t.Helper()
	cert := fleet.OriginCert{
		Host: numberedHost(i), Tenant: "acme", Origin: "https://203.0.113.1", Generation: 1, SPKI: "spki", Chain: "pem",
	}
	encrypted, err := c.kek.Seal([]byte(numberedHost(i)), keyring.OriginKeyAAD(cert))
	c.must(err)
	c.propose(command.OriginCertPut{Certificate: fleet.OriginCertRecord{OriginCert: cert, Key: encrypted}})
}

func (c *reencryptCluster) rotate() {
	c.t.Helper()
	names := c.kek.Names()
	c.propose(command.KEKRotate{
		From: names[0], To: names[1], Members: []fleet.MemberID{"m1"}, Secrets: c.secrets(c.kek.With(names[1])),
	})
}

func (c *reencryptCluster) pending() int {
	rec, _ := c.state.Read().Cluster()
	return c.state.Read().NotEncryptedWith(rec.KEK()).Count()
}

// run starts the loop. The returned function stops it and returns its error.
func (c *reencryptCluster) run() (end func() error) {
	ctx, cancel := context.WithCancel(c.t.Context())
	done := make(chan error, 1)
	l := &keys.ReencryptLoop{
		State: c.state, Sealer: c.kek, Proposer: c, Logger: slog.New(slog.NewTextHandler(&c.log, nil)), Now: time.Now,
	}
	go func() { done <- l.Run(ctx) }()
	return func() error {
		cancel()
		return <-done
	}
}

func TestReencrypt_AllSecrets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 300 // needs more than two batches
		c := newReencryptCluster(t, n)
		for i := range n / 2 {
			c.issue(i)
		}
		for i := range 4 {
			c.entry(fmt.Sprint("acme/large", i), 200<<10, c.kek)
		}
		const originCerts = 3 // origin client certificates
		for i := range originCerts {
			c.originCert(i)
		}
		end := c.run()
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(c.sizes) != 0 || c.pending() != 0 {
			t.Fatalf("re-encrypted batches %v before any rotation", c.sizes)
		}
		c.rotate()
		if got := c.pending(); got != n+4+originCerts {
			t.Errorf("got %d pending secrets after the rotation, want %d", got, n+4+originCerts)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if c.pending() != 0 {
			t.Errorf("got %d pending secrets, want 0", c.pending())
		}
		if total := sum(c.sizes); total != n+4+originCerts || slices.Max(c.sizes) > 128 || len(c.sizes) < 4 {
			t.Errorf("unexpected batch sizes %v", c.sizes)
		}
		c.checkDecrypts(n)

		// A write that was in flight during the rotation arrives late and is also re-encrypted.
		c.entry("acme/late", 10, c.kek.With(c.kek.Names()[0]))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if c.pending() != 0 {
			t.Error("late secret was not re-encrypted")
		}
		if err := end(); err != nil {
			t.Error(err)
		}
	})
}

func sum(sizes []int) (n int) {
	for _, s := range sizes {
		n += s
	}
	return n
}

// checkDecrypts verifies that the new KEK alone decrypts every secret.
func (c *reencryptCluster) checkDecrypts(n int) {
	c.t.Helper()
	only := c.kek.With(c.kek.Names()[1])
	v := c.state.Read()
	seen := 0
	for r := range v.Certificates() {
		if plain, err := only.Open(r.Key, keyring.CertKeyAAD(r.Tenant, r.Host, r.SPKI, r.Generation)); err != nil ||
			string(plain) != string(r.Host) || r.Key.Key != c.kek.Names()[1] {
			c.t.Errorf("certificate of %s: %q %v", r.Host, plain, err)
		}
		seen++
	}
	for _, r := range v.Orders() {
		if plain, err := only.Open(r.Key, keyring.CertKeyAAD(r.Tenant, r.Host, r.SPKI, r.Generation)); err != nil ||
			string(plain) != string(r.Host) || r.Key.Key != c.kek.Names()[1] {
			c.t.Errorf("order of %s: %q %v", r.Host, plain, err)
		}
		seen++
	}
	if seen != n {
		c.t.Errorf("got %d certificates and orders, want %d", seen, n)
	}
	for _, o := range v.OriginCertsOfTenant("acme") {
		if plain, err := only.Open(o.Key, keyring.OriginKeyAAD(o.OriginCert)); err != nil || string(plain) != string(o.Host) {
			c.t.Errorf("certificate of %s for %s: %q %v", o.Host, o.Origin, plain, err)
		}
	}
	for _, e := range v.EntriesBelow("acme/") {
		var s fleet.Sealed
		c.must(fleet.DecodeStrict(e.Value, &s))
		if plain, err := only.Open(s, keyring.StorageAAD(e.Key)); err != nil || len(plain) != 200<<10 {
			c.t.Errorf("%s: %d bytes, %v", e.Key, len(plain), err)
		}
	}
}

func TestReencrypt_SkipsUndecryptable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newReencryptCluster(t, 2)
		lost, err := keyring.NewKEK()
		c.must(err)
		c.entry("acme/lost", 10, lost)
		end := c.run()
		time.Sleep(time.Minute)
		synctest.Wait()
		c.rotate()
		time.Sleep(time.Hour)
		synctest.Wait()
		left := c.state.Read().NotEncryptedWith(c.kek.Names()[1])
		if left.Count() != 1 || !slices.Equal(left.Keys(), lost.Names()) {
			t.Errorf("pending keys = %v, want only the lost key", left.Keys())
		}
		if err := end(); err != nil {
			t.Error(err)
		}
		if logged := c.log.String(); strings.Count(logged, "failed to re-encrypt secrets") != 1 ||
			!strings.Contains(logged, lost.Names()[0]) {
			t.Errorf("log = %s, want one warning that names the lost key", logged)
		}
	})
}

func TestReencrypt_ProposalError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newReencryptCluster(t, 1)
		c.rotate()
		c.fail = errors.New("no quorum")
		end := c.run()
		synctest.Wait()
		if err := end(); !errors.Is(err, c.fail) {
			t.Errorf("Run returned %v, want the proposal error", err)
		}
	})
}
