package supervisor_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/patch/patchtest"
	"github.com/edgefleet/edgefleet/edgenode/releases/releasetest"
	"github.com/edgefleet/edgefleet/edgenode/supervisor"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Package patch tests the application of plans in an isolated root.
func TestPatch_RequiresSignedPlan(t *testing.T) {
	dir := t.TempDir()
	root, p := filepath.Join(dir, "root.json"), newFakeControlPlane(t)
	p.publisher = releasetest.New(t)
	if err := os.WriteFile(root, p.publisher.Root(), 0o600); err != nil {
		t.Fatal(err)
	}
	h := newTestNode(t, p.start(), "updates_root_file: "+root, "patch: {dir: "+filepath.Join(dir, "patch")+"}").enrolledBy(p)
	s, err := config.Load(h.cfg)
	if err != nil {
		t.Fatal(err)
	}
	patch := func(plan string) error {
		return supervisor.Patch(t.Context(),
			supervisor.Options{Config: s, ConfigPath: h.cfg, Telemetry: observability.Discard()}, plan)
	}
	if err := patch("july"); !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), "never signed") {
		t.Errorf("unsigned plan: %v", err)
	}
	p.publisher.Plan(fleet.PatchPlan{
		Name: "july", Description: "a test", OS: "none 1", Packages: []fleet.PackageVersion{{Name: "openssl", Version: "1"}},
	})
	if err := patch("july"); err == nil || !strings.Contains(err.Error(), "the plan is for none 1, but this node runs") {
		t.Errorf("plan for another OS: %v", err)
	}
	if err := patch(""); err != nil {
		t.Errorf("resume without a plan: %v", err)
	}
}

// Draining and rebooting are tested with whole fleets in deploy/e2e.
func TestPatch_AppliesAssignedPlan(t *testing.T) {
	system := patchtest.New(t)
	system.AddPackage("stable", "liba", "1.0", "", "")
	system.Install("liba")
	for _, variable := range system.Env() {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	publisher := releasetest.New(t)
	root := filepath.Join(t.TempDir(), "root.json")
	if err := os.WriteFile(root, publisher.Root(), 0o600); err != nil {
		t.Fatal(err)
	}
	m, p := newManagedBy(t, publisher, root, fmt.Sprintf("patch: {dir: %s/patch, root: %s}", system.Work, system.Dir))
	s, err := config.Load(m.cfg)
	if err != nil {
		t.Fatal(err)
	}
	plan := func(name, version string) fleet.Digest {
		return publisher.Plan(fleet.PatchPlan{
			Name: name, Description: "a test", OS: "debian 12",
			Packages: []fleet.PackageVersion{{Name: "liba", Version: version}},
		})
	}
	assign := func(name string, d fleet.Digest, step fleet.AssignmentStep) {
		m.deliver(m.assignment(fleet.Assignment{Kind: fleet.ReleaseOSPatch, Release: name, Digest: d, Step: step}))
	}
	asRoot := func() error {
		return supervisor.Patch(t.Context(),
			supervisor.Options{Config: s, ConfigPath: m.cfg, Telemetry: observability.Discard()}, "")
	}

	there, missing := plan("there", "1.0"), plan("missing", "1.1")
	assign("nobodys", there, fleet.StepStage)
	if r := m.waitState(fleet.SupervisorRejected); !strings.Contains(r.Reason, "never signed") {
		t.Errorf("unsigned plan: %+v", r)
	}
	assign("there", missing, fleet.StepStage)
	if r := m.waitState(fleet.SupervisorRejected); !strings.Contains(r.Reason, "the assignment specifies") {
		t.Errorf("digest mismatch: %+v", r)
	}
	assign("there", there, fleet.StepStage)
	m.waitState(fleet.SupervisorStaged)
	if err := asRoot(); err != nil || m.has("data/patch-request.json") {
		t.Errorf("patch was requested before the switch step: %v", err)
	}
	assign("there", there, fleet.StepSwitch)
	m.waitState(fleet.SupervisorSwitching)
	if err := p.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-p.exited
	if err := asRoot(); err != nil {
		t.Errorf("apply plan: %v", err)
	}
	m.supervise()
	if r := m.waitState(fleet.SupervisorCommitted); r.System.Patch.Plan != "there" ||
		r.System.Patch.State != fleet.PatchDone || r.Release != "" {
		t.Errorf("report after the plan and a supervisor restart: %+v", r)
	}

	assign("missing", missing, fleet.StepSwitch)
	m.waitState(fleet.SupervisorSwitching)
	if err := asRoot(); err == nil {
		t.Error("installing a missing package succeeded")
	}
	if r := m.waitState(fleet.SupervisorFailed); !strings.Contains(r.Reason, "Version '1.1' for 'liba' was not found") {
		t.Errorf("report after a failed plan: %+v", r)
	}
	m.waitServing("")
}

func TestReport_IncludesOperatingSystem(t *testing.T) {
	m, _ := newManaged(t)
	eventually(t, "the report includes the kernel version", func() bool {
		var r fleet.SupervisorReport
		b, err := os.ReadFile(filepath.Join(m.dir, "report"))
		return err == nil && json.Unmarshal(b, &r) == nil && r.System.Kernel != "" && r.Validate() == nil
	})
}
