package fleet

import (
	"net/netip"
	"slices"
	"time"
)

// Tenant is a customer.
type Tenant struct {
	// ID is the identifier of the tenant.
	ID TenantID `json:"id"`
	// Spec is the configuration of the tenant.
	Spec TenantSpec `json:"spec"`
	Meta
}

// TenantSpec is the configuration of a tenant.
type TenantSpec struct {
	// Name is the display name, at most 128 bytes.
	Name string `json:"name"`
	// Form is the deployment form: security_edge, hybrid or on_premise. It determines which party may perform each
	// duty.
	Form Form `json:"form"`
	// Group is the node group that serves the tenant's hosts.
	Group GroupName `json:"group"`
	// AllowedOrigins is the list of non-public ranges that an operator has allowed for the tenant's origins. Metadata
	// addresses are always rejected.
	AllowedOrigins []netip.Prefix `json:"allowed_origins,omitempty"`
	// EventDays is the retention of the tenant's attack events in days. 0 selects the control plane's retention.
	EventDays int `json:"event_days,omitempty"`
	// AllowedTargets is the list of non-public ranges allowed for the tenant's integrations. It is separate from the
	// origin ranges because members and nodes are in different networks.
	AllowedTargets []netip.Prefix `json:"allowed_targets,omitempty"`
	// UpdatePolicy is the tenant's restrictions on rollouts, if any.
	UpdatePolicy *UpdatePolicy `json:"update_policy,omitempty"`
}

// MaxEventDays is the maximum value of TenantSpec.EventDays.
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
		return Invalid("event_days",
			"event retention of %d days is out of range: use 1 to %d, or 0 for the control plane's retention",
			t.Spec.EventDays, MaxEventDays)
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

// Group is a set of nodes that share desired state.
type Group struct {
	// Name is the name of the group.
	Name GroupName `json:"name"`
	// Spec is the configuration of the group.
	Spec GroupSpec `json:"spec"`
	// Owner is the only tenant that a client-owned group may serve. The first tenant placed in the group becomes its
	// permanent owner.
	Owner TenantID `json:"owner,omitempty"`
	// Ruleset is the group's managed rules deployment. It is omitted if no release was ever deployed.
	Ruleset *GroupRuleset `json:"ruleset,omitempty"`
	Meta
}

// GroupSpec is the configuration of a node group.
type GroupSpec struct {
	// Form is the deployment form: security_edge, hybrid or on_premise. Vendor rollouts never update client-owned
	// nodes.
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

// CheckTenant returns ErrConflict if g must not serve t. The check matters because the nodes of a group receive the
// private keys and the traffic of all the group's tenants.
func (g Group) CheckTenant(t Tenant) error {
	switch {
	case g.Owner != "" && g.Owner != t.ID:
		return NewError(ErrConflict, "group",
			"node group %s belongs to tenant %s and cannot serve tenant %s: choose another group", g.Name, g.Owner, t.ID)
	case g.Spec.Form != t.Spec.Form:
		return NewError(ErrConflict, "form",
			"node group %s has the form %s, but tenant %s has the form %s: use --form %[2]s, or create a group with "+
				"'fleetctl group add NAME --form %[4]s' and use --group NAME",
			g.Name, g.Spec.Form, t.ID, t.Spec.Form)
	}
	return nil
}

// EpochLifetime is the maximum time for which a group key is used.
const EpochLifetime = 24 * time.Hour

// EpochCause is the reason for a group key rotation.
type EpochCause string

// Epoch causes.
const (
	// EpochFirst means that the group was created.
	EpochFirst EpochCause = "first"
	// EpochDaily means that the previous epoch reached EpochLifetime.
	EpochDaily EpochCause = "daily"
	// EpochEvicted means that a node with the previous key was revoked.
	EpochEvicted EpochCause = "evicted"
	// EpochRekey means that an operator requested the rotation.
	EpochRekey EpochCause = "rekey"
)

// GroupEpoch identifies the current key of a node group. The key is never stored. It is derived from the cluster's
// encrypted group master key, the group name and the epoch.
type GroupEpoch struct {
	// Group is the node group.
	Group GroupName `json:"group"`
	// Number is the epoch number, starting at 1.
	Number uint64 `json:"number"`
	// Since is when the epoch began.
	Since time.Time `json:"since"`
	// Cause is the reason for the new epoch: first, daily, evicted or rekey.
	Cause EpochCause `json:"cause"`
	// Node is the node whose revocation ended the previous epoch.
	Node NodeID `json:"node,omitempty"`
	// RekeyedAt is when an operator last requested new private keys for all certificates of the group's tenants.
	RekeyedAt time.Time `json:"rekeyed_at,omitzero"`
	// RekeyedBefore is the revision of that request. Certificates with a lower revision are renewed immediately.
	RekeyedBefore uint64 `json:"rekeyed_before,omitempty"`
	Meta
}

// incarnationBits is the bit offset of the incarnation in a key epoch.
const incarnationBits = 32

// Key returns the epoch value used in key derivation and envelopes. The value includes the incarnation so that it never
// repeats. A restore rewinds Number, and a node that was revoked after the backup may know the keys for the repeated
// numbers.
func (e GroupEpoch) Key(incarnation uint64) uint64 {
	return (max(incarnation, 1)-1)<<incarnationBits + e.Number
}

// NeedsRekey reports whether c must be renewed because its private key may be compromised.
func (e GroupEpoch) NeedsRekey(c Certificate) bool { return c.Revision < e.RekeyedBefore }

// OriginNeedsRekey is like NeedsRekey for an origin client certificate, which its owner must replace.
func (e GroupEpoch) OriginNeedsRekey(c OriginCert) bool { return c.Revision < e.RekeyedBefore }
