package nodes_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestUnhealthyOrigins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := nodes.New(nodes.Options{Now: time.Now, ReapAfter: 15 * time.Second})
		send := func(n fleet.NodeID, out ...fleet.EjectedOrigin) {
			r := report(n)
			r.EjectedOrigins = out
			l.Report(r)
		}
		check := func(when string, nodes, out int) {
			t.Helper()
			unhealthy, reporting := l.UnhealthyOrigins("a.example.com")
			if len(reporting) != nodes || len(unhealthy["n1"]) != out || len(unhealthy["n2"]) != 0 {
				t.Errorf("%s: got %v from nodes %v", when, unhealthy, reporting)
			}
		}
		check("no reports", 0, 0)
		send("n1", fleet.EjectedOrigin{Host: "a.example.com", Server: "203.0.113.1:443", Reason: "dial"},
			fleet.EjectedOrigin{Host: "b.example.com", Server: "203.0.113.1:443", Reason: "dial"})
		send("n2")
		check("unhealthy on one of two nodes", 2, 1)
		send("n1", make([]fleet.EjectedOrigin, fleet.MaxEjectedOrigins+1)...)
		check("after an oversized report", 2, 1)
		send("n1")
		check("recovered", 2, 0)
		time.Sleep(10 * time.Second)
		send("n2")
		time.Sleep(10 * time.Second)
		check("after a node timed out", 1, 0)
	})
}

// recheckRecorder records the hosts whose DNS was rechecked.
type recheckRecorder struct {
	mu    sync.Mutex
	hosts []fleet.HostName
}

func (k *recheckRecorder) record(h fleet.HostName) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.hosts = append(k.hosts, h)
}

func (k *recheckRecorder) take() []fleet.HostName {
	k.mu.Lock()
	defer k.mu.Unlock()
	out := k.hosts
	k.hosts = nil
	return out
}

// withHosts returns a cluster with hosts that lack a certificate, have a certificate, are being deleted, or belong to
// another group.
func withHosts(t *testing.T) *cluster {
	t.Helper()
	c := newCluster(t, 2)
	tx := c.state.Write()
	tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Group: fleet.DefaultGroup}})
	tx.PutTenant(fleet.Tenant{ID: "far", Spec: fleet.TenantSpec{Group: "other"}})
	for _, h := range []fleet.Host{
		{Name: "new.example.com", Tenant: "acme"},
		{Name: "*.new.example.com", Tenant: "acme"},
		{Name: "certified.example.com", Tenant: "acme"},
		{Name: "deleting.example.com", Tenant: "acme", Desired: fleet.HostDesired{DeletingSince: time.Now()}},
		{Name: "far.example.com", Tenant: "far"},
	} {
		tx.PutHost(h)
	}
	tx.PutCertificate(fleet.CertificateRecord{
		Certificate: fleet.Certificate{Host: "certified.example.com", Tenant: "acme", Generation: 1},
	})
	tx.Commit()
	return c
}

func TestReport_TriggersDNSRecheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, k := withHosts(t), &recheckRecorder{}
		l := nodes.New(nodes.Options{State: c.state, Proposer: c, Now: time.Now, Recheck: k.record})
		stop := c.run(l)
		send := func(n fleet.NodeID, hosts ...fleet.HostName) []fleet.HostName {
			r := report(n)
			r.MissingCertificates = hosts
			l.Report(r)
			synctest.Wait()
			return k.take()
		}
		if got := send("n0"); got != nil {
			t.Errorf("no traffic: rechecked %q", got)
		}
		all := []fleet.HostName{
			"new.example.com", "*.new.example.com", "certified.example.com", "deleting.example.com", "far.example.com",
			"nobody.example.com",
		}
		if got, want := send("n0", all...), all[:2]; !slices.Equal(got, want) {
			t.Errorf("rechecked %q, want %q", got, want)
		}
		for i := range 20 {
			if got := send(fleet.NodeID(fmt.Sprint("n", i%2)), all...); got != nil {
				t.Fatalf("rechecked %q again within the interval", got)
			}
			time.Sleep(time.Second)
		}
		if got := send("unknown", "new.example.com"); got != nil {
			t.Errorf("unknown node: rechecked %q", got)
		}
		time.Sleep(time.Minute)
		if got := send("n1", "new.example.com"); !slices.Equal(got, all[:1]) {
			t.Errorf("after a minute: rechecked %q", got)
		}
		if got := send("n1", make([]fleet.HostName, fleet.MaxMissingCertificates+1)...); got != nil {
			t.Errorf("oversized report: rechecked %q", got)
		}
		for _, p := range c.proposed() {
			for _, r := range p.body.Reports {
				if r.Observed.State != fleet.NodeUp && r.Observed.State != fleet.NodeDown {
					t.Errorf("%+v", r)
				}
			}
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}
