package faulttest_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/deploy/faulttest"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

const (
	// attackInterval is the time between simulated attacks.
	attackInterval = 50 * time.Millisecond
	// deliveryTimeout is how long the recovered members may take to drain the spool.
	deliveryTimeout = 2 * time.Minute
)

// attackedNode simulates a node under attack, using the real spool. Every event must reach a majority of the members
// despite the faults.
type attackedNode struct {
	faulttest.EdgeNode
	spool *spool.Spool
	stop  func()
}

type publisher struct {
	js   jetstream.JetStream
	node fleet.NodeID
}

// Publish implements spool.Publisher.
func (p publisher) Publish(ctx context.Context, id fleet.EventID, payload []byte) error {
	_, err := p.js.Publish(ctx, p.node.EventSubject(), payload, jetstream.WithMsgID(string(id)))
	return err
}

// startAttack enrolls a node and generates events until stop is called.
func startAttack(t *testing.T, c *faulttest.Processes) *attackedNode {
	t.Helper()
	n, err := c.Enroll(t.Context(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	a := &attackedNode{EdgeNode: n}
	if a.spool, err = spool.Open(spool.Options{
		Dir: t.TempDir(), Node: n.Node, Boot: "b1", ResendAfter: 500 * time.Millisecond,
	}); err != nil {
		t.Fatal(err)
	}
	pool, err := mtls.PoolFromPEM([]byte(n.MemberCA))
	if err != nil {
		t.Fatal(err)
	}
	nc, err := nats.Connect("", func(o *nats.Options) error { o.Servers = n.Buses; return nil },
		nats.Secure(mtls.ClientTLS(n.Source, pool, mtls.MemberServerName(n.Cluster), nil)),
		nats.CustomInboxPrefix(n.Node.InboxPrefix()),
		nats.RetryOnFailedConnect(true), nats.ReconnectWait(100*time.Millisecond), nats.MaxReconnects(-1),
		nats.IgnoreDiscoveredServers(),
		nats.PingInterval(time.Second), nats.Timeout(3*time.Second),
		// expected while members are killed; Publish reports the failure
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := nc.Subscribe(n.Node.AckSubject(), func(m *nats.Msg) {
		var ack fleet.EventAck
		if err := fleet.DecodeStrict(m.Data, &ack); err != nil {
			t.Errorf("decode acknowledgment: %v", err)
			return
		}
		a.spool.Ack(ack)
	}); err != nil {
		t.Fatal(err)
	}
	a.run(t, publisher{js, n.Node})
	return a
}

func (a *attackedNode) run(t *testing.T, p publisher) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	attacks, stopAttacks := context.WithCancel(ctx)
	var sending, attacking sync.WaitGroup
	sending.Go(func() {
		if err := a.spool.Run(ctx, p); err != nil {
			t.Error(err)
		}
	})
	attacking.Go(func() {
		tick := time.NewTicker(attackInterval)
		defer tick.Stop()
		for {
			select {
			case <-attacks.Done():
				return
			case at := <-tick.C:
				a.spool.Append(fleet.Event{Time: at.UTC(), Tenant: a.Tenant, Parameter: at.String(), Host: "api.example.com", Type: fleet.AttackSQLi, Status: fleet.Blocked}) //nolint:contextcheck // Append never blocks
			}
		}
	})
	a.stop = func() { stopAttacks(); attacking.Wait() }
	t.Cleanup(func() {
		cancel()
		sending.Wait()
		attacking.Wait()
		if err := a.spool.Close(); err != nil {
			t.Error(err)
		}
	})
}

// checkDelivery stops the attacks and verifies that all events reach a majority and that no member stores a duplicate.
func (a *attackedNode) checkDelivery(t *testing.T, c *faulttest.Processes) {
	t.Helper()
	a.stop()
	start, before := time.Now(), a.ledger()
	var all spool.Ledger
	err := localfleet.Until(t.Context(), deliveryTimeout, 50*time.Millisecond, func(context.Context) error {
		all = a.ledger()
		if all.Stored != all.Detected {
			return fleet.NewError(fleet.ErrUnavailable, "spool",
				"of %d events, %d are stored by a majority, and %d are in the spool", all.Detected, all.Stored, all.Spooled)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
		return
	}
	counts, err := c.Events(t.Context(), a.Tenant)
	if err != nil {
		t.Error(err)
		return
	}
	distinct := map[fleet.EventID]bool{}
	for member, events := range counts {
		for id, n := range events {
			if distinct[id] = true; n != 1 {
				t.Errorf("member %s stores event %s %d times, want 1", member, id, n)
			}
		}
	}
	if uint64(len(distinct)) != all.Detected {
		t.Errorf("members store %d distinct events, want %d", len(distinct), all.Detected)
	}
	t.Logf("%d events delivered, the last %d within %s", all.Detected, all.Detected-before.Stored,
		time.Since(start).Round(time.Millisecond))
}

// ledger returns the spool's event counts for the tenant.
func (a *attackedNode) ledger() spool.Ledger {
	for _, l := range a.spool.Ledger() {
		if l.Tenant == a.Tenant {
			return l
		}
	}
	return spool.Ledger{Tenant: a.Tenant}
}
