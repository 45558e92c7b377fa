package fleet_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestPatchPlan_Validate(t *testing.T) {
	good := func() fleet.PatchPlan {
		return fleet.PatchPlan{Name: "2027-07-openssl", Description: "CVE-2027-1234", OS: "debian 12", Packages: []fleet.PackageVersion{{"libssl3:i386", "1:3.0.17-1~deb12u2+b1"}, {"g++", "4"}}}
	}
	if err := good().Validate(); err != nil {
		t.Fatal(err)
	}
	for want, change := range map[string]func(*fleet.PatchPlan){
		"not a valid plan":         func(p *fleet.PatchPlan) { p.Name = "../x" },
		"purpose of plan":          func(p *fleet.PatchPlan) { p.Description = "" },
		"operating system release": func(p *fleet.PatchPlan) { p.OS = "" },
		"0 packages":               func(p *fleet.PatchPlan) { p.Packages = nil },
		"is listed twice":          func(p *fleet.PatchPlan) { p.Packages[1].Name = p.Packages[0].Name },
		`"--purge"`:                func(p *fleet.PatchPlan) { p.Packages[0].Name = "--purge" },
		`"libssl3-"`:               func(p *fleet.PatchPlan) { p.Packages[0].Name = "libssl3-" }, // apt-get would remove it
		"an exact version":         func(p *fleet.PatchPlan) { p.Packages[0].Version = "" },
		`with version "1 --purge`:  func(p *fleet.PatchPlan) { p.Packages[0].Version = "1 --purge" },
	} {
		p := good()
		change(&p)
		if err := p.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
