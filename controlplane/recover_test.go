package controlplane_test

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/recovery"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

func (c *cluster) recoveryKey() []byte {
	c.t.Helper()
	opts, err := os.ReadFile(filepath.Join(c.members[0].config.DataDir, "recovery.key"))
	if err != nil {
		c.t.Fatal(err)
	}
	return opts
}

func (c *cluster) snapshot() []byte {
	c.t.Helper()
	var opts bytes.Buffer
	c.await("a snapshot is saved", func() bool {
		opts.Reset()
		return c.client().SaveSnapshot(c.t.Context(), &opts) == nil
	})
	return opts.Bytes()
}

// awaitStatus waits for a leader and returns the cluster status with the state hash.
func (c *cluster) awaitStatus() apiv1.ClusterStatus {
	c.t.Helper()
	var s apiv1.ClusterStatus
	c.await("a leader is elected", func() bool {
		var err error
		s, err = c.client().GetCluster(c.t.Context(), client.ClusterOptions{Hash: true})
		return err == nil && s.Leader != ""
	})
	return s
}

func (c *cluster) addTenant(id fleet.TenantID) {
	c.t.Helper()
	c.await("tenant "+string(id)+" exists", func() bool {
		_, err := c.client().CreateTenant(c.t.Context(), apiv1.TenantCreate{ID: id})
		return err == nil || errors.Is(err, fleet.ErrConflict)
	})
}

func (c *cluster) hasTenant(id fleet.TenantID) bool {
	_, err := c.client().GetTenant(c.t.Context(), id)
	return err == nil
}

func TestRecover(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	c.addTenant("acme")
	key := c.recoveryKey()
	first := c.members[0].config
	peers, err := recovery.ParsePeers("m1=" + first.RaftListen)
	if err != nil {
		t.Fatal(err)
	}
	opts := recovery.Options{RecoveryKey: key, Now: time.Now()}
	if _, err := controlplane.Recover(first, peers, opts); !errors.Is(err, fleet.ErrConflict) ||
		!strings.Contains(err.Error(), "in use by another process") {
		t.Errorf("a running member: %v", err)
	}
	for _, m := range c.members {
		m.stop(t)
	}
	// A rejected recovery changes nothing.
	_, otherKey, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	wrong, err := manifest.EncodeRecoveryKey(otherKey)
	if err != nil {
		t.Fatal(err)
	}
	errCanceled := errors.New("canceled by the operator")
	for name, tt := range map[string]struct {
		peers string
		opts  recovery.Options
		want  error
	}{
		"peers omit this member": {"m2=127.0.0.1:1", opts, fleet.ErrInvalid},
		"wrong address":          {"m1=127.0.0.1:1", opts, fleet.ErrInvalid},
		"unknown peer":           {"m1=" + first.RaftListen + ",m9=127.0.0.1:1", opts, fleet.ErrInvalid},
		"wrong recovery key": {
			"m1=" + first.RaftListen, recovery.Options{RecoveryKey: wrong, Now: time.Now()}, fleet.ErrDenied,
		},
		"old incarnation": {
			"m1=" + first.RaftListen, recovery.Options{RecoveryKey: key, Incarnation: 1, Now: time.Now()}, fleet.ErrInvalid,
		},
		"not confirmed": {
			"m1=" + first.RaftListen,
			recovery.Options{
				RecoveryKey: key, Now: time.Now(), Confirm: func(recovery.Plan) error { return errCanceled },
			},
			errCanceled,
		},
	} {
		peers, err := recovery.ParsePeers(tt.peers)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := controlplane.Recover(first, peers, tt.opts); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
	var plan recovery.Plan
	opts.Confirm = func(p recovery.Plan) error { plan = p; return nil }
	if _, err := controlplane.Recover(first, peers, opts); err != nil {
		t.Fatal(err)
	}
	if len(plan.Lost) != 2 || !plan.Signed || plan.Index == 0 {
		t.Errorf("%+v", plan)
	}
	c.members = nil
	c.run(first)
	s := c.awaitStatus()
	if s.Incarnation != plan.Incarnation || s.Incarnation < 1_600_000_000 || len(s.Members) != 1 || !c.hasTenant("acme") {
		t.Errorf("%+v", s)
	}
	c.addTenant("after")

	// The log survives a restart and replicates to a new member.
	c.members[0].stop(t)
	c.members = nil
	c.run(first)
	c.awaitStatus()
	c.join(newConfig(t, "m4", c.kek))
	c.await("the new member has the same state", func() bool {
		one, err := c.at(0).GetCluster(t.Context(), client.ClusterOptions{Hash: true})
		if err != nil {
			return false
		}
		other, err := c.at(1).GetCluster(t.Context(), client.ClusterOptions{Hash: true})
		return err == nil && len(one.Members) == 2 && one.Applied == other.Applied && one.StateHash == other.StateHash
	})
	if !c.hasTenant("after") {
		t.Error("a write after the recovery is lost")
	}
}

func TestInitFromSnapshot(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.addTenant("acme")
	key, file := c.recoveryKey(), c.snapshot()
	e, err := snapshot.Verify(bytes.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	c.addTenant("late")
	c.members[0].stop(t)
	cluster := e.Cluster

	fresh := newConfig(t, "m7", c.kek)
	opts := recovery.Options{RecoveryKey: key, Now: time.Now()}
	other := fresh
	other.KEKFile = filepath.Join(t.TempDir(), "kek")
	if _, err := controlplane.InitFromSnapshot(other, bytes.NewReader(file), opts); !errors.Is(err,
		fleet.ErrNotFound) || !strings.Contains(err.Error(), "escrow") {
		t.Errorf("without the KEK: %v", err)
	}
	if _, err := controlplane.Init(t.Context(), newConfig(t, "m9", other.KEKFile)); err != nil { // creates a different KEK
		t.Fatal(err)
	}
	if _, err := controlplane.InitFromSnapshot(other, bytes.NewReader(file), opts); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("with another KEK: %v", err)
	}
	if _, err := controlplane.InitFromSnapshot(fresh, bytes.NewReader(file[:len(file)-9]), opts); !errors.Is(err,
		fleet.ErrCorrupt) {
		t.Errorf("truncated snapshot: %v", err)
	}
	if _, err := os.Stat(fresh.DataDir); !os.IsNotExist(err) {
		t.Errorf("data directory was not cleaned up: %v", err)
	}
	out, err := controlplane.InitFromSnapshot(fresh, bytes.NewReader(file), opts)
	if err != nil {
		t.Fatal(err)
	}
	if out.Envelope.StateHash != e.StateHash || out.Incarnation < 1_600_000_000 || out.Initialized.Cluster != cluster {
		t.Errorf("%+v", out)
	}
	c.members = nil
	c.run(fresh)
	s := c.awaitStatus() // uses the original operator token and CA certificate
	if s.ID != cluster || s.Incarnation != out.Incarnation || len(s.Members) != 1 || s.Index <= e.Index {
		t.Errorf("%+v", s)
	}
	if !c.hasTenant("acme") || c.hasTenant("late") {
		t.Error("restored state does not match the snapshot")
	}
	c.token = out.Token
	c.addTenant("new")
	c.join(newConfig(t, "m8", c.kek))
	c.await("two members are voters", func() bool {
		s, err := c.client().GetCluster(t.Context(), client.ClusterOptions{})
		return err == nil && len(s.Members) == 2 && s.Members[0].Suffrage == "voter" && s.Members[1].Suffrage == "voter"
	})
}
