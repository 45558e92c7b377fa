package nodes_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/fleet"
)

// beatInstances sends heartbeats of n0 from the instances in turn, one from each every 5 seconds.
func beatInstances(l *nodes.Loop, rounds int, instances ...string) {
	for i := range rounds {
		for _, instance := range instances {
			r := report("n0")
			r.Boot, r.Instance = fmt.Sprint("boot", i), instance
			l.Report(r)
			time.Sleep(5 * time.Second / time.Duration(len(instances)))
		}
	}
}

func TestCloneDetector_LocksNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		l, stop := c.lead()
		beatInstances(l, 4, "a")
		started := time.Now()
		beatInstances(l, 5, "a", "b")
		n, _ := c.state.Read().Node("n0")
		if n.Lock == nil || n.Lock.Reason == "" || n.Lock.At.Sub(started) > 20*time.Second {
			t.Fatalf("lock = %+v, clone started at %s", n.Lock, started)
		}
		// A locked node is not locked again, and detection restarts after an unlock.
		beatInstances(l, 20, "a", "b")
		c.apply(command.Header{Time: time.Now()}, command.NodeUnlock{ID: "n0"})
		beatInstances(l, 2, "a")
		if n, _ := c.state.Read().Node("n0"); n.Lock != nil {
			t.Errorf("node was locked again after the clone stopped: %+v", n.Lock)
		}
		beatInstances(l, 6, "a", "b")
		if n, _ := c.state.Read().Node("n0"); n.Lock == nil {
			t.Error("node was not locked again")
		}
		if err := stop(); err != nil {
			t.Error(err)
		}
	})
}

func TestCloneDetector_NoFalsePositives(t *testing.T) {
	for name, simulate := range map[string]func(l *nodes.Loop){
		"restart with late messages": func(l *nodes.Loop) {
			beatInstances(l, 5, "a")
			beatInstances(l, 1, "b", "a", "b", "a", "b")
			beatInstances(l, 20, "b")
		},
		"restart loop": func(l *nodes.Loop) {
			for i := range 40 {
				beatInstances(l, 1, fmt.Sprint("life", i))
			}
		},
		"periodic restarts with late messages": func(l *nodes.Loop) {
			for i := range 6 {
				beatInstances(l, 1, fmt.Sprint("life", i+1), fmt.Sprint("life", i), fmt.Sprint("life", i+1))
				beatInstances(l, 20, fmt.Sprint("life", i+1))
			}
		},
		"old and new worker overlap": func(l *nodes.Loop) { beatInstances(l, 20, "a", "a") },
		"no instance ID":             func(l *nodes.Loop) { beatInstances(l, 20, "", "") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1)
				l, stop := c.lead()
				simulate(l)
				if n, _ := c.state.Read().Node("n0"); n.Lock != nil || n.Observed.State != fleet.NodeUp {
					t.Errorf("lock %+v, %s", n.Lock, n.Observed.State)
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
