package blobs

import (
	"net/netip"
	"slices"
	"sync"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// cache stores derived leaves and their inputs, so that a change to one tenant only rederives that tenant. It is not
// safe for concurrent use.
type cache struct {
	groups map[fleet.GroupName]*groupCache
}

// groupCache is the cache of one group for one key epoch.
type groupCache struct {
	epoch   uint64
	tenants map[fleet.TenantID]tenantCache
	trees   map[treeKey]bundle.Tree
}

// treeKey identifies one of a group's trees. The canary variant includes changes that are not yet promoted.
type treeKey struct {
	kind   fleet.ManifestKind
	canary bool
}

// tenantCache caches a tenant's leaves by kind, because host state changes often and certificate bundles are expensive.
type tenantCache map[fleet.ManifestKind]*cachedLeaf

// cachedLeaf is a tenant's leaf of one kind, or the error that prevented its derivation.
type cachedLeaf struct {
	leaf bundle.Leaf
	// canaryLeaf includes the change under canary. It is nil if there is none.
	canaryLeaf *bundle.Leaf
	err        error
	// reads, allowed and challenges are the leaf's inputs. allowed is compared by value, so that a change to another
	// field of the tenant does not invalidate the leaf. challenges is compared by value because it is read once for all
	// tenants.
	reads      *state.Reads
	allowed    []netip.Prefix
	challenges []fleet.BundleChallenge
	// reencrypted caches the certificate keys, most of which the next leaf reuses.
	reencrypted map[fleet.HostName]reencryptedKey
}

// reencryptedKey is a private key encrypted with the group key. from is its ciphertext in the state.
type reencryptedKey struct {
	from []byte
	key  fleet.Sealed
}

func newCache() *cache { return &cache{groups: map[fleet.GroupName]*groupCache{}} }

// group returns a group's cache, resetting it if the epoch changed.
func (c *cache) group(name fleet.GroupName, epoch uint64) *groupCache {
	g, ok := c.groups[name]
	if !ok || g.epoch != epoch {
		g = &groupCache{epoch: epoch, tenants: map[fleet.TenantID]tenantCache{}, trees: map[treeKey]bundle.Tree{}}
		c.groups[name] = g
	}
	return g
}

// isCurrent reports whether the leaf's inputs are unchanged in v.
func (p *cachedLeaf) isCurrent(v *state.View, allowed []netip.Prefix, challenges []fleet.BundleChallenge) bool {
	return p != nil && slices.Equal(p.allowed, allowed) && slices.Equal(p.challenges, challenges) && !p.reads.ChangedIn(v)
}

// variant returns the stable or canary leaf, or an empty leaf if there is none.
func (p *cachedLeaf) variant(canary bool) bundle.Leaf {
	switch {
	case p == nil:
		return bundle.Leaf{}
	case canary && p.canaryLeaf != nil:
		return *p.canaryLeaf
	}
	return p.leaf
}

// leaf returns the tenant's leaf in a tree.
func (t tenantCache) leaf(key treeKey) bundle.Leaf { return t[key.kind].variant(key.canary) }

// tree returns a tree, reassembling it only if a leaf changed.
func (g *groupCache) tree(key treeKey, changed bool) (bundle.Tree, error) {
	if t, ok := g.trees[key]; ok && !changed {
		return t, nil
	}
	leaves, hasCanary := make(map[fleet.TenantID]bundle.Leaf, len(g.tenants)), false
	for id, t := range g.tenants {
		l := t.leaf(key)
		hasCanary = hasCanary || l.Digest != t[key.kind].variant(false).Digest
		if l.Digest != "" {
			leaves[id] = l
		}
	}
	if t, ok := g.trees[treeKey{kind: key.kind}]; ok && key.canary && !hasCanary {
		g.trees[key] = t
		return t, nil
	}
	t, err := bundle.Assemble(leaves)
	if err != nil {
		delete(g.trees, key)
		return t, err
	}
	g.trees[key] = t
	return t, nil
}

// maxMemo limits the number of keys in a memo, which has no other eviction.
const maxMemo = 50_000

// memo caches the latest value and its input for each key. The zero value is ready to use.
type memo[K, From comparable, V any] struct {
	mu   sync.Mutex
	last map[K]memoEntry[From, V]
}

type memoEntry[From, V any] struct {
	from  From
	value V
}

// get returns the cached value for key if it was built from the same input, and calls build otherwise. The value is
// shared and must not be modified.
func (m *memo[K, From, V]) get(key K, from From, build func() (V, error)) (V, error) {
	m.mu.Lock()
	e, ok := m.last[key]
	m.mu.Unlock()
	if ok && e.from == from {
		return e.value, nil
	}
	v, err := build()
	if err != nil {
		return v, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.last == nil || len(m.last) >= maxMemo {
		m.last = map[K]memoEntry[From, V]{}
	}
	m.last[key] = memoEntry[From, V]{from, v}
	return v, nil
}
