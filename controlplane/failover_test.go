package controlplane_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// writers create tenants concurrently, one writer per client, until stopped. Names are unique, so a conflict indicates
// a duplicated write.
type writers struct {
	t       *testing.T
	name    string
	stop    chan struct{}
	done    sync.WaitGroup
	created atomic.Int64

	mu    sync.Mutex
	names []fleet.TenantID
}

func (c *cluster) write(name string, clients ...*client.Client) *writers {
	w := &writers{t: c.t, name: name, stop: make(chan struct{})}
	for i, at := range clients {
		w.done.Go(func() { w.run(at, i) })
	}
	return w
}

func (w *writers) run(at *client.Client, writer int) {
	for n := 0; ; n++ {
		select {
		case <-w.stop:
			return
		default:
		}
		id := fleet.TenantID(fmt.Sprintf("%s-%d-%d", w.name, writer, n))
		if _, err := at.CreateTenant(w.t.Context(), apiv1.TenantCreate{ID: id}); err != nil {
			w.t.Errorf("write %s: %v", id, err)
			return
		}
		if _, err := at.GetTenant(w.t.Context(), id); err != nil {
			w.t.Errorf("read acknowledged tenant %s: %v", id, err)
			return
		}
		w.mu.Lock()
		w.names = append(w.names, id)
		w.mu.Unlock()
		w.created.Add(1)
	}
}

// progress waits for a few more acknowledged writes.
func (w *writers) progress() {
	w.t.Helper()
	until := w.created.Load() + 5
	eventually(w.t, "writes make progress", func() bool { return w.created.Load() >= until || w.t.Failed() })
}

// stopAndVerify stops the writers and checks that each acknowledged write was applied exactly once.
func (w *writers) stopAndVerify(c *cluster) {
	w.t.Helper()
	close(w.stop)
	w.done.Wait()
	applied := map[string]int{}
	entries := auditLog(w.t, c.client())
	for _, e := range entries {
		applied[e.Object]++
	}
	for _, id := range w.names {
		if n := applied["tenant/"+string(id)]; n != 1 {
			w.t.Errorf("the acknowledged write %s was applied %d times", id, n)
		}
	}
	if err := fleet.VerifyAudit(entries); err != nil {
		w.t.Error(err)
	}
}

func TestFailover_TransferIsLossless(t *testing.T) {
	c := start(t, 3)
	w := c.write("w", c.at(0), c.at(1), c.at(2))
	for i := range 20 {
		w.progress()
		// Send the request to each member in turn, alternating between a specific target and any target.
		in := apiv1.LeaderTransfer{Reason: "maintenance"}
		if lead := c.leader(); i%2 == 0 {
			in.To = c.members[(lead+1)%3].config.Member
		}
		got, err := c.at(i%3).TransferLeader(t.Context(), in)
		if err != nil || got.Leader == got.From || in.To != "" && got.Leader != in.To {
			t.Errorf("transfer %d to %q: %+v, %v", i, in.To, got, err)
		}
	}
	w.progress()
	w.stopAndVerify(c)

	if err := c.client().Do(t.Context(), http.MethodPost, "/v1/cluster/transfer-leader", nil,
		apiv1.LeaderTransfer{To: "m9"}, nil); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("transfer to a member that does not exist: %v", err)
	}
}

func TestFailover_LeaderRestartIsLossless(t *testing.T) {
	c := start(t, 3)
	for i := range 3 {
		// Like fleetctl, the clients know all members and fail over on connection errors.
		w := c.write(fmt.Sprintf("w%d", i), c.client(), c.client(), c.client())
		w.progress()
		lead := c.leader()
		c.members[lead].stop(t)
		w.progress()
		w.stopAndVerify(c)
		old := c.members[lead].config
		c.members = append(c.members[:lead], c.members[lead+1:]...)
		restarted := c.run(old)
		c.await("the restarted member is ready", func() bool {
			return strings.Contains(readyz(t, restarted), `"ready":true`)
		})
	}
}

// Clients retry requests with an unknown outcome while the leader stops. Every change must be applied exactly once.
func TestFailover_RetriesAreIdempotent(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	tenant(t, c.client(), "red")
	lead := c.leader()
	const writers, each = 8, 25
	var wg sync.WaitGroup
	started, failed := make(chan struct{}, writers*each), make(chan error, writers*each)
	for w := range writers {
		cl := c.client()
		wg.Go(func() {
			for i := range each {
				spec := fleet.RuleSpec{
					Kind: fleet.RuleRegex, Pattern: "x", AttackType: fleet.AttackCustom, Comment: fmt.Sprintf("%d-%d", w, i),
				}
				// The rule has no ID, so a duplicated request would create a second rule.
				if _, err := cl.CreateRule(t.Context(), "red", apiv1.RuleCreate{Spec: spec}); err != nil {
					failed <- err
				}
				started <- struct{}{}
			}
		})
	}
	for range writers * each / 4 {
		<-started
	}
	c.members[lead].stop(t)
	wg.Wait()
	close(failed)
	for err := range failed {
		t.Errorf("request failed: %v", err)
	}
	c.members = append(c.members[:lead], c.members[lead+1:]...)
	rules, err := c.client().ListRules(t.Context(), "red", client.RuleFilter{})
	if err != nil {
		t.Fatal(err)
	}
	times := map[string]int{}
	for _, r := range rules {
		times[r.Spec.Comment]++
	}
	for w := range writers {
		for i := range each {
			if n := times[fmt.Sprintf("%d-%d", w, i)]; n != 1 {
				t.Errorf("rule %d-%d was created %d times, want 1", w, i, n)
			}
		}
	}
}

func TestStaleRead_AgeGrowsWithoutQuorum(t *testing.T) {
	c := start(t, 3)
	c.addTenant("acme")
	leader := c.leader()
	var age client.Freshness
	cl := c.must(client.New(client.Options{
		Addrs: []string{c.members[leader].config.APIListen}, CACert: c.cacert, Token: c.token, Timeout: 10 * time.Second,
		Reads: client.ReadOptions{Stale: true, OnFreshness: func(f client.Freshness) { age = f }},
	}))
	read := func() (client.Freshness, error) {
		err := cl.Do(t.Context(), http.MethodGet, "/v1/tenants/acme", nil, nil, nil)
		return age, err
	}
	if f, err := read(); err != nil || !f.HasAge || f.Age != 0 || f.Index == 0 || f.Incarnation != 1 {
		t.Fatalf("read on the leader: %+v, %v", f, err)
	}
	for i, m := range c.members {
		if i != leader {
			m.stop(t)
		}
	}
	var first client.Freshness
	c.await("the read has a nonzero age", func() bool {
		f, err := read()
		first = f
		return err == nil && f.HasAge && f.Age > 0
	})
	c.await("the age grows", func() bool {
		f, err := read()
		return err == nil && f.HasAge && f.Age > first.Age+200*time.Millisecond && f.Index >= first.Index
	})
	err := cl.Do(t.Context(), http.MethodGet, "/v1/tenants/acme", map[string][]string{"max_age": {"100ms"}}, nil, nil)
	if !errors.Is(err, fleet.ErrUnavailable) || fleet.AsError(err).Field != "query.max_age" {
		t.Errorf("read with max_age = %v, want ErrUnavailable", err)
	}
}
