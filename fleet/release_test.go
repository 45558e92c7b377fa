package fleet_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestRulesRelease_Validate(t *testing.T) {
	good := func() fleet.RulesRelease {
		return fleet.RulesRelease{Version: "1.4.2", Content: fleet.Content{Digest: fleet.DigestOf([]byte("x")), Size: 1}}
	}
	for name, tc := range map[string]struct {
		change  func(*fleet.RulesRelease)
		wantErr string
	}{
		"valid":               {func(*fleet.RulesRelease) {}, ""},
		"two-part version":    {func(r *fleet.RulesRelease) { r.Version = "1.4" }, "MAJOR.MINOR.PATCH"},
		"leading zero":        {func(r *fleet.RulesRelease) { r.Version = "1.04.2" }, "MAJOR.MINOR.PATCH"},
		"pre-release version": {func(r *fleet.RulesRelease) { r.Version = "1.4.2-rc1" }, "MAJOR.MINOR.PATCH"},
		"empty content":       {func(r *fleet.RulesRelease) { r.Size = 0 }, "0 bytes"},
		"oversized content":   {func(r *fleet.RulesRelease) { r.Size = fleet.MaxBundleBytes + 1 }, "must be 1 to"},
		"missing digest":      {func(r *fleet.RulesRelease) { r.Digest = "" }, "not a digest"},
	} {
		t.Run(name, func(t *testing.T) {
			r := good()
			tc.change(&r)
			err := r.Validate()
			if tc.wantErr == "" && err != nil ||
				tc.wantErr != "" && (!errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), tc.wantErr)) {
				t.Errorf("got %v, want %q", err, tc.wantErr)
			}
		})
	}
}
