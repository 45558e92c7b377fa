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
)

func TestAHostTakesAReleaseOfItsProgramsAndAnswersEveryRequestMeanwhile(t *testing.T) {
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
		b := append(must[[]byte](t)(os.ReadFile(filepath.Join(s.programs, name))), "1.1.0"...) // what follows a program does not change it
		files, contents = append(files, b), append(contents, fleet.Content{Digest: fleet.DigestOf(b), Size: int64(len(b))})
	}
	release.Binaries = map[string]fleet.Binaries{runtime.GOOS + "/" + runtime.GOARCH: {Worker: contents[0], Supervisor: &contents[1]}}
	a := fleet.Assignment{
		Node: node, Version: fleet.Version{Incarnation: 1, Generation: 7}, Release: "1.1.0", Digest: publisher.Publish(release, files...),
		Step: fleet.StepSwitch, Expires: time.Now().Add(time.Hour), Probation: 2,
	}
	signed := must[fleet.SignedAssignment](t)(manifest.SignAssignment(a, s.plane.signer))
	s.plane.mu.Lock()
	s.plane.publisher, s.plane.set.Assignment = publisher, &signed
	s.plane.mu.Unlock()

	leave := s.visit()
	deadline := time.Now().Add(2 * time.Minute)
	for {
		runs, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", s.process.Process.Pid)) // of the same process
		s.plane.mu.Lock()
		r := s.plane.reported
		s.plane.mu.Unlock()
		if r.Supervisor != nil && r.Supervisor.Assignment == a.Version && r.Supervisor.State == fleet.SupervisorCommitted && strings.HasSuffix(runs, "/releases/1.1.0/edgesupervisor") && strings.Count(s.text(), "node identity") == 2 {
			if r.Supervisor.Release != "1.1.0" || r.HealthMetrics == nil || r.HealthMetrics.Requests == 0 || r.HealthMetrics.CPU == 0 || r.HealthMetrics.Memory == 0 {
				t.Errorf("the host reports %+v, its worker %+v", r.Supervisor, r.HealthMetrics)
			}
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the host does not keep the release: %+v, its supervisor is %s", r.Supervisor, runs)
		}
		<-time.After(20 * time.Millisecond)
	}
	s.swap() // its supervisor has the worker and the sockets
	leave()
}
