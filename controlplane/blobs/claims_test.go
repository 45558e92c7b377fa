package blobs_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// A later claim neither takes an unproven host offline nor is served itself. The host is marked, so that nodes do not
// forward HTTP-01 validations to its origin.
func TestLibrary_MarksContestedHosts(t *testing.T) {
	for _, rival := range []fleet.HostName{"api.example.com", "example.com", "*.example.com", "v1.api.example.com", "*.api.example.com"} {
		t.Run(string(rival), func(t *testing.T) {
			f := newTestCluster(t)
			m := f.members[0]
			check := func(step string, group fleet.GroupName, tenant fleet.TenantID, name fleet.HostName, want bool) {
				t.Helper()
				if err := m.Refresh(m.state.Read()); err != nil {
					t.Fatal(err)
				}
				config, err := bundle.Of(tenant, m.Root(group, fleet.ManifestConfig), m.Blob)
				if err != nil {
					t.Fatal(err)
				}
				if got := strings.Contains(string(config), `"`+string(name)+`"`); got != want {
					t.Errorf("%s: %s is served for %s = %t, want %t", step, name, tenant, got, want)
				}
				if got := strings.Contains(string(config), `"contested":true`); got != (want && strings.HasPrefix(step, "contested")) {
					t.Errorf("%s: a host of %s is marked as contested = %t", step, tenant, got)
				}
			}
			check("uncontested", "default", "acme", "api.example.com", true)
			f.apply(host(rival, "beta", "l8"))
			check("contested", "default", "acme", "api.example.com", true)
			check("contested", "second", "beta", rival, false)
			f.apply(command.HostRetire{Name: rival, Tenant: "beta"})
			check("withdrawn", "default", "acme", "api.example.com", true)
			f.apply(host(rival, "beta", "l9"))
			check("contested again", "default", "acme", "api.example.com", true)
			f.apply(command.HostObserve{Name: "api.example.com", Tenant: "acme", Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}}})
			check("proven", "default", "acme", "api.example.com", true)
			check("proven", "second", "beta", rival, false)
		})
	}
}
