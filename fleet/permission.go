package fleet

import (
	"maps"
	"slices"
)

// Permission is the right to perform a class of API operations. Every operation requires a permission, and access is
// denied by default.
type Permission string

// Permissions that roles can grant. The caller's scope determines the objects that they apply to: all objects for
// vendor users, and one tenant's objects for client users.
const (
	// PermClusterRead allows reading members, health and readiness.
	PermClusterRead Permission = "cluster:read"
	// PermClusterOperate allows adding, removing and restoring members.
	PermClusterOperate Permission = "cluster:operate"
	// PermNodesRead and PermNodesWrite cover nodes and groups. In a tenant scope, they cover only client-owned nodes.
	PermNodesRead  Permission = "nodes:read"
	PermNodesWrite Permission = "nodes:write"
	// PermNodesEnroll allows enrolling new nodes.
	PermNodesEnroll Permission = "nodes:enroll"
	// PermTenantsRead and PermTenantsWrite cover tenants.
	PermTenantsRead  Permission = "tenants:read"
	PermTenantsWrite Permission = "tenants:write"
	// PermHostsRead and PermHostsWrite cover hosts and their certificates.
	PermHostsRead  Permission = "hosts:read"
	PermHostsWrite Permission = "hosts:write"
	// PermRulesRead and PermRulesWrite cover rules and their deployment status.
	PermRulesRead  Permission = "rules:read"
	PermRulesWrite Permission = "rules:write"
	// PermEventsRead allows reading attack events.
	PermEventsRead Permission = "events:read"
	// PermAuditRead allows reading the audit log.
	PermAuditRead Permission = "audit:read"
	// PermTokensRead and PermTokensWrite cover API tokens.
	PermTokensRead  Permission = "tokens:read"
	PermTokensWrite Permission = "tokens:write"
	// PermUsersRead and PermUsersWrite cover users, roles and the access policy.
	PermUsersRead  Permission = "users:read"
	PermUsersWrite Permission = "users:write"
	// PermApprovalsDecide allows approving or denying another user's request.
	PermApprovalsDecide Permission = "approvals:decide"
)

// Pseudo-permissions for operations that require a kind of credential instead of a role.
const (
	// PermSelf allows any valid token to perform operations on itself.
	PermSelf Permission = "self"
	// PermNode requires a node certificate and allows operations on that node only.
	PermNode Permission = "node"
	// PermMember requires a member certificate.
	PermMember Permission = "member"
	// PermPublic requires no credentials. The request body carries any required proof.
	PermPublic Permission = "public"
)

// Permissions returns the sorted list of permissions that roles can grant.
func Permissions() []Permission {
	return []Permission{
		PermApprovalsDecide, PermAuditRead, PermClusterOperate, PermClusterRead, PermEventsRead,
		PermHostsRead, PermHostsWrite,
		PermNodesEnroll, PermNodesRead, PermNodesWrite, PermRulesRead, PermRulesWrite, PermTenantsRead, PermTenantsWrite,
		PermTokensRead, PermTokensWrite, PermUsersRead, PermUsersWrite,
	}
}

// vendorOnly lists the permissions that do not apply in a tenant scope.
var vendorOnly = []Permission{PermClusterOperate, PermClusterRead, PermNodesEnroll, PermTenantsWrite}

// Validate returns an error unless roles can grant p.
func (p Permission) Validate() error {
	if !slices.Contains(Permissions(), p) {
		return Invalid("permissions",
			"invalid permission %q: use one listed by 'fleetctl role list', such as hosts:write", string(p))
	}
	return nil
}

// PermissionSet is a set of permissions. The empty set allows nothing.
type PermissionSet map[Permission]bool

// NewPermissionSet returns a set that contains ps.
func NewPermissionSet(ps ...Permission) PermissionSet {
	s := PermissionSet{}
	s.Add(ps...)
	return s
}

// Add adds ps to s.
func (s PermissionSet) Add(ps ...Permission) {
	for _, p := range ps {
		s[p] = true
	}
}

// Has reports whether s contains p. It is always true for PermSelf.
func (s PermissionSet) Has(p Permission) bool { return p == PermSelf || s[p] }

// List returns the permissions in s, sorted.
func (s PermissionSet) List() []Permission { return slices.Sorted(maps.Keys(s)) }

// Missing returns the permissions in o that are not in s, sorted.
func (s PermissionSet) Missing(o PermissionSet) []Permission {
	var out []Permission
	for _, p := range o.List() {
		if !s[p] {
			out = append(out, p)
		}
	}
	return out
}

// Intersect returns the permissions that are in both s and o.
func (s PermissionSet) Intersect(o PermissionSet) PermissionSet {
	out := PermissionSet{}
	for p := range s {
		if o[p] {
			out[p] = true
		}
	}
	return out
}

// RoleName is the name of a built-in or custom role.
type RoleName string

// Built-in roles. Each can be granted in the vendor scope or a tenant scope.
const (
	// RoleAdministrator has all permissions in its scope.
	RoleAdministrator RoleName = "administrator"
	// RoleAnalyst manages hosts and rules and reads events and the audit log.
	RoleAnalyst RoleName = "analyst"
	// RoleReadOnly has the read permissions of RoleAnalyst.
	RoleReadOnly RoleName = "read_only"
	// RoleAPIDeveloper reads hosts and rules and tests requests against rules.
	RoleAPIDeveloper RoleName = "api_developer"
	// RoleDeploy enrolls and manages nodes and reads the deployment status of rules.
	RoleDeploy RoleName = "deploy"
)

// BuiltinRoles returns the built-in roles, most privileged first.
func BuiltinRoles() []RoleName {
	return []RoleName{RoleAdministrator, RoleAnalyst, RoleReadOnly, RoleAPIDeveloper, RoleDeploy}
}

// BuiltinPermissions returns the permissions of a built-in role in the vendor scope. It returns false for other roles.
func BuiltinPermissions(r RoleName) (PermissionSet, bool) {
	reads := []Permission{
		PermClusterRead, PermNodesRead, PermTenantsRead, PermHostsRead, PermRulesRead, PermEventsRead, PermAuditRead,
		PermUsersRead, PermTokensRead,
	}
	switch r {
	case RoleAdministrator:
		return NewPermissionSet(Permissions()...), true
	case RoleAnalyst:
		return NewPermissionSet(append(reads, PermHostsWrite, PermRulesWrite)...), true
	case RoleReadOnly:
		return NewPermissionSet(reads...), true
	case RoleAPIDeveloper:
		return NewPermissionSet(PermTenantsRead, PermHostsRead, PermRulesRead), true
	case RoleDeploy:
		return NewPermissionSet(PermClusterRead, PermNodesRead, PermNodesWrite, PermNodesEnroll, PermTenantsRead,
			PermHostsRead, PermRulesRead), true
	}
	return nil, false
}

// InScope returns the subset of s that applies in the scope of tenant. An empty tenant is the vendor scope.
func (s PermissionSet) InScope(tenant TenantID) PermissionSet {
	out := PermissionSet{}
	for p := range s {
		if tenant == "" || !slices.Contains(vendorOnly, p) {
			out[p] = true
		}
	}
	return out
}
