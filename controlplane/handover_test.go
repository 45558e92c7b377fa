package controlplane_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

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
		if _, err := client.Post[fleet.Tenant](w.t.Context(), at, "/v1/tenants", client.TenantCreate{ID: id}); err != nil {
			w.t.Errorf("write %s: %v", id, err)
			return
		}
		if _, err := client.Get[fleet.Tenant](w.t.Context(), at, "/v1/tenants/"+string(id), nil); err != nil {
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
	await(w.t, "writes make progress", func() bool { return w.created.Load() >= until || w.t.Failed() })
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
		in := client.LeaderTransfer{Reason: "maintenance"}
		if lead := c.leader(); i%2 == 0 {
			in.To = c.members[(lead+1)%3].config.Member
		}
		got, err := client.Post[client.LeaderTransferred](t.Context(), c.at(i%3), "/v1/cluster/transfer-leader", in)
		if err != nil || got.Leader == got.From || in.To != "" && got.Leader != in.To {
			t.Errorf("transfer %d to %q: %+v, %v", i, in.To, got, err)
		}
	}
	w.progress()
	w.stopAndVerify(c)

	if err := c.client().Do(t.Context(), http.MethodPost, "/v1/cluster/transfer-leader", nil, client.LeaderTransfer{To: "m9"}, nil); !errors.Is(err, fleet.ErrNotFound) {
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
		c.await("the restarted member is ready", func() bool { return strings.Contains(readyz(t, restarted), `"ready":true`) })
	}
}
