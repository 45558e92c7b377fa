package fsm_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestKillSwitches(t *testing.T) {
	activate := func(kind fleet.KillSwitchType, value string, tenantID fleet.TenantID) command.KillSwitchPut {
		return command.KillSwitchPut{Kind: kind, Value: value, Tenant: tenantID, ExpiresAt: noon.Add(time.Hour)}
	}
	stale := fleet.SwitchChange{Number: 1, From: []fleet.BundleSwitch{{Type: fleet.KillEngine}}}
	runCases(t, []testCase{
		{name: "audited", when: activate(fleet.KillManagedRule, "942100", ""), object: "killswitch/managed-rule-942100"},
		{name: "tenant switch applies only to its group", when: activate(fleet.KillEngine, "", "acme"), tenant: "acme", then: func(t *testing.T, v *state.View) {
			if own, other := v.Switches(fleet.DefaultGroup), v.Switches("second"); len(own) != 1 || len(other) != 0 {
				t.Error(own, other)
			}
		}},
		{
			name: "rollout from stale switches", wantErr: fleet.ErrConflict,
			when: command.NodeRolloutStart{Rollout: fleet.NodeRollout{ID: "ro1", Group: fleet.DefaultGroup, To: stale.Release(), Switches: stale}},
		},
		{name: "tenant switch is audited for the tenant", when: activate(fleet.KillMode, "monitoring", "acme"), tenant: "acme"},
		{name: "unknown type", when: activate("everything", "", ""), wantErr: fleet.ErrInvalid, errContains: "use one of"},
		{name: "masks cannot be disabled", when: activate(fleet.KillRuleKind, "sensitive_data", ""), wantErr: fleet.ErrInvalid, errContains: "masks"},
		{name: "block mode", when: activate(fleet.KillMode, "block", ""), wantErr: fleet.ErrInvalid},
		{name: "unknown tenant", when: activate(fleet.KillEngine, "", "gamma"), wantErr: fleet.ErrNotFound},
		{name: "missing expiry", when: command.KillSwitchPut{Kind: fleet.KillEngine}, wantErr: fleet.ErrInvalid, errContains: "must expire"},
		{name: "delete inactive switch", when: command.KillSwitchDelete{ID: "engine"}, wantErr: fleet.ErrNotFound},
	})
}
