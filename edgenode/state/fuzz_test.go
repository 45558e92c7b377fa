package state_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// FuzzBundle decodes arbitrary tenant bundles of every kind, as a faulty control plane might sign them.
func FuzzBundle(f *testing.F) {
	for _, seed := range []any{
		hosts("acme", "api.example.com"), ruleset("a+b"),
		fleet.CertsBundle{
			Tenant:       "acme",
			Certificates: []fleet.BundleCert{{Host: "a.example.com", Key: fleet.Sealed{Key: "group/default/5"}}},
			Challenges:   []fleet.BundleChallenge{{Host: "a.example.com", Token: "t"}},
		},
	} {
		b, err := json.Marshal(seed)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, kind := range fleet.TenantKinds {
			if err := state.DecodeBundle(kind, "acme", b); err != nil && strings.Contains(err.Error(), state.ErrPanicked) {
				t.Errorf("%s: %v", kind, err)
			}
		}
	})
}

func FuzzManifestsFile(f *testing.F) {
	f.Add([]byte(`{"format":1,"kinds":{"config":{"current":{"manifest":{},"key_id":"","signature":""}}}}`))
	f.Add([]byte(`{"format":1,"kinds":{"config":{"current":null,"previous":null}},"envelopes":[{}]}`))
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, b []byte) {
		write(t, dir, "manifests.json", string(b))
		if err := state.DecodeManifests(dir); err != nil && !errors.Is(err, fleet.ErrCorrupt) {
			t.Errorf("got %v, want ErrCorrupt", err)
		}
	})
}
