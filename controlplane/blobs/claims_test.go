package blobs_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// While two tenants claim overlapping names and neither has proof, nodes serve the name for neither. Otherwise the
// first claimant's origin would receive the other's requests, including HTTP-01 validations.
func TestLibrary_OmitsContestedHosts(t *testing.T) {
	for _, rival := range []fleet.HostName{"api.example.com", "example.com", "*.example.com", "v1.api.example.com", "*.api.example.com"} {
		t.Run(string(rival), func(t *testing.T) {
			f := newFleet(t)
			m := f.members[0]
			check := func(step string, group fleet.GroupName, tenant fleet.TenantID, name fleet.HostName, want bool) {
				t.Helper()
				if err := m.Refresh(m.state.Read()); err != nil {
					t.Fatal(err)
				}
				config, err := bundle.Of(tenant, m.Root(group, fleet.HeadConfig), m.Blob)
				if err != nil {
					t.Fatal(err)
				}
				if got := strings.Contains(string(config), `"`+string(name)+`"`); got != want {
					t.Errorf("%s: %s is served for %s = %t, want %t", step, name, tenant, got, want)
				}
			}
			check("uncontested", "default", "acme", "api.example.com", true)
			f.apply(host(rival, "beta", "l8"))
			check("contested", "default", "acme", "api.example.com", false)
			check("contested", "second", "beta", rival, false)
			f.apply(command.HostRetire{Name: rival, Tenant: "beta"})
			check("withdrawn", "default", "acme", "api.example.com", true)
			f.apply(host(rival, "beta", "l9"))
			check("contested again", "default", "acme", "api.example.com", false)
			f.apply(command.HostObserve{Name: "api.example.com", Tenant: "acme", Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}}})
			check("proven", "default", "acme", "api.example.com", true)
			check("proven", "second", "beta", rival, false)
		})
	}
}
