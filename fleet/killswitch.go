package fleet

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// KillSwitchType is the kind of feature that a kill switch disables.
type KillSwitchType string

// Kill switch types.
const (
	// KillRuleKind disables all rules of one kind. Masking rules cannot be disabled, because sensitive data would leave
	// the nodes.
	KillRuleKind KillSwitchType = "rule_kind"
	// KillAttackType disables one attack type in managed rules and tenant detectors.
	KillAttackType KillSwitchType = "attack_type"
	// KillManagedRule disables one managed rule by ID.
	KillManagedRule KillSwitchType = "managed_rule"
	// KillEngine disables all managed rules. Tenant rules and IP lists still apply.
	KillEngine KillSwitchType = "engine"
	// KillLists disables all IP lists, so no client is blocked or allowed by address.
	KillLists KillSwitchType = "lists"
	// KillMode caps the filtering mode at off, monitoring or safe_blocking.
	KillMode KillSwitchType = "mode"
)

// KillSwitchTypes lists the types.
var KillSwitchTypes = []KillSwitchType{KillRuleKind, KillAttackType, KillManagedRule, KillEngine, KillLists, KillMode}

// MaxKillSwitches is the maximum number of active kill switches.
const MaxKillSwitches = 100

// KillSwitch temporarily disables a feature on the nodes.
type KillSwitch struct {
	// ID is derived from the type, value and tenant, so each feature has at most one switch.
	ID string `json:"id"`
	// Type is rule_kind, attack_type, managed_rule, engine, lists or mode.
	Type KillSwitchType `json:"type"`
	// Value is the rule kind, attack type or managed rule ID to disable, or the strictest allowed mode. It is empty for
	// the types engine and lists.
	Value string `json:"value,omitempty"`
	// Tenant is the affected tenant. Empty means all tenants.
	Tenant TenantID `json:"tenant,omitempty"`
	// Reason is the justification for the switch.
	Reason string `json:"reason"`
	// CreatedBy is the actor that activated the switch.
	CreatedBy string `json:"created_by"`
	// ExpiresAt is when the switch is deactivated automatically.
	ExpiresAt time.Time `json:"expires_at"`
	Meta
}

// MaxKillSwitchLifetime is the maximum lifetime of a kill switch. To disable a feature for longer, use a rule.
const MaxKillSwitchLifetime = 30 * 24 * time.Hour

// KillSwitchID returns the ID of the kill switch with the given type, value and tenant.
func KillSwitchID(t KillSwitchType, value string, tenant TenantID) string {
	parts := []string{string(t)}
	for _, p := range []string{value, string(tenant)} {
		if p != "" {
			parts = append(parts, p)
		}
	}
	return strings.ReplaceAll(strings.Join(parts, "-"), "_", "-")
}

// Validate checks the tenant, type and value of k.
func (k KillSwitch) Validate() error {
	if k.Tenant != "" {
		if err := ValidateID("tenant", k.Tenant); err != nil {
			return err
		}
	}
	invalidValue := func(want string) error {
		return Invalid("value", "invalid value %q for a kill switch of type %s: use %s", k.Value, k.Type, want)
	}
	switch k.Type {
	case KillRuleKind:
		if k.Value == string(RuleSensitiveData) {
			return Invalid("value",
				"masking rules cannot be disabled, because sensitive data would leave the nodes: delete the faulty rule instead")
		}
		if !slices.Contains(RuleKinds, RuleKind(k.Value)) {
			return invalidValue(fmt.Sprintf("one of %v", RuleKinds))
		}
	case KillAttackType:
		if slices.Contains([]AttackType{AttackVPatch, AttackRateLimit, AttackBlockedSource}, AttackType(k.Value)) {
			return Invalid("value",
				"%s results from tenant configuration, not from detection: use the type rule_kind to disable virtual "+
					"patches or rate limits", k.Value)
		}
		if !slices.Contains(AttackTypes, AttackType(k.Value)) {
			return invalidValue(fmt.Sprintf("one of %v", AttackTypes))
		}
	case KillManagedRule:
		if n, err := strconv.ParseUint(k.Value, 10, 32); err != nil || n == 0 {
			return invalidValue("the number of a managed rule, such as 942100")
		}
	case KillEngine, KillLists:
		if k.Value != "" {
			return invalidValue("no value")
		}
	case KillMode:
		if i := slices.Index(Modes, Mode(k.Value)); i < 0 || Mode(k.Value) == ModeBlock {
			return invalidValue("the strictest allowed mode (off, monitoring or safe_blocking)")
		}
	default:
		return Invalid("type", "invalid kill switch type %q: use one of %v", string(k.Type), KillSwitchTypes)
	}
	return nil
}

// BundleSwitch is a kill switch as sent to nodes.
type BundleSwitch struct {
	// Type is rule_kind, attack_type, managed_rule, engine, lists or mode.
	Type KillSwitchType `json:"type"`
	// Value is the feature to disable, or the strictest allowed mode.
	Value string `json:"value,omitempty"`
	// Tenant is the affected tenant. Empty means all tenants.
	Tenant TenantID `json:"tenant,omitempty"`
}

// SwitchChange is the content of a kill switch rollout. A group's newest change determines the switches on its nodes.
type SwitchChange struct {
	// Number is the sequence number of the change within the group, starting at 1.
	Number int `json:"number"`
	// From is the list of active switches before the change.
	From []BundleSwitch `json:"from,omitempty"`
	// To is the list of active switches after the change.
	To []BundleSwitch `json:"to,omitempty"`
}

// Release returns the release that represents the switches after c.
func (c SwitchChange) Release() ListedRelease {
	return ListedRelease{
		Kind: ReleaseKillSwitch, Version: strconv.Itoa(c.Number), Digest: DigestOf(SwitchBundle{On: c.To}.Encode()),
	}
}

// RollbackRelease returns the release that represents the switches before c.
func (c SwitchChange) RollbackRelease() ListedRelease {
	return ListedRelease{
		Kind: ReleaseKillSwitch, Version: "before-" + strconv.Itoa(c.Number),
		Digest: DigestOf(SwitchBundle{On: c.From}.Encode()),
	}
}

// Steps describes each switch that c toggles, such as "engine on".
func (c SwitchChange) Steps() (steps []string) {
	for _, k := range slices.Concat(c.To, c.From) {
		switch id := KillSwitchID(k.Type, k.Value, k.Tenant); {
		case !slices.Contains(c.From, k):
			steps = append(steps, id+" on")
		case !slices.Contains(c.To, k):
			steps = append(steps, id+" off")
		}
	}
	return steps
}

// SwitchBundle is the content of a killswitch manifest: the active switches for each node of a group.
type SwitchBundle struct {
	// On is the list of active switches on nodes that are not in Nodes.
	On []BundleSwitch `json:"on,omitempty"`
	// Nodes is the list of nodes that the current rollout has reached.
	Nodes []NodeID `json:"nodes,omitempty"`
	// Canary is the list of active switches on those nodes.
	Canary []BundleSwitch `json:"canary,omitempty"`
}

// For returns the active switches for node n.
func (b SwitchBundle) For(n NodeID) []BundleSwitch {
	if slices.Contains(b.Nodes, n) {
		return b.Canary
	}
	return b.On
}

// Encode returns the blob whose digest is the manifest's root.
func (b SwitchBundle) Encode() []byte {
	raw, _ := json.Marshal(b) //nolint:errchkjson // strings always encode
	return raw
}

// SwitchBundle returns the group's switches while r is its newest kill switch rollout. After r succeeds, the new
// switches also apply to nodes that were unavailable or enroll later.
func (r NodeRollout) SwitchBundle() SwitchBundle {
	if r.State == NodeRolloutSucceeded {
		return SwitchBundle{On: r.Switches.To}
	}
	b := SwitchBundle{On: r.Switches.From}
	for _, t := range r.NodeUpdates {
		if t.MayRunRelease() {
			b.Nodes, b.Canary = append(b.Nodes, t.Node), r.Switches.To
		}
	}
	return b
}

// ProvenSwitches returns the switches that the rollout after r starts from. If r is running its last wave, its change
// has passed the earlier gates and is included. Otherwise, the change is included only if r succeeded.
func (r NodeRollout) ProvenSwitches() []BundleSwitch {
	running := r.State == NodeRolloutActive || r.State == NodeRolloutFrozen
	if running && r.Wave > 0 && r.Wave == len(r.Policy.Waves)-1 {
		return r.Switches.To
	}
	return r.SwitchBundle().On
}
