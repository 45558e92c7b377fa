package fleet_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestNodeRelease_CanUpgradeFrom(t *testing.T) {
	c := fleet.Content{Digest: fleet.DigestOf([]byte("x")), Size: 1}
	r := fleet.NodeRelease{
		Version: "2.1.0", UpgradesFrom: []string{"2.0.3", "1.9.*"},
		Binaries: map[string]fleet.Binaries{"linux/amd64": {Worker: c}},
	}
	if err := r.Validate(); err != nil {
		t.Fatal(err)
	}
	for from, want := range map[string]bool{
		"": true, "2.1.0": true, "2.0.3": true, "2.0.4": false, "1.9.12": true, "1.90.1": false, "1.8.0": false,
	} {
		if got := r.CanUpgradeFrom(from); got != want {
			t.Errorf("CanUpgradeFrom(%q) = %t", from, got)
		}
	}
	for _, source := range []string{"1.*", "*", "1.2.3*", "x", "1.*.*"} {
		r.UpgradesFrom = []string{source}
		if r.Validate() == nil {
			t.Errorf("accepted invalid upgrade source %q", source)
		}
	}
}
