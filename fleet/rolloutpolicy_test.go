package fleet_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestTheBakeOfAWaveThatMayBeEmptyMakesNoPolicyCareful(t *testing.T) {
	p := fleet.RolloutPolicy{MinRequests: 1000, Waves: []fleet.WaveSpec{{Nodes: 1}, {Percent: 10, Bake: 600}, {Percent: 100}}}
	if p.IsFasterThanEmergency(100) {
		t.Error("ten minutes on a tenth are hasty")
	}
	if p.Waves[1].Labels = (fleet.NodeLabels{"tier": "none"}); !p.IsFasterThanEmergency(100) {
		t.Error("ten minutes on nobody are not hasty")
	}
}
