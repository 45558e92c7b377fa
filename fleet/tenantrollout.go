package fleet

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"
)

// DefaultBake is for how long the canary of a node group runs a tenant's own change before the other nodes get it, unless
// an operator sets another time, and MaxBake the longest that can be set.
const (
	DefaultBake = 3 * time.Second
	MaxBake     = 10 * time.Minute
)

// CanaryPolicy is how the tenants' own changes reach the nodes of a group. A group without one has no canary.
type CanaryPolicy struct {
	Group GroupName `json:"group"`
	// BakeSeconds is for how long the canary runs a change, clean, before the others get it; 0 sends it to all at once.
	BakeSeconds int `json:"bake_seconds"`
	// Node is the canary: the leader chooses it, and keeps it as long as it is fit.
	Node NodeID `json:"node,omitempty"`
	Meta
}

// Bake is BakeSeconds as a duration.
func (p CanaryPolicy) Bake() time.Duration { return time.Duration(p.BakeSeconds) * time.Second }

// Validate checks the invariants of p.
func (p CanaryPolicy) Validate() error {
	if p.BakeSeconds < 0 || p.Bake() > MaxBake {
		return Invalid("bake", "a bake of %d seconds: give 0, which sends changes to all nodes at once, to %d", p.BakeSeconds, int(MaxBake.Seconds()))
	}
	return ValidateID("group", p.Group)
}

// TenantRolloutState is how far a tenant's own change is.
type TenantRolloutState string

// The states of a tenant's change. When every node has it, there is no TenantRollout any more.
const (
	// RolloutWaiting: it waits for the canary.
	RolloutWaiting TenantRolloutState = "waiting"
	// RolloutCanary: one node runs it, the others run what was before.
	RolloutCanary TenantRolloutState = "canary"
	// RolloutStopped: the canary showed that it is bad; no node runs it. The tenant's next change begins anew.
	RolloutStopped TenantRolloutState = "stopped"
	// RolloutLive, of a step only: every node gets it.
	RolloutLive TenantRolloutState = "live"
)

// TenantRollout is where the changes stand that a tenant made to its rules and hosts and that not every node runs.
type TenantRollout struct {
	Tenant TenantID           `json:"tenant"`
	State  TenantRolloutState `json:"state"`
	// Kinds are the heads that the changes are about: ruleset, config or both.
	Kinds []ManifestKind `json:"kinds,omitempty"`
	// Since is when the state was entered.
	Since time.Time `json:"since"`
	// Reason says why the change was stopped, or why it waits although there is a canary.
	Reason string `json:"reason,omitempty"`
	// Node is the canary, while one runs the change and after one stopped it.
	Node NodeID `json:"node,omitempty"`
	// Isolated: the canary ended while it ran the change beside others'; it is tried without them.
	Isolated bool `json:"isolated,omitempty"`
	// Stable is what every node runs, Trial what the canary runs in its place.
	Stable TenantContent  `json:"stable"`
	Canary *TenantContent `json:"canary,omitempty"`
	// ChangedIndex is the log index of the tenant's last change.
	ChangedIndex uint64 `json:"changed,omitempty"`
	// Quarantine, if set, keeps the nodes at Good whatever the tenant changes.
	Quarantine *Quarantine `json:"quarantine,omitempty"`
	Meta
}

// Quarantine is an operator's hold on a tenant's changes.
type Quarantine struct {
	Reason    string    `json:"reason"`
	CreatedBy string    `json:"by"`
	At        time.Time `json:"at"`
}

// TenantContent is what a tenant had at one time, as far as it is staged.
type TenantContent struct {
	// Revision is the log index up to which the tenant's changes are in it.
	Revision uint64       `json:"revision"`
	Rules    []BundleRule `json:"rules,omitempty"`
	// Switches stand in snapshots from before rollouts took kill switches, which have to decode. They mean nothing.
	Switches []BundleSwitch `json:"switches,omitempty"`
	// Hosts are the specs of hosts that were changed while they served; others are as they are now.
	Hosts []HostContent `json:"hosts,omitempty"`
}

// HostContent is the spec of one host.
type HostContent struct {
	Name HostName `json:"name"`
	Spec HostSpec `json:"spec"`
}

// Host is h with the spec that it has in c. A nil c is what there is now.
func (c *TenantContent) Host(h Host) Host {
	if c != nil {
		if i := slices.IndexFunc(c.Hosts, func(o HostContent) bool { return o.Name == h.Name }); i >= 0 {
			h.Spec = c.Hosts[i].Spec
		}
	}
	return h
}

// Affects reports whether the changes are about a kind of head.
func (r TenantRollout) Affects(k ManifestKind) bool { return slices.Contains(r.Kinds, k) }

// IsServing reports whether visitors come to h: what is changed of it can do harm.
func (h Host) IsServing() bool {
	return !h.Deleting() && (h.Observed.Phase == PhaseActive || h.Observed.Phase == PhaseRenewing)
}

// RolloutStep is one transition of a tenant's change.
type RolloutStep struct {
	Tenant TenantID `json:"tenant"`
	// From and Revision, that of the trial, are where the change was when this was decided: if it is elsewhere now, the step
	// is passed over.
	From     TenantRolloutState `json:"from"`
	Revision uint64             `json:"revision,omitempty"`
	To       TenantRolloutState `json:"to"`
	Node     NodeID             `json:"node,omitempty"`
	Isolated bool               `json:"isolated,omitempty"`
	Reason   string             `json:"reason,omitempty"`
	// EngineFault: it is stopped for a panic or a crash, which the vendor has to mend and not the tenant.
	EngineFault bool `json:"engine_fault,omitempty"`
}

// ChangeStatus is where changes of a tenant stand, for people.
type ChangeStatus struct {
	Tenant TenantID           `json:"tenant"`
	State  TenantRolloutState `json:"state"`
	// Kinds are the heads that the changes are about.
	Kinds []ManifestKind `json:"kinds,omitempty"`
	Since time.Time      `json:"since"`
	// Node is the canary that runs the change, or that showed that it is bad.
	Node       NodeID      `json:"node,omitempty"`
	Reason     string      `json:"reason,omitempty"`
	Quarantine *Quarantine `json:"quarantine,omitempty"`
}

// Status is r without its content.
func (r TenantRollout) Status() ChangeStatus {
	return ChangeStatus{Tenant: r.Tenant, State: r.State, Kinds: r.Kinds, Since: r.Since, Node: r.Node, Reason: r.Reason, Quarantine: r.Quarantine}
}

// String is where the change stands, in a sentence.
func (s ChangeStatus) String() string {
	switch {
	case s.Quarantine != nil:
		return fmt.Sprintf("waits, the tenant is in quarantine since %s: %s", s.Quarantine.At.UTC().Format(time.RFC3339), cmp.Or(s.Quarantine.Reason, "no reason was given"))
	case s.State == RolloutStopped:
		return fmt.Sprintf("was stopped by the canary, and no node runs it: %s", s.Reason)
	case s.State == RolloutCanary:
		return fmt.Sprintf("is on the canary, node %s, since %s; the others get it after a clean bake", s.Node, s.Since.UTC().Format(time.RFC3339))
	case s.Reason != "":
		return fmt.Sprintf("waits for the canary: %s", s.Reason)
	}
	return "waits for the canary: a node that is up and takes what it is sent"
}

// ChangedRule reports whether the nodes run something else than spec of a rule, or do not have it yet.
func (r TenantRollout) ChangedRule(id RuleID, spec RuleSpec) bool {
	i := slices.IndexFunc(r.Stable.Rules, func(b BundleRule) bool { return b.ID == id })
	return i < 0 || !reflect.DeepEqual(r.Stable.Rules[i].Spec, spec)
}

// ChangedHost reports whether the nodes run another spec of a host.
func (r TenantRollout) ChangedHost(h Host) bool {
	return !reflect.DeepEqual(r.Stable.Host(h).Spec, h.Spec)
}
