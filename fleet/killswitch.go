package fleet

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// KillSwitchType is what a kill switch turns off.
type KillSwitchType string

// The types of kill switch.
const (
	// KillRuleKind: all rules of one kind. Masks cannot be turned off: what they hide would leave the nodes.
	KillRuleKind KillSwitchType = "rule_kind"
	// KillAttackType: findings of one attack type, of managed rules and detectors.
	KillAttackType KillSwitchType = "attack_type"
	// KillManagedRule: one managed rule, by its number.
	KillManagedRule KillSwitchType = "managed_rule"
	// KillEngine: the managed rules as a whole. Tenants' own rules and IP lists go on.
	KillEngine KillSwitchType = "engine"
	// KillLists: IP lists, of all kinds: no client is blocked or let past for its address.
	KillLists KillSwitchType = "lists"
	// KillMode: modes stricter than the value, which is off, monitoring or safe_blocking.
	KillMode KillSwitchType = "mode"
)

// KillSwitchTypes lists the types.
var KillSwitchTypes = []KillSwitchType{KillRuleKind, KillAttackType, KillManagedRule, KillEngine, KillLists, KillMode}

// MaxKillSwitches bounds the kill switches that are on at one time.
const MaxKillSwitches = 100

// KillSwitch turns something off at the nodes, for a time.
type KillSwitch struct {
	// ID is made of the type, the value and the tenant: one thing is turned off once.
	ID    string         `json:"id"`
	Type  KillSwitchType `json:"type"`
	Value string         `json:"value,omitempty"`
	// Tenant is whose requests it is about; empty is everybody's.
	Tenant    TenantID `json:"tenant,omitempty"`
	Reason    string   `json:"reason"`
	CreatedBy string   `json:"by"`
	// ExpiresAt is when it ends by itself.
	ExpiresAt time.Time `json:"expires_at"`
	Meta
}

// MaxKillSwitchLifetime bounds how long a kill switch is on: what is off for longer belongs into rules, or is mended.
const MaxKillSwitchLifetime = 30 * 24 * time.Hour

// KillSwitchID is the id of the switch for one thing.
func KillSwitchID(t KillSwitchType, value string, tenant TenantID) string {
	parts := []string{string(t)}
	for _, p := range []string{value, string(tenant)} {
		if p != "" {
			parts = append(parts, p)
		}
	}
	return strings.ReplaceAll(strings.Join(parts, "-"), "_", "-")
}

// Validate checks what is turned off.
func (k KillSwitch) Validate() error {
	if k.Tenant != "" {
		if err := ValidateID("tenant", k.Tenant); err != nil {
			return err
		}
	}
	invalidValue := func(want string) error {
		return Invalid("value", "%q is nothing that a kill switch of type %s turns off: give %s", k.Value, k.Type, want)
	}
	switch k.Type {
	case KillRuleKind:
		if k.Value == string(RuleSensitiveData) {
			return Invalid("value", "masks cannot be turned off: what they hide would leave the nodes; delete the mask that is wrong")
		}
		if !slices.Contains(RuleKinds, RuleKind(k.Value)) {
			return invalidValue(fmt.Sprintf("one of %v", RuleKinds))
		}
	case KillAttackType:
		if slices.Contains([]AttackType{AttackVPatch, AttackRateLimit, AttackBlockedSource}, AttackType(k.Value)) {
			return Invalid("value", "%s is not found in requests, it is what a tenant set up: virtual patches and rate limits are turned off as a rule_kind", k.Value)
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
			return invalidValue("the strictest mode that is left: off, monitoring or safe_blocking")
		}
	default:
		return Invalid("type", "%q is not a type of kill switch: use one of %v", string(k.Type), KillSwitchTypes)
	}
	return nil
}

// BundleSwitch is a kill switch as nodes need it.
type BundleSwitch struct {
	Type   KillSwitchType `json:"type"`
	Value  string         `json:"value,omitempty"`
	Tenant TenantID       `json:"tenant,omitempty"`
}

// SwitchChange is what a rollout of kill switches brings to a group. The newest one says what the group's nodes have.
type SwitchChange struct {
	// Number counts the group's changes, from 1.
	Number int `json:"number"`
	// From are all that are on before it, To after it.
	From []BundleSwitch `json:"from,omitempty"`
	To   []BundleSwitch `json:"to,omitempty"`
}

// Release names what c leads to.
func (c SwitchChange) Release() ListedRelease {
	return ListedRelease{Kind: ReleaseKillSwitch, Version: strconv.Itoa(c.Number), Digest: DigestOf(SwitchBundle{On: c.To}.Encode())}
}

// RollbackRelease names what c began with.
func (c SwitchChange) RollbackRelease() ListedRelease {
	return ListedRelease{Kind: ReleaseKillSwitch, Version: "before-" + strconv.Itoa(c.Number), Digest: DigestOf(SwitchBundle{On: c.From}.Encode())}
}

// Steps says of each switch that c is about what becomes of it, such as "engine on".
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

// SwitchBundle is what a head of kind killswitch names: which kill switches are on at each node of a group.
type SwitchBundle struct {
	On []BundleSwitch `json:"on,omitempty"`
	// Nodes have Trial instead.
	Nodes  []NodeID       `json:"nodes,omitempty"`
	Canary []BundleSwitch `json:"canary,omitempty"`
}

// For are the switches that are on at a node.
func (b SwitchBundle) For(n NodeID) []BundleSwitch {
	if slices.Contains(b.Nodes, n) {
		return b.Canary
	}
	return b.On
}

// Encode is the blob whose digest is the head's root.
func (b SwitchBundle) Encode() []byte {
	raw, _ := json.Marshal(b) //nolint:errchkjson // texts, which always encode
	return raw
}

// SwitchBundle is what the nodes have while r is their group's newest rollout of kill switches. Once it has succeeded, those that were
// away or come later have them too.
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

// ProvenSwitches are those that the next rollout after r begins with. What got past the gates to the last wave is not taken from the nodes again.
func (r NodeRollout) ProvenSwitches() []BundleSwitch {
	running := r.State == NodeRolloutActive || r.State == NodeRolloutFrozen
	if running && r.Wave > 0 && r.Wave == len(r.Policy.Waves)-1 {
		return r.Switches.To
	}
	return r.SwitchBundle().On
}
