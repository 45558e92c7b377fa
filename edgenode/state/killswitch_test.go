package state_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

func TestApply_KillSwitches(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	c.applyAll(e)
	engine, unknown := []fleet.BundleSwitch{{Type: fleet.KillEngine}}, []fleet.BundleSwitch{{Type: "execute"}}
	for i, step := range []struct {
		name          string
		bundle        fleet.SwitchBundle
		off, rejected bool
	}{
		{"another node is the canary", fleet.SwitchBundle{Nodes: []fleet.NodeID{"edge-2"}, Canary: unknown}, false, false},
		{"this node is the canary", fleet.SwitchBundle{Nodes: []fleet.NodeID{node}, Canary: engine}, true, false},
		{"unknown type", fleet.SwitchBundle{On: unknown}, true, true},
		{"switch for another tenant", fleet.SwitchBundle{On: []fleet.BundleSwitch{{Type: fleet.KillEngine, Tenant: "beta"}}}, false, false},
		{"switch for the group", fleet.SwitchBundle{On: engine}, true, false},
		{"none", fleet.SwitchBundle{}, false, false},
	} {
		raw := step.bundle.Encode()
		root := fleet.DigestOf(raw)
		c.blobs[root] = raw
		reports := c.apply(e, nil, c.sign(manifest.Head{Group: group, Kind: fleet.ManifestKillSwitch, Version: fleet.Version{Incarnation: 1, Generation: uint64(i + 1)}, Root: root}))
		if len(reports) != 1 || (reports[0].Reason != "") != step.rejected {
			t.Errorf("%s: %+v", step.name, reports)
		}
		for when, e := range map[string]edge{"immediately": e, "after a restart": c.open(dir)} {
			if off := e.Snapshot().Hosts["api.example.com"].Rules.EngineOff(); off != step.off {
				t.Errorf("%s, %s: EngineOff() = %t", step.name, when, off)
			}
		}
	}
}
