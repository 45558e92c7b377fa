package updates_test

import (
	"errors"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

func patchPlan(name, version string) fleet.PatchPlan {
	return fleet.PatchPlan{Name: name, Description: "CVE-2027-1234", OS: "debian 12", Packages: []fleet.PackageVersion{{Name: "openssl", Version: version}}, Reboot: true}
}

func TestAHostTakesPatchPlansThatPeopleSigned(t *testing.T) {
	w := newWorld(t, "1.0.0")
	_, _, err := w.client.Plan(t.Context(), "july")
	denied(t, err, "has not heard")
	w.repo = signed(t, must[updates.Repository](t)(w.repo.AddPlan(patchPlan("july", "3.0.17"), year)), 1, 2)
	if l, err := w.repo.Check(noon); err != nil || len(l.Plans) != 1 || len(l.Releases) != 1 {
		t.Errorf("%+v, %v", l, err)
	}
	w.serve(w.repo, online)
	w.refresh()
	p, d, err := w.client.Plan(t.Context(), "july")
	if err != nil || p.Packages[0].Version != "3.0.17" || !p.Reboot || d != (updates.Published{Repository: w.repo}).Listed("july") {
		t.Errorf("%+v, %s, %v", p, d, err)
	}
	if _, _, err := w.client.Manifest(t.Context(), "1.0.0"); err != nil {
		t.Errorf("releases beside it: %v", err)
	}
	if _, err := w.repo.AddPlan(patchPlan("july", "3.0.18"), year); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("another plan of the same name: %v", err)
	}

	// Who owns the control plane offers other bytes under the name.
	w.files[updates.PlanName("july")] = must[updates.Repository](t)(updates.Repository{Targets: w.repo.Targets}.AddPlan(patchPlan("july", "3.0.1"), year)).Plans["july"]
	_, _, err = w.client.Plan(t.Context(), "july")
	denied(t, err, "not the file")

	w.repo = signed(t, must[updates.Repository](t)(w.repo.WithdrawPlan("july", year)), 1, 2)
	w.serve(w.repo, online)
	w.refresh()
	_, _, err = w.client.Plan(t.Context(), "july")
	denied(t, err, "withdrawn")
	if _, err := w.repo.WithdrawPlan("july", year); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("got %v", err)
	}
}
