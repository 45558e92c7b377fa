package fleet_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestRolloutPolicy_IsFasterThanEmergency(t *testing.T) {
	p := fleet.RolloutPolicy{MinRequests: 1000, Waves: []fleet.WaveSpec{{Nodes: 1}, {Percent: 10, Bake: 600}, {Percent: 100}}}
	if p.IsFasterThanEmergency(100) {
		t.Error("10-minute bake on 10% of the nodes: got true, want false")
	}
	if p.Waves[1].Labels = (fleet.NodeLabels{"tier": "none"}); !p.IsFasterThanEmergency(100) {
		t.Error("10-minute bake on a possibly empty wave: got false, want true")
	}
}
