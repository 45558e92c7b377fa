package fleet_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestRelease_Validate(t *testing.T) {
	good := func() fleet.Release {
		return fleet.Release{Kind: fleet.ReleaseNode, Version: "1.4.2", Digest: fleet.DigestOf([]byte("x")), Size: 1, UpgradesFrom: []string{"1.4.1", "1.3.9"}}
	}
	for name, tc := range map[string]struct {
		change  func(*fleet.Release)
		wantErr string
	}{
		"valid":                  {func(*fleet.Release) {}, ""},
		"unknown kind":           {func(r *fleet.Release) { r.Kind = "firmware" }, "invalid release kind"},
		"two-part version":       {func(r *fleet.Release) { r.Version = "1.4" }, "MAJOR.MINOR.PATCH"},
		"leading zero":           {func(r *fleet.Release) { r.Version = "1.04.2" }, "MAJOR.MINOR.PATCH"},
		"pre-release version":    {func(r *fleet.Release) { r.Version = "1.4.2-rc1" }, "MAJOR.MINOR.PATCH"},
		"invalid upgrade source": {func(r *fleet.Release) { r.UpgradesFrom = []string{"latest"} }, "MAJOR.MINOR.PATCH"},
		"upgrade from itself":    {func(r *fleet.Release) { r.UpgradesFrom = []string{"1.4.2"} }, "cannot upgrade from itself"},
		"empty content":          {func(r *fleet.Release) { r.Size = 0 }, "0 bytes"},
		"missing digest":         {func(r *fleet.Release) { r.Digest = "" }, "not a digest"},
		"no upgrade sources":     {func(r *fleet.Release) { r.UpgradesFrom = nil }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			r := good()
			tc.change(&r)
			err := r.Validate()
			if tc.wantErr == "" && err != nil || tc.wantErr != "" && (!errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), tc.wantErr)) {
				t.Errorf("got %v, want %q", err, tc.wantErr)
			}
		})
	}
}
