package blobs

import (
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// released are the trees that rollouts decide on, of one blob each: which nodes run which managed rules, whose content is in Files, and which
// have which kill switches. A group that never had either has none, until a restore.
func released(v *state.View) map[slot]bundle.Tree {
	trees := map[slot]bundle.Tree{}
	add := func(g fleet.GroupName, kind fleet.ManifestKind, raw []byte) {
		root := fleet.DigestOf(raw)
		trees[slot{g, treeOf{kind: kind}}] = bundle.Tree{Root: root, Blobs: map[fleet.Digest][]byte{root: raw}}
	}
	cluster, _ := v.Cluster()
	switches := v.SwitchRollouts()
	for _, g := range v.Groups() {
		if b, ok := v.ManagedBundle(g); ok {
			add(g.Name, fleet.ManifestManaged, b.Encode())
		}
		if r, ok := switches[g.Name]; ok || cluster.Incarnation > 1 { // nodes may have switches that are newer than the snapshot
			add(g.Name, fleet.ManifestKillSwitch, r.SwitchBundle().Encode())
		}
	}
	return trees
}
