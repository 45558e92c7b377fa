package bus_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/fleet"
)

// form clusters standalone members concurrently, as a membership change does.
func form(t *testing.T, bs []*bus.Bus, os []bus.Options) {
	t.Helper()
	var wg sync.WaitGroup
	for i, b := range bs {
		var routes []string
		for j, o := range os {
			if i != j {
				routes = append(routes, o.RouteListen)
			}
		}
		wg.Go(func() {
			if err := b.SetRoutes(routes); err != nil {
				t.Errorf("member %d: %v", i+1, err)
			}
		})
	}
	wg.Wait()
}

func TestSetRoutes_FormsCluster(t *testing.T) {
	w := newFixture(t)
	var bs []*bus.Bus
	var os []bus.Options
	for i := range 3 {
		b, o := w.open(fleet.MemberID(fmt.Sprint("m", i+1)))
		bs, os = append(bs, b), append(os, o)
	}
	// Existing subscriptions and node sessions must survive the restart.
	memberSub := subscribe(t, bs[0].Conn(), "own")
	n := w.connect(bs[0], "n1")
	manifests := subscribe(t, n.Conn, "mf.node.n1")
	form(t, bs, os)

	for i, b := range bs {
		eventually(t, fmt.Sprintf("member %d is connected again", i+1), func() error { return b.Connected(t.Context()) })
	}
	eventually(t, "a message crosses members", func() error {
		if err := bs[2].Publish("own", []byte("hello")); err != nil {
			return err
		}
		_, err := memberSub.NextMsg(200 * time.Millisecond)
		return err
	})
	eventually(t, "a manifest reaches the node through another member", func() error {
		if err := bs[1].Publish("mf.node.n1", []byte("head")); err != nil {
			return err
		}
		_, err := manifests.NextMsg(200 * time.Millisecond)
		return err
	})

	var s jetstream.Stream
	eventually(t, "a replicated stream is created", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var err error
		s, err = bs[1].JetStream().CreateStream(ctx,
			jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"ev.*"}, Replicas: 3})
		return err
	})
	js, err := jetstream.New(n.Conn)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "the node publishes an event", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := js.Publish(ctx, "ev.n1", []byte("x"), jetstream.WithMsgID("n1:b:1"))
		return err
	})
	info, err := s.Info(t.Context())
	if err != nil || info.State.Msgs != 1 || len(info.Cluster.Replicas) != 2 {
		t.Errorf("%+v %v", info, err)
	}

	// The stream and the other sessions survive the loss of a member.
	bs[2].Close()
	eventually(t, "the node publishes an event with a member down", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := js.Publish(ctx, "ev.n1", []byte("y"), jetstream.WithMsgID("n1:b:2"))
		return err
	})
}

func TestSetRoutes_IgnoresOrder(t *testing.T) {
	w := newFixture(t)
	b, _ := w.open("m1")
	routes := []string{freeAddr(t), freeAddr(t)}
	if err := b.SetRoutes(nil); err != nil || b.Connected(t.Context()) != nil {
		t.Fatal("SetRoutes(nil) on a standalone server:", err)
	}
	if err := b.SetRoutes(routes); err != nil {
		t.Fatal(err)
	}
	eventually(t, "connected", func() error { return b.Connected(t.Context()) })
	reconnects := b.Conn().Stats().Reconnects
	slices.Reverse(routes)
	if err := b.SetRoutes(routes); err != nil || b.Conn().Stats().Reconnects != reconnects {
		t.Error("restarted", err)
	}
	if err := b.SetRoutes(nil); err != nil {
		t.Fatal(err)
	}
	eventually(t, "standalone again", func() error { return b.Connected(t.Context()) })
}

func TestSetRoutes_RejectsForeignMember(t *testing.T) {
	w, other := newFixture(t), newFixture(t)
	b, o := w.open("m1")
	foreign, so := other.open("m2") // same cluster ID, different CA
	form(t, []*bus.Bus{b, foreign}, []bus.Options{o, so})
	eventually(t, "both servers are running", func() error {
		return errors.Join(b.Connected(t.Context()), foreign.Connected(t.Context()))
	})
	sub := subscribe(t, b.Conn(), "secret")
	peer, fo := w.open("m3")
	form(t, []*bus.Bus{peer, b}, []bus.Options{fo, o})
	eventually(t, "a member's message arrives", func() error {
		if err := errors.Join(foreign.Publish("secret", []byte("unknown")),
			peer.Publish("secret", []byte("friend"))); err != nil {
			return err
		}
		m, err := sub.NextMsg(200 * time.Millisecond)
		if err == nil && string(m.Data) != "friend" {
			t.Errorf("received %s, want only the member's message", m.Data)
		}
		return err
	})
}
