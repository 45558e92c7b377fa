package edgenode_test

import (
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases/releasetest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestUpgrade_NoFailedRequests(t *testing.T) {
	origin := httptest.NewServer(shop())
	t.Cleanup(origin.Close)
	publisher := releasetest.New(t)
	root := filepath.Join(t.TempDir(), "root.json")
	if err := os.WriteFile(root, publisher.Root(), 0o600); err != nil {
		t.Fatal(err)
	}
	s := supervise(t, origin.URL, "updates_root_file: "+root, "drain_timeout: 3s")
	release := fleet.NodeRelease{Version: "1.1.0"}
	var files [][]byte
	var contents []fleet.Content
	for _, name := range []string{"edgenode", "edgesupervisor"} {
		// trailing bytes change the digest but not the behavior
		b := append(must[[]byte](t)(os.ReadFile(filepath.Join(s.binDir, name))), "1.1.0"...)
		files, contents = append(files, b), append(contents, fleet.Content{Digest: fleet.DigestOf(b), Size: int64(len(b))})
	}
	release.Binaries = map[string]fleet.Binaries{
		runtime.GOOS + "/" + runtime.GOARCH: {Worker: contents[0], Supervisor: &contents[1]},
	}
	a := fleet.Assignment{
		Node: node, Version: fleet.Version{Incarnation: 1, Generation: 7}, Release: "1.1.0",
		Digest: publisher.Publish(release, files...),
		Step:   fleet.StepSwitch, Expires: time.Now().Add(time.Hour), Probation: 2,
	}
	signed := must[fleet.SignedAssignment](t)(manifest.SignAssignment(a, s.plane.signer))
	s.plane.mu.Lock()
	s.plane.publisher, s.plane.set.Assignment = publisher, &signed
	s.plane.mu.Unlock()

	stopLoad := s.startLoad()
	var exe string
	var r fleet.Report
	committed := testenv.Poller{Timeout: 2 * time.Minute, Interval: 20 * time.Millisecond}.Poll(func() bool {
		exe, _ = os.Readlink(fmt.Sprintf("/proc/%d/exe", s.process.Process.Pid)) // the PID survives re-exec
		s.plane.mu.Lock()
		r = s.plane.reported
		s.plane.mu.Unlock()
		return r.Supervisor != nil && r.Supervisor.Assignment == a.Version &&
			r.Supervisor.State == fleet.SupervisorCommitted && strings.HasSuffix(exe,
			"/releases/1.1.0/edgesupervisor") && strings.Count(s.logs(), "node identity") == 2
	})
	if !committed {
		t.Fatalf("release was not committed: %+v, supervisor binary %s", r.Supervisor, exe)
	}
	if r.Supervisor.Release != "1.1.0" || r.HealthMetrics == nil || r.HealthMetrics.Requests == 0 ||
		r.HealthMetrics.CPU == 0 || r.HealthMetrics.Memory == 0 {
		t.Errorf("supervisor report %+v, worker metrics %+v", r.Supervisor, r.HealthMetrics)
	}
	s.swap() // the new supervisor must control the worker and sockets
	stopLoad()
}
