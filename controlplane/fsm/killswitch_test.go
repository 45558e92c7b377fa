package fsm_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestKillSwitches(t *testing.T) {
	on := func(kind fleet.KillSwitchType, value string, of fleet.TenantID) command.KillSwitchPut {
		return command.KillSwitchPut{Kind: kind, Value: value, Tenant: of, ExpiresAt: noon.Add(time.Hour)}
	}
	stale := fleet.SwitchChange{Number: 1, From: []fleet.BundleSwitch{{Type: fleet.KillEngine}}}
	run(t, []testCase{
		{name: "it is in the audit log", when: on(fleet.KillManagedRule, "942100", ""), object: "killswitch/managed-rule-942100"},
		{name: "a tenant's is for its group alone", when: on(fleet.KillEngine, "", "acme"), of: "acme", then: func(t *testing.T, v *state.View) {
			if own, other := v.Switches(fleet.DefaultGroup), v.Switches("second"); len(own) != 1 || len(other) != 0 {
				t.Error(own, other)
			}
		}},
		{
			name: "a rollout begins with what the nodes have", refused: fleet.ErrConflict,
			when: command.NodeRolloutStart{Rollout: fleet.NodeRollout{ID: "ro1", Group: fleet.DefaultGroup, To: stale.Release(), Switches: stale}},
		},
		{name: "a tenant's is in its audit log", when: on(fleet.KillMode, "monitoring", "acme"), of: "acme"},
		{name: "an unexpected type is refused", when: on("everything", "", ""), refused: fleet.ErrInvalid, says: "use one of"},
		{name: "masks stay", when: on(fleet.KillRuleKind, "sensitive_data", ""), refused: fleet.ErrInvalid, says: "masks"},
		{name: "a mode that nothing is stricter than", when: on(fleet.KillMode, "block", ""), refused: fleet.ErrInvalid},
		{name: "of an unknown tenant", when: on(fleet.KillEngine, "", "gamma"), refused: fleet.ErrNotFound},
		{name: "it ends", when: command.KillSwitchPut{Kind: fleet.KillEngine}, refused: fleet.ErrInvalid, says: "ends by itself"},
		{name: "what is not on cannot be turned off", when: command.KillSwitchDelete{ID: "engine"}, refused: fleet.ErrNotFound},
	})
}
