package fleet

import (
	"net/netip"
	"slices"
	"time"
)

// Tenant is a customer.
type Tenant struct {
	ID   TenantID   `json:"id"`
	Spec TenantSpec `json:"spec"`
	Meta
}

// TenantSpec is what people decide about a tenant.
type TenantSpec struct {
	// Name is for people.
	Name string `json:"name"`
	// Form decides who may act for this tenant.
	Form Form `json:"form"`
	// Group is the node group that serves the tenant's hosts.
	Group GroupName `json:"group"`
	// AllowedOrigins are address ranges that an operator opened for this tenant although they are private;
	// metadata addresses stay refused.
	AllowedOrigins []netip.Prefix `json:"allowed_origins,omitempty"`
	// EventDays is for how many days the tenant's attack events are kept; 0 is as long as the control plane keeps any.
	EventDays int `json:"event_days,omitempty"`
	// AllowedTargets are what AllowedOrigins are, for receivers of the tenant's integrations: members dial those, from networks
	// that are not the nodes'.
	AllowedTargets []netip.Prefix `json:"allowed_targets,omitempty"`
	// UpdatePolicy are the tenant's own say in rollouts; nil is none.
	UpdatePolicy *UpdatePolicy `json:"update_policy,omitempty"`
}

// MaxEventDays bounds TenantSpec.EventDays.
const MaxEventDays = 3650

// Validate checks the invariants of t.
func (t Tenant) Validate() error {
	if err := ValidateID("tenant", t.ID); err != nil {
		return err
	}
	if len(t.Spec.Name) > 128 {
		return Invalid("name", "tenant name is %d bytes long; the limit is 128", len(t.Spec.Name))
	}
	if err := t.Spec.Form.Validate(); err != nil {
		return err
	}
	if t.Spec.EventDays < 0 || t.Spec.EventDays > MaxEventDays {
		return Invalid("event_days", "events cannot be kept for %d days: give 1 to %d, or 0 for as long as the control plane keeps any", t.Spec.EventDays, MaxEventDays)
	}
	if err := validateRanges("allowed_origins", t.Spec.AllowedOrigins); err != nil {
		return err
	}
	if err := validateRanges("allowed_targets", t.Spec.AllowedTargets); err != nil {
		return err
	}
	if u := t.Spec.UpdatePolicy; u != nil {
		if err := u.Validate(); err != nil {
			return err
		}
	}
	return ValidateID("group", t.Spec.Group)
}

func validateRanges(field string, ranges []netip.Prefix) error {
	if len(ranges) > 64 {
		return Invalid(field, "%d address ranges; the limit is 64", len(ranges))
	}
	if i := slices.IndexFunc(ranges, func(p netip.Prefix) bool { return !p.IsValid() }); i >= 0 {
		return Invalid(field, "entry %d is not an address range such as 10.0.0.0/8", i+1)
	}
	return nil
}

// Group is a node group: nodes that share desired state.
type Group struct {
	Name GroupName `json:"name"`
	Spec GroupSpec `json:"spec"`
	// Owner is the only tenant that a client-owned group may serve: the first one that was placed in it. It never changes.
	Owner TenantID `json:"owner,omitempty"`
	// Ruleset is which release of the managed rules the nodes run; nil as long as there never was one.
	Ruleset *GroupRuleset `json:"ruleset,omitempty"`
	Meta
}

// GroupSpec is what people decide about a node group.
type GroupSpec struct {
	// Form says who owns the group's nodes; rollouts of the vendor never touch client-owned nodes.
	Form Form `json:"form"`
}

// Validate checks the invariants of g.
func (g Group) Validate() error {
	if err := ValidateID("group", g.Name); err != nil {
		return err
	}
	return g.Spec.Form.Validate()
}

// ClientOwned reports whether a client runs the nodes of g.
func (g Group) ClientOwned() bool { return g.Spec.Form != SecurityEdge }

// CheckTenant returns ErrConflict if g must not serve t. The nodes of a group receive the private keys and the traffic
// of all its tenants.
func (g Group) CheckTenant(t Tenant) error {
	switch {
	case g.Owner != "" && g.Owner != t.ID:
		return NewError(ErrConflict, "group", "node group %s belongs to tenant %s and cannot serve tenant %s: choose another group", g.Name, g.Owner, t.ID)
	case g.Spec.Form != t.Spec.Form:
		return NewError(ErrConflict, "form", "node group %s has the form %s, but tenant %s has the form %s: use --form %[2]s, or create a group with 'fleetctl group add NAME --form %[4]s' and use --group NAME",
			g.Name, g.Spec.Form, t.ID, t.Spec.Form)
	}
	return nil
}

// Role is what an API token may do.
type Role string

// The roles; finer ones build on these two scopes.
const (
	// RoleOperator acts for the vendor on everything.
	RoleOperator Role = "operator"
	// RoleTenant acts for one client on that client's objects only.
	RoleTenant Role = "tenant"
)

// Token is an API token; its secret is shown once and only its hash is stored.
type Token struct {
	ID     TokenID  `json:"id"`
	Role   Role     `json:"role"`
	Tenant TenantID `json:"tenant,omitempty"`
	// Comment says what the token is for.
	Comment string `json:"comment,omitempty"`
	// Owner is the person that the token belongs to: it ends with them, and never allows more than they may. Empty is a
	// service token.
	Owner UserID `json:"owner,omitempty"`
	// Permissions narrow what the token may do; empty is all that its owner may, or of a service token all in its scope.
	Permissions []Permission `json:"permissions,omitempty"`
	// ExpiresAt ends the token; zero never does.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// LastUsedAt is when the token was last used, to a few minutes; zero before.
	LastUsedAt time.Time `json:"last_used_at,omitzero"`
	// CreatedBy is the person who knew the token first.
	CreatedBy UserID `json:"created_by,omitempty"`
	Meta
}

// Validate checks the invariants of t.
func (t Token) Validate() error {
	if err := ValidateID("token", t.ID); err != nil {
		return err
	}
	if len(t.Comment) > MaxCommentLength {
		return NewError(ErrTooLarge, "comment", "the comment has %d bytes; the limit is %d", len(t.Comment), MaxCommentLength)
	}
	switch t.Role {
	case RoleOperator:
		if t.Tenant != "" {
			return Invalid("tenant", "an operator token belongs to no tenant")
		}
	case RoleTenant:
		if err := ValidateID("tenant", t.Tenant); err != nil {
			return err
		}
	default:
		return Invalid("role", "%q is not a role: use operator or tenant", string(t.Role))
	}
	return t.validateAccess()
}

// Party is the side of the shared-responsibility table that a token acts for.
func (t Token) Party() Party {
	if t.Role == RoleOperator {
		return Vendor
	}
	return Client
}
