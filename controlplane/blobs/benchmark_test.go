package blobs_test

import (
	"fmt"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func BenchmarkDerive(b *testing.B) {
	f, m := manyTenants(b, 1000)
	b.Run("one of 1000 tenants changed", func(b *testing.B) {
		for b.Loop() {
			f.apply(command.TenantPut{
				ID: "t7", Spec: fleet.TenantSpec{Name: "x", Form: fleet.SecurityEdge, Group: "default"},
			})
			if err := m.Refresh(m.state.Read()); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("uncached", func(b *testing.B) {
		for b.Loop() {
			if _, err := blobs.Derive(m.state.Read(), "default", m.keys); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// manyTenants returns the standard fixture plus n tenants with ten rules each.
func manyTenants(b *testing.B, n int) (*testCluster, *member) {
	b.Helper()
	f := newTestCluster(b)
	f.members = f.members[:1]
	for i := range n {
		id := fleet.TenantID(fmt.Sprintf("t%d", i))
		f.apply(command.TenantPut{
			Put: command.Put{Create: true}, ID: id, Spec: fleet.TenantSpec{Form: fleet.SecurityEdge, Group: "default"},
		})
		for r := range 10 {
			f.apply(command.RulePut{
				Put: command.Put{Create: true}, ID: fleet.RuleID(fmt.Sprintf("r%d-%d", i, r)), Tenant: id,
				Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "attack", AttackType: fleet.AttackCustom},
			})
		}
	}
	return f, f.members[0]
}
