package nodes_test

import (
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
		send("n1", fleet.EjectedOrigin{Host: "a.example.com", Server: "203.0.113.1:443", Reason: "dial"}, fleet.EjectedOrigin{Host: "b.example.com", Server: "203.0.113.1:443", Reason: "dial"})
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
