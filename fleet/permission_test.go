package fleet_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

// roleTable lists the expected permissions of the built-in roles. It is maintained by hand so that every change is
// deliberate.
// A administrator, N analyst, R read_only, P api_developer, D deploy. Lowercase means vendor scope only.
var roleTable = map[fleet.Permission]string{
	fleet.PermApprovalsDecide: "A",
	fleet.PermAuditRead:       "A N R",
	fleet.PermClusterOperate:  "a",
	fleet.PermClusterRead:     "a n r d",
	fleet.PermEventsRead:      "A N R",
	fleet.PermHostsRead:       "A N R P D",
	fleet.PermHostsWrite:      "A N",
	fleet.PermNodesEnroll:     "a d",
	fleet.PermNodesRead:       "A N R D",
	fleet.PermNodesWrite:      "A D",
	fleet.PermRulesRead:       "A N R P D",
	fleet.PermRulesWrite:      "A N",
	fleet.PermTenantsRead:     "A N R P D",
	fleet.PermTenantsWrite:    "a",
	fleet.PermTokensRead:      "A N R",
	fleet.PermTokensWrite:     "A",
	fleet.PermUsersRead:       "A N R",
	fleet.PermUsersWrite:      "A",
}

func TestBuiltinPermissions(t *testing.T) {
	letter := map[fleet.RoleName]string{
		fleet.RoleAdministrator: "A", fleet.RoleAnalyst: "N", fleet.RoleReadOnly: "R", fleet.RoleAPIDeveloper: "P",
		fleet.RoleDeploy: "D",
	}
	if len(letter) != len(fleet.BuiltinRoles()) || len(roleTable) != len(fleet.Permissions()) {
		t.Error("a role or a permission is not in the table")
	}
	for _, role := range fleet.BuiltinRoles() {
		got, ok := fleet.BuiltinPermissions(role)
		if !ok {
			t.Errorf("%s is not a built-in role", role)
		}
		vendor, tenant := fleet.PermissionSet{}, fleet.PermissionSet{}
		for p, roles := range roleTable {
			if strings.Contains(strings.ToUpper(roles), letter[role]) {
				vendor[p] = true
			}
			if strings.Contains(roles, letter[role]) {
				tenant[p] = true
			}
		}
		if diff := cmp.Diff(vendor.List(), got.InScope("").List()); diff != "" {
			t.Errorf("%s in the vendor scope (-want +got):\n%s", role, diff)
		}
		if diff := cmp.Diff(tenant.List(), got.InScope("acme").List()); diff != "" {
			t.Errorf("%s in a tenant scope (-want +got):\n%s", role, diff)
		}
		got[fleet.PermTenantsWrite] = true
		if again, _ := fleet.BuiltinPermissions(role); len(again) != len(vendor) {
			t.Errorf("modifying the returned set changed role %s", role)
		}
	}
	if got, ok := fleet.BuiltinPermissions("root"); ok || len(got) > 0 {
		t.Errorf("unknown role: got %v, want no permissions", got)
	}
}

func TestPermissions(t *testing.T) {
	if ps := fleet.Permissions(); !slices.IsSorted(ps) || len(slices.Compact(ps)) != len(roleTable) {
		t.Errorf("got %v, want a sorted list without duplicates", ps)
	}
	for _, p := range fleet.Permissions() {
		if err := p.Validate(); err != nil {
			t.Error(err)
		}
	}
	for _, p := range []fleet.Permission{
		"", "*", "hosts:*", "Hosts:read", fleet.PermSelf, fleet.PermNode, fleet.PermMember, fleet.PermPublic,
	} {
		if err := p.Validate(); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%q: got %v, want ErrInvalid", p, err)
		}
	}
}

func TestPermissionSet(t *testing.T) {
	var none fleet.PermissionSet
	if none.Has(fleet.PermHostsRead) || !none.Has(fleet.PermSelf) || none.Has("") {
		t.Error("the empty set must contain only PermSelf")
	}
	a := fleet.NewPermissionSet(fleet.PermHostsRead, fleet.PermRulesRead)
	b := fleet.NewPermissionSet(fleet.PermRulesRead, fleet.PermAuditRead)
	if diff := cmp.Diff([]fleet.Permission{fleet.PermRulesRead}, a.Intersect(b).List()); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]fleet.Permission{fleet.PermAuditRead}, a.Missing(b)); diff != "" {
		t.Error(diff)
	}
}
