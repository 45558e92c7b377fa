package fleet

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"
)

// Default and maximum time for which a group's canary runs a tenant's change before the other nodes receive it.
const (
	DefaultBake = 3 * time.Second
	MaxBake     = 10 * time.Minute
)

// CanaryPolicy controls how tenant changes reach the nodes of a group. A group without a policy has no canary.
type CanaryPolicy struct {
	// Group is the node group.
	Group GroupName `json:"group"`
	// BakeSeconds is the time in seconds, at most 600, that the canary must run a change without faults. 0 deploys
	// changes to all nodes at once.
	BakeSeconds int `json:"bake_seconds"`
	// Node is the canary node. The leader selects it and retains it while it is eligible.
	Node NodeID `json:"node,omitempty"`
	Meta
}

// Bake returns BakeSeconds as a duration.
func (p CanaryPolicy) Bake() time.Duration { return time.Duration(p.BakeSeconds) * time.Second }

// Validate checks the invariants of p.
func (p CanaryPolicy) Validate() error {
	if p.BakeSeconds < 0 || p.Bake() > MaxBake {
		return Invalid("bake",
			"bake of %d seconds is out of range: use at most %d, or 0 to deploy to all nodes at once", p.BakeSeconds,
			int(MaxBake.Seconds()))
	}
	return ValidateID("group", p.Group)
}

// TenantRolloutState is the state of a tenant's change.
type TenantRolloutState string

// Tenant rollout states. A TenantRollout is deleted once the change is promoted to all nodes.
const (
	// RolloutWaiting means that the change is waiting for the canary.
	RolloutWaiting TenantRolloutState = "waiting"
	// RolloutCanary means that only the canary runs the change.
	RolloutCanary TenantRolloutState = "canary"
	// RolloutStopped means that the change failed on the canary and no node runs it. The tenant's next change restarts
	// the rollout.
	RolloutStopped TenantRolloutState = "stopped"
	// RolloutLive means that the change is promoted to all nodes. It appears only in a RolloutStep.
	RolloutLive TenantRolloutState = "live"
)

// TenantRollout tracks a tenant's rule and host changes that have not reached all nodes.
type TenantRollout struct {
	// Tenant is the tenant that made the changes.
	Tenant TenantID `json:"tenant"`
	// State is waiting, canary or stopped.
	State TenantRolloutState `json:"state"`
	// Kinds is the list of affected manifest kinds: ruleset, config or both.
	Kinds []ManifestKind `json:"kinds,omitempty"`
	// Since is the time of the last state change.
	Since time.Time `json:"since"`
	// Reason is the explanation for a stopped or delayed change.
	Reason string `json:"reason,omitempty"`
	// Node is the canary that runs the change or on which it failed.
	Node NodeID `json:"node,omitempty"`
	// Isolated reports whether the change is retried separately because the canary crashed while it ran several
	// tenants' changes.
	Isolated bool `json:"isolated,omitempty"`
	// Stable is the content that all nodes except the canary run.
	Stable TenantContent `json:"stable"`
	// Canary is the content that the canary runs.
	Canary *TenantContent `json:"canary,omitempty"`
	// ChangedIndex is the Raft index of the tenant's last change.
	ChangedIndex uint64 `json:"changed_index,omitempty"`
	// Quarantine is set while an operator pins the nodes to the stable content.
	Quarantine *Quarantine `json:"quarantine,omitempty"`
	Meta
}

// Quarantine is an operator's block on deploying a tenant's changes.
type Quarantine struct {
	// Reason is the operator's justification.
	Reason string `json:"reason"`
	// CreatedBy is the actor that imposed the quarantine.
	CreatedBy string `json:"created_by"`
	// At is when the quarantine began.
	At time.Time `json:"at"`
}

// TenantContent is a snapshot of the parts of a tenant's configuration that go through the canary.
type TenantContent struct {
	// Revision is the Raft index up to which the tenant's changes are included.
	Revision uint64 `json:"revision"`
	// Rules is the list of the tenant's rules.
	Rules []BundleRule `json:"rules,omitempty"`
	// Hosts is the list of specs for hosts that were changed while serving. Other hosts use their current spec.
	Hosts []HostContent `json:"hosts,omitempty"`
}

// HostContent is a snapshot of a host's spec.
type HostContent struct {
	// Name is the hostname.
	Name HostName `json:"name"`
	// Spec is the host's configuration at the time of the snapshot.
	Spec HostSpec `json:"spec"`
}

// Host returns h with its spec from c. It returns h unchanged if c is nil or does not contain it.
func (c *TenantContent) Host(h Host) Host {
	if c != nil {
		if i := slices.IndexFunc(c.Hosts, func(o HostContent) bool { return o.Name == h.Name }); i >= 0 {
			h.Spec = c.Hosts[i].Spec
		}
	}
	return h
}

// Affects reports whether the changes affect manifests of kind k.
func (r TenantRollout) Affects(k ManifestKind) bool { return slices.Contains(r.Kinds, k) }

// IsServing reports whether h receives client traffic, so that a change to it needs a canary.
func (h Host) IsServing() bool {
	return !h.Deleting() && (h.Observed.Phase == PhaseActive || h.Observed.Phase == PhaseRenewing)
}

// RolloutStep is a state transition of a TenantRollout.
type RolloutStep struct {
	// Tenant is the tenant that made the changes.
	Tenant TenantID `json:"tenant"`
	// From is the expected current state. The step is skipped on a mismatch.
	From TenantRolloutState `json:"from"`
	// Revision is the expected revision of the canary content. The step is skipped on a mismatch.
	Revision uint64 `json:"revision,omitempty"`
	// To is the new state: waiting, canary, stopped or live.
	To TenantRolloutState `json:"to"`
	// Node is the canary node.
	Node NodeID `json:"node,omitempty"`
	// Isolated reports whether the change must be retried without other tenants' changes.
	Isolated bool `json:"isolated,omitempty"`
	// Reason is the explanation for the transition.
	Reason string `json:"reason,omitempty"`
	// EngineFault reports whether a panic or crash stopped the change. The vendor must fix such a fault.
	EngineFault bool `json:"engine_fault,omitempty"`
}

// ChangeStatus is the user-facing status of a tenant's pending changes.
type ChangeStatus struct {
	// Tenant is the tenant that made the changes.
	Tenant TenantID `json:"tenant"`
	// State is waiting, canary or stopped.
	State TenantRolloutState `json:"state"`
	// Kinds is the list of affected manifest kinds: ruleset, config or both.
	Kinds []ManifestKind `json:"kinds,omitempty"`
	// Since is the time of the last state change.
	Since time.Time `json:"since"`
	// Node is the canary that runs the change or on which it failed.
	Node NodeID `json:"node,omitempty"`
	// Reason is the explanation for a stopped or delayed change.
	Reason string `json:"reason,omitempty"`
	// Quarantine is set while an operator blocks the tenant's changes.
	Quarantine *Quarantine `json:"quarantine,omitempty"`
}

// Status returns the status of r without its content.
func (r TenantRollout) Status() ChangeStatus {
	return ChangeStatus{
		Tenant: r.Tenant, State: r.State, Kinds: r.Kinds, Since: r.Since, Node: r.Node, Reason: r.Reason,
		Quarantine: r.Quarantine,
	}
}

// String describes the status as a phrase that completes the sentence "the change ...".
func (s ChangeStatus) String() string {
	switch {
	case s.Quarantine != nil:
		return fmt.Sprintf("is on hold because the tenant has been in quarantine since %s: %s",
			s.Quarantine.At.UTC().Format(time.RFC3339), cmp.Or(s.Quarantine.Reason, "no reason was given"))
	case s.State == RolloutStopped:
		return fmt.Sprintf("was stopped by the canary, and no node runs it: %s", s.Reason)
	case s.State == RolloutCanary:
		return fmt.Sprintf("is on the canary, node %s, since %s; the other nodes receive it after a successful bake",
			s.Node, s.Since.UTC().Format(time.RFC3339))
	case s.Reason != "":
		return fmt.Sprintf("is waiting for the canary: %s", s.Reason)
	}
	return "is waiting for the canary: a healthy, up-to-date node is required"
}

// ChangedRule reports whether the rule is new or differs from its stable spec.
func (r TenantRollout) ChangedRule(id RuleID, spec RuleSpec) bool {
	i := slices.IndexFunc(r.Stable.Rules, func(b BundleRule) bool { return b.ID == id })
	return i < 0 || !reflect.DeepEqual(r.Stable.Rules[i].Spec, spec)
}

// ChangedHost reports whether the spec of h differs from its stable spec.
func (r TenantRollout) ChangedHost(h Host) bool {
	return !reflect.DeepEqual(r.Stable.Host(h).Spec, h.Spec)
}
