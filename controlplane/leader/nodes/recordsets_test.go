package nodes_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// recordSetCluster applies proposals to a real state machine, one at a time.
type recordSetCluster struct {
	*fsmtest.Log
	t     *testing.T
	state *state.Store
}

func (c *recordSetCluster) index() uint64 { return c.state.Read().Index() }

// put stores the nodes described by a string such as "a b:down c@us".
func (c *recordSetCluster) put(text string) {
	c.Write(func(tx *state.Tx) {
		for i, word := range strings.Fields(text) {
			word, status, _ := strings.Cut(word, ":")
			id, region, found := strings.Cut(word, "@")
			if !found {
				region = "eu"
			}
			n := fleet.Node{ID: fleet.NodeID(id), Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true}}
			n.Spec = fleet.NodeSpec{
				Group: "default", Region: fleet.RegionName(region),
				Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(i)})}, Cordoned: status == "cordoned",
			}
			if status == "down" {
				n.Observed.State = fleet.NodeDown
			}
			tx.PutNode(n)
		}
	})
}

func (c *recordSetCluster) host(name fleet.HostName, regions ...fleet.RegionName) {
	c.Write(func(tx *state.Tx) {
		tx.PutHost(fleet.Host{Name: name, Tenant: "acme", Spec: fleet.HostSpec{Regions: regions}})
	})
}

// want compares the record sets with strings of the form "key: node -removed".
func (c *recordSetCluster) want(want ...string) {
	c.t.Helper()
	synctest.Wait()
	var got []string
	for _, s := range c.state.Read().DNSSets() {
		words := []string{s.Key + ":"}
		for _, id := range s.Nodes {
			words = append(words, string(id))
		}
		for _, o := range s.Removed {
			words = append(words, "-"+string(o.Node))
		}
		if s.Frozen != nil {
			words = append(words, fmt.Sprintf("held %d/%d", s.Frozen.Healthy, s.Frozen.Expected))
		}
		got = append(got, strings.Join(words, " "))
	}
	if !slices.Equal(got, want) {
		c.t.Errorf("got %q, want %q", got, want)
	}
}

func newRecordSetCluster(t *testing.T) (*recordSetCluster, func() func()) {
	t.Helper()
	c := &recordSetCluster{t: t, state: state.New()}
	c.Log = fsmtest.NewLog(c.state)
	tx := c.state.Write()
	tx.PutGroup(fleet.Group{Name: "default"})
	tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Group: "default"}})
	tx.Commit()
	return c, func() func() {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		l := &nodes.RecordSetLoop{
			State: c.state, Proposer: c, Bake: 15 * time.Second, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
		}
		go func() { done <- l.Run(ctx) }()
		return func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
}

func TestRecordSets_FollowNodesAndHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, lead := newRecordSetCluster(t)
		stop := lead()
		c.put("a b@us c@us")
		time.Sleep(time.Second)
		c.want("default: a b c")
		c.host("shop.example.com", "us")
		time.Sleep(2 * time.Second)
		c.want("default: a b c", "default/us: b c")

		c.put("b@us:down")
		time.Sleep(time.Second)
		c.want("default: a c -b", "default/us: c -b")
		c.put("c@us:down")
		time.Sleep(time.Second)
		c.want("default: a c -b held 1/3", "default/us: c -b held 0/2")

		c.put("b@us")
		time.Sleep(14 * time.Second)
		c.want("default: a -b -c", "default/us: b -c")
		stop()

		// A new leader keeps the bake deadlines.
		stop = lead()
		defer stop()
		time.Sleep(2 * time.Second)
		c.want("default: a b -c", "default/us: b -c")
		c.host("shop.example.com")
		time.Sleep(2 * time.Second)
		c.want("default: a b -c")
	})
}

func TestRecordSets_NoRedundantWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, lead := newRecordSetCluster(t)
		defer lead()()
		c.put("a b c")
		time.Sleep(time.Second)
		c.want("default: a b c")
		before := c.index()
		for range 20 {
			c.put("a b c") // like a report that does not affect DNS
			time.Sleep(time.Second)
		}
		if got := c.index(); got != before+20 {
			t.Errorf("got %d commands for 20 reports without a DNS change, want 0", got-before-20)
		}
	})
}
