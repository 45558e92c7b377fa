package blobs

import (
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// rolloutTrees returns the single-blob trees that rollouts control: the managed rules assignment, whose content is in
// Files, and the kill switches. A group that never had either has no such tree, except that a restore always produces a
// kill switch tree.
func rolloutTrees(v *state.View) map[slot]bundle.Tree {
	trees := map[slot]bundle.Tree{}
	add := func(g fleet.GroupName, kind fleet.ManifestKind, raw []byte) {
		root := fleet.DigestOf(raw)
		trees[slot{g, treeKey{kind: kind}}] = bundle.Tree{Root: root, Blobs: map[fleet.Digest][]byte{root: raw}}
	}
	cluster, _ := v.Cluster()
	switches := v.SwitchRollouts()
	for _, g := range v.Groups() {
		if b, ok := v.ManagedBundle(g); ok {
			add(g.Name, fleet.ManifestManaged, b.Encode())
		}
		// nodes may have kill switches that are newer than the snapshot
		if r, ok := switches[g.Name]; ok || cluster.Incarnation > 1 {
			add(g.Name, fleet.ManifestKillSwitch, r.SwitchBundle().Encode())
		}
	}
	return trees
}
