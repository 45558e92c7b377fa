package nodes_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/fleet"
)

var overloaded = fleet.Host{Name: "new.example.com", Tenant: "acme"}

// uninspectedReport returns a node's report with one total, whose last request is now.
func uninspectedReport(node fleet.NodeID, h fleet.Host, since time.Time, forwarded, rejected uint64) fleet.Report {
	r := report(node)
	counts := fleet.Uninspected{Forwarded: forwarded, Rejected: rejected, Since: since, Last: time.Now()}
	r.Sent, r.Uninspected = time.Now(), []fleet.HostUninspected{{Host: h.Name, Tenant: h.Tenant, Uninspected: counts}}
	return r
}

func TestUninspected_SumsNodesAndRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, start := nodes.New(nodes.Options{State: withHosts(t).state, Now: time.Now}), time.Now()
		l.Report(uninspectedReport("n1", overloaded, start, 1, 10))
		l.Report(uninspectedReport("n1", overloaded, start, 2, 20))
		l.Report(uninspectedReport("n1", overloaded, start, 1, 10)) // delayed
		l.Report(uninspectedReport("n0", overloaded, start, 3, 0))
		time.Sleep(time.Minute)
		l.Report(uninspectedReport("n1", overloaded, time.Now(), 4, 0)) // restarted

		want := fleet.Uninspected{Forwarded: 9, Rejected: 20, Since: start, Last: time.Now()}
		if diff := cmp.Diff(want, l.Uninspected(overloaded)); diff != "" {
			t.Errorf("sum (-want +got):\n%s", diff)
		}
		if got := l.Uninspected(fleet.Host{Name: overloaded.Name, Tenant: "far"}); got != (fleet.Uninspected{}) {
			t.Errorf("for the name's next owner: got %+v, want none", got)
		}
		time.Sleep(24*time.Hour + time.Second)
		if got := l.Uninspected(overloaded); got != (fleet.Uninspected{}) {
			t.Errorf("after a day: got %+v, want none", got)
		}
	})
}

func TestUninspected_CorrectsNodeClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := nodes.New(nodes.Options{State: withHosts(t).state, Now: time.Now})
		r := uninspectedReport("n1", overloaded, time.Time{}, 1, 0)
		r.Sent = r.Sent.AddDate(1, 0, 0)
		r.Uninspected[0].Since, r.Uninspected[0].Last = r.Sent.Add(-time.Minute), r.Sent
		l.Report(r)
		want := fleet.Uninspected{Forwarded: 1, Since: time.Now().Add(-time.Minute), Last: time.Now()}
		if diff := cmp.Diff(want, l.Uninspected(overloaded)); diff != "" {
			t.Errorf("sum (-want +got):\n%s", diff)
		}
	})
}

func TestUninspected_IgnoresInvalidReports(t *testing.T) {
	for name, tc := range map[string]struct {
		node    fleet.NodeID
		host    fleet.Host
		padding int
	}{
		"host of another group": {node: "n1", host: fleet.Host{Name: "far.example.com", Tenant: "far"}},
		"wrong tenant":          {node: "n1", host: fleet.Host{Name: "far.example.com", Tenant: "acme"}},
		"unknown host":          {node: "n1", host: fleet.Host{Name: "unknown.example.com", Tenant: "acme"}},
		"unknown node":          {node: "n9", host: overloaded},
		"too many hosts":        {node: "n1", host: overloaded, padding: fleet.MaxUninspected},
	} {
		t.Run(name, func(t *testing.T) {
			l := nodes.New(nodes.Options{State: withHosts(t).state, Now: time.Now})
			r := uninspectedReport(tc.node, tc.host, time.Now(), 1, 1)
			r.Uninspected = append(r.Uninspected, make([]fleet.HostUninspected, tc.padding)...)
			l.Report(r)
			if got := l.Uninspected(tc.host); got != (fleet.Uninspected{}) {
				t.Errorf("got %+v, want none", got)
			}
		})
	}
}

func TestUninspected_NotifiesAtMostHourly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, notices, start := withHosts(t), make(chan fleet.Event, 10), time.Now()
		notify := func(_ context.Context, e fleet.Event) { notices <- e }
		l := nodes.New(nodes.Options{State: c.state, Proposer: c, BatchInterval: time.Second, Now: time.Now, Notify: notify})
		stop := c.run(l)
		defer func() {
			if err := stop(); err != nil {
				t.Error(err)
			}
		}()
		for _, step := range []struct {
			name                string
			forwarded, rejected uint64
			wait                time.Duration
			want                string
		}{
			{"only rejected", 0, 5, time.Minute, ""},
			{"first forwarded", 2, 5, time.Minute, "2 requests were forwarded"},
			{"more within the hour", 7, 5, 58 * time.Minute, ""},
			{"end of the hour", 7, 5, 2 * time.Minute, "7 requests were forwarded"},
			{"no more forwarded", 7, 9, 2 * time.Hour, ""},
		} {
			l.Report(uninspectedReport("n1", overloaded, start, step.forwarded, step.rejected))
			time.Sleep(step.wait)
			synctest.Wait()
			if step.want != "" {
				if e := <-notices; e.Tenant != overloaded.Tenant || e.Host != overloaded.Name ||
					!strings.Contains(e.Rules[0].Message, step.want) {
					t.Errorf("%s: got %+v, want a notice about %s with %q", step.name, e, overloaded.Name, step.want)
				}
			}
			if len(notices) > 0 {
				t.Errorf("%s: got unexpected notice %+v", step.name, <-notices)
			}
		}
	})
}
