package api_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestKillSwitch_AllTypes(t *testing.T) {
	op := open(t, 1).op()
	values := map[fleet.KillSwitchType]string{
		fleet.KillRuleKind: string(fleet.RuleVPatch), fleet.KillAttackType: string(fleet.AttackSQLi), fleet.KillManagedRule: "942100", fleet.KillMode: string(fleet.ModeMonitoring),
	}
	for _, kind := range fleet.KillSwitchTypes {
		op.call("POST", "/v1/killswitches", client.KillSwitchCreate{Type: kind, Value: values[kind], ExpiresAt: time.Now().Add(time.Hour)}).want(201)
	}
}
