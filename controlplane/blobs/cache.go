package blobs

import (
	"net/netip"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// cache keeps what trees were made of, so that a change of one tenant costs one tenant's work: without it, a large
// fleet's members would do little else than derive what they have. It is not for concurrent use.
type cache struct {
	groups map[fleet.GroupName]*groupCache
}

// groupCache is what was derived for one group in one epoch of its key.
type groupCache struct {
	epoch   uint64
	tenants map[fleet.TenantID]tenantCache
	trees   map[treeOf]bundle.Tree
}

// treeOf names a tree of a group: that of all nodes, or that of the canary, which has the changes that only it runs.
type treeOf struct {
	kind   fleet.ManifestKind
	canary bool
}

// tenantCache is what was derived for a tenant, each kind by itself: a host's state changes often, and certificates are dear.
type tenantCache map[fleet.ManifestKind]*part

// part is a tenant's leaf of one kind, or why there is none.
type part struct {
	leaf bundle.Leaf
	// trial is the leaf with a change that only the canary runs; nil while there is none.
	trial *bundle.Leaf
	err   error
	// reads, allowed and challenges are what it was made of: of the tenant itself only its allowed origins, for the rest of it
	// changes more often; challenges are gathered for all tenants at once.
	reads      *state.Reads
	allowed    []netip.Prefix
	challenges []fleet.BundleChallenge
	// resealed are the keys of the leaf's certificates: the next leaf has most of them, too.
	resealed map[fleet.HostName]resealed
}

// resealed is a private key as nodes get it; from is its ciphertext in the state.
type resealed struct {
	from []byte
	key  fleet.Sealed
}

func newCache() *cache { return &cache{groups: map[fleet.GroupName]*groupCache{}} }

// group returns what is kept of a group in an epoch.
func (c *cache) group(name fleet.GroupName, epoch uint64) *groupCache {
	g, ok := c.groups[name]
	if !ok || g.epoch != epoch {
		g = &groupCache{epoch: epoch, tenants: map[fleet.TenantID]tenantCache{}, trees: map[treeOf]bundle.Tree{}}
		c.groups[name] = g
	}
	return g
}

// current reports whether p is what would be derived of v.
func (p *part) current(v *state.View, allowed []netip.Prefix, challenges []fleet.BundleChallenge) bool {
	return p != nil && slices.Equal(p.allowed, allowed) && slices.Equal(p.challenges, challenges) && !p.reads.ChangedIn(v)
}

// in is the leaf in the tree of all nodes or of the canary; empty if there is none.
func (p *part) in(canary bool) bundle.Leaf {
	switch {
	case p == nil:
		return bundle.Leaf{}
	case canary && p.trial != nil:
		return *p.trial
	}
	return p.leaf
}

// leaf is the tenant's leaf in a tree.
func (t tenantCache) leaf(of treeOf) bundle.Leaf { return t[of.kind].in(of.canary) }

// tree returns one tree: the one before unless a leaf moved.
func (g *groupCache) tree(of treeOf, moved bool) (bundle.Tree, error) {
	if t, ok := g.trees[of]; ok && !moved {
		return t, nil
	}
	leaves, trials := make(map[fleet.TenantID]bundle.Leaf, len(g.tenants)), false
	for id, t := range g.tenants {
		l := t.leaf(of)
		trials = trials || l.Digest != t[of.kind].in(false).Digest
		if l.Digest != "" {
			leaves[id] = l
		}
	}
	if t, ok := g.trees[treeOf{kind: of.kind}]; ok && of.canary && !trials {
		g.trees[of] = t
		return t, nil
	}
	t, err := bundle.Assemble(leaves)
	if err != nil {
		delete(g.trees, of)
		return t, err
	}
	g.trees[of] = t
	return t, nil
}
