package release_test

import (
	"errors"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func patchPlan(name, version string) fleet.PatchPlan {
	return fleet.PatchPlan{
		Name: name, Description: "CVE-2027-1234", OS: "debian 12",
		Packages: []fleet.PackageVersion{{Name: "openssl", Version: version}}, Reboot: true,
	}
}

func TestClient_Plan(t *testing.T) {
	w := newFixture(t, "1.0.0")
	_, _, err := w.client.Plan(t.Context(), "july")
	assertDenied(t, err, "no trusted")
	w.repo = signed(t, must[release.Repository](t)(w.repo.AddPlan(patchPlan("july", "3.0.17"), year)), 1, 2)
	if l, err := w.repo.Check(noon); err != nil || len(l.Plans) != 1 || len(l.Releases) != 1 {
		t.Errorf("Check: got %+v, %v, want one plan and one release", l, err)
	}
	w.serve(w.repo, onlineKey)
	w.refresh()
	p, d, err := w.client.Plan(t.Context(), "july")
	if err != nil || p.Packages[0].Version != "3.0.17" || !p.Reboot ||
		d != (release.Published{Repository: w.repo}).ListedDigest("july") {
		t.Errorf("Plan: got %+v, %s, %v, want the signed plan", p, d, err)
	}
	if _, _, err := w.client.Release(t.Context(), "1.0.0"); err != nil {
		t.Errorf("Release: %v", err)
	}
	if _, err := w.repo.AddPlan(patchPlan("july", "3.0.18"), year); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("different plan with the same name: got %v, want ErrConflict", err)
	}

	// A compromised control plane serves different content under the same name.
	w.files[release.PlanName("july")] = must[release.Repository](t)(release.Repository{Targets: w.repo.Targets}.AddPlan(patchPlan("july",
		"3.0.1"),
		year)).Plans["july"]
	_, _, err = w.client.Plan(t.Context(), "july")
	assertDenied(t, err, "hash does not match")

	w.repo = signed(t, must[release.Repository](t)(w.repo.WithdrawPlan("july", year)), 1, 2)
	w.serve(w.repo, onlineKey)
	w.refresh()
	_, _, err = w.client.Plan(t.Context(), "july")
	assertDenied(t, err, "withdrawn")
	if _, err := w.repo.WithdrawPlan("july", year); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("got %v, want ErrNotFound", err)
	}
}
