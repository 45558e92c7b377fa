package blobs

import (
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// managed is the tree of a group's managed rules: one blob, which names the releases. Their content is in Files. A group that
// never had a release has none, and its nodes run the rules of their program.
func managed(v *state.View, g fleet.Group) map[fleet.HeadKind]bundle.Tree {
	b, ok := v.ManagedBundle(g)
	if !ok {
		return nil
	}
	raw := b.Encode()
	root := fleet.DigestOf(raw)
	return map[fleet.HeadKind]bundle.Tree{fleet.HeadManaged: {Root: root, Blobs: map[fleet.Digest][]byte{root: raw}}}
}
