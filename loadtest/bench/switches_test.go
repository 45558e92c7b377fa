package bench

import (
	"testing"
	"time"
)

const supervisorLog = `time=2026-01-01T10:00:00.000Z level=INFO msg="worker started" service=edgesupervisor instance=n1 release="" pid=1 worker=/bin/edgenode
time=2026-01-01T10:00:01.000Z level=INFO msg="received assignment" service=edgesupervisor instance=n1 step=stage release=1.0.1 rollout=ro-1
time=2026-01-01T10:00:02.000Z level=INFO msg="release state changed" service=edgesupervisor instance=n1 release=1.0.1 state=staged reason=""
time=2026-01-01T10:00:03.000Z level=INFO msg="received assignment" service=edgesupervisor instance=n1 step=switch release=1.0.1 rollout=ro-1
time=2026-01-01T10:00:04.000Z level=INFO msg="worker started" service=edgesupervisor instance=n1 release=1.0.1 pid=2 worker=/releases/1.0.1/edgenode
time=2026-01-01T10:00:05.000Z level=INFO msg="worker is serving" service=edgenode instance=n1 boot=b hosts=0 certificates=0
time=2026-01-01T10:00:06.000Z level=INFO msg="release state changed" service=edgesupervisor instance=n1 release=1.0.1 state=probation reason=""
time=2026-01-01T10:00:07.000Z level=INFO msg="release committed" service=edgesupervisor instance=n1 release=1.0.1
time=2026-01-01T10:00:08.000Z level=INFO msg="worker started" service=edgesupervisor instance=n1 release=1.0.1 pid=3 worker=/releases/1.0.1/edgenode
`

func TestParseSwitches(t *testing.T) {
	got, err := parseSwitches("n1", supervisorLog)
	if err != nil || len(got) != 1 || got[0].Release != "1.0.1" || got[0].Done.Sub(got[0].Assigned) != 4*time.Second {
		t.Fatalf("%+v %v", got, err)
	}
	other := func(node string, after time.Duration) Switch {
		return Switch{Node: "n2", Release: node, Assigned: got[0].Assigned.Add(after), Done: got[0].Done.Add(after)}
	}
	if n := MaxConcurrent(append(got, other("1.0.1", 4*time.Second))); n != 1 {
		t.Errorf("got %d concurrent switches for adjacent intervals, want 1", n)
	}
	if n := MaxConcurrent(append(got, other("1.0.1", 3*time.Second))); n != 2 {
		t.Errorf("got %d concurrent switches, want 2", n)
	}
}
