package supervisor_test

import (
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

// How a plan is applied is tested where it changes nothing of this machine: in package patch.
func TestAHostTakesOnlyPatchPlansThatPeopleSigned(t *testing.T) {
	dir := t.TempDir()
	root, p := filepath.Join(dir, "root.json"), newPlane(t)
	p.publisher = releasetest.New(t)
	if err := os.WriteFile(root, p.publisher.Root(), 0o600); err != nil {
		t.Fatal(err)
	}
	h := newHost(t, p.start(), "updates_root_file: "+root, "patch: {dir: "+filepath.Join(dir, "patch")+"}").enrolledBy(p)
	s, err := config.Load(h.cfg)
	if err != nil {
		t.Fatal(err)
	}
	patch := func(plan string) error {
		return supervisor.Patch(t.Context(), supervisor.Options{Config: s, ConfigPath: h.cfg, Telemetry: observability.Discard()}, plan)
	}
	if err := patch("july"); !errors.Is(err, fleet.ErrDenied) || !strings.Contains(err.Error(), "people never signed it") {
		t.Errorf("a plan that nobody signed: %v", err)
	}
	p.publisher.Plan(fleet.PatchPlan{Name: "july", Description: "a test", OS: "none 1", Packages: []fleet.PackageVersion{{Name: "openssl", Version: "1"}}})
	if err := patch("july"); err == nil || !strings.Contains(err.Error(), "the plan is for none 1, and this host has") {
		t.Errorf("a plan for another system: %v", err)
	}
	if err := patch(""); err != nil {
		t.Errorf("there is nothing to go on with: %v", err)
	}
}

// What becomes of the host on its way, and with a reboot, is tested by whole fleets: see deploy/e2e.
func TestAHostHasRootApplyThePatchPlanThatItIsAssigned(t *testing.T) {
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
		return publisher.Plan(fleet.PatchPlan{Name: name, Description: "a test", OS: "debian 12", Packages: []fleet.PackageVersion{{Name: "liba", Version: version}}})
	}
	orders := func(name string, d fleet.Digest, step fleet.AssignmentStep) {
		m.hears(m.order(fleet.Assignment{Kind: fleet.ReleaseOSPatch, Release: name, Digest: d, Step: step}))
	}
	asRoot := func() error {
		return supervisor.Patch(t.Context(), supervisor.Options{Config: s, ConfigPath: m.cfg, Telemetry: observability.Discard()}, "")
	}

	there, missing := plan("there", "1.0"), plan("missing", "1.1")
	orders("nobodys", there, fleet.StepStage)
	if r := m.reaches(fleet.SupervisorRejected); !strings.Contains(r.Reason, "people never signed it") {
		t.Errorf("a plan that nobody signed: %+v", r)
	}
	orders("there", missing, fleet.StepStage)
	if r := m.reaches(fleet.SupervisorRejected); !strings.Contains(r.Reason, "the assignment names") {
		t.Errorf("another plan than is assigned: %+v", r)
	}
	orders("there", there, fleet.StepStage)
	m.reaches(fleet.SupervisorStaged)
	if err := asRoot(); err != nil || m.has("data/patch-request.json") {
		t.Errorf("root was asked before it is the host's turn: %v", err)
	}
	orders("there", there, fleet.StepSwitch)
	m.reaches(fleet.SupervisorSwitching)
	if err := p.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-p.exited
	if err := asRoot(); err != nil {
		t.Errorf("the plan is not applied: %v", err)
	}
	m.supervise()
	if r := m.reaches(fleet.SupervisorCommitted); r.System.Patch.Plan != "there" || r.System.Patch.State != fleet.PatchDone || r.Release != "" {
		t.Errorf("after the plan, and with another supervisor: %+v", r)
	}

	orders("missing", missing, fleet.StepSwitch)
	m.reaches(fleet.SupervisorSwitching)
	if err := asRoot(); err == nil {
		t.Error("a package that there is not is installed")
	}
	if r := m.reaches(fleet.SupervisorFailed); !strings.Contains(r.Reason, "Version '1.1' for 'liba' was not found") {
		t.Errorf("after a plan that fails: %+v", r)
	}
	m.serves("")
}
