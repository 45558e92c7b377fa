package blobs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// inputs are the tables that bundles are derived from.
var inputs = []state.Table{state.Groups, state.Tenants, state.Hosts, state.Rules, state.Certificates, state.Challenges, state.Origins, state.OriginCerts, state.Epochs, state.Clusters, state.TenantRollouts, state.ListEntries, state.Feeds, state.Releases, state.NodeRollouts}

// Library answers nodes: signed heads, group keys, blobs.
type Library struct {
	store *state.Store
	keys  *keys.Keys
	files *Files
	// signed and sealed spare polls the same work again: most are answered as the one before.
	signed memo[slot, manifest.Head, fleet.SignedManifest]
	sealed memo[fleet.NodeID, sealing, fleet.KeyEnvelope]

	// deriving is held while trees are derived: of two that ask for the same index, one does the work. It guards cache.
	deriving sync.Mutex
	cache    *cache

	mu sync.Mutex
	// trees keeps the trees of each group and kind, the current one first; index is that of the view that the current ones
	// were derived from.
	trees map[slot][]held
	index uint64
	err   error
	// due is when the next derivation may begin.
	due time.Time
}

// sealing is what an envelope is made of.
type sealing struct {
	key keyring.GroupKey
	to  string
}

type slot struct {
	group fleet.GroupName
	treeOf
}

// held is a tree that blobs are served of. All but the current one end.
type held struct {
	bundle.Tree
	end time.Time
}

const (
	// keepTree is for how long a tree that was replaced is still served: a node that began to load it gets to its end, also
	// while the next ones come faster than nodes load. The one before the current is always kept.
	keepTree = 15 * time.Second
	// keepTrees bounds the trees of one group and kind.
	keepTrees = 32
)

// New makes the library of a member with keys.
func New(s *state.Store, k *keys.Keys) *Library {
	return &Library{store: s, keys: k, cache: newCache(), trees: map[slot][]held{}}
}

// With adds the content of releases to what l answers with; it is called before l is used.
func (l *Library) With(f *Files) *Library {
	l.files = f
	return l
}

// breath is the least pause between two derivations, so that a burst of writes costs one and not one each.
const breath = 100 * time.Millisecond

// Run keeps the trees current until ctx ends, and calls changed, if set, after each change of the state. A tree that
// cannot be derived stays as it was, for one tenant's fault must end neither the member nor the others' convergence:
// see Err. Several Run share the work.
func (l *Library) Run(ctx context.Context, changed func(ctx context.Context) error) error {
	for {
		ws := l.store.Watch(append([]state.Table{state.Manifests}, inputs...)...)
		if v := l.store.Read(); !l.derived(v) {
			if !l.rest(ctx) {
				return nil
			}
			_ = l.Refresh(l.store.Read()) // kept for Err
		}
		if changed != nil {
			if err := changed(ctx); err != nil {
				return err
			}
		}
		if ws.WatchCtx(ctx) != nil {
			return nil
		}
	}
}

// derived reports whether the trees are of v or later.
func (l *Library) derived(v *state.View) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return v.Index() > 0 && v.Index() <= l.index
}

// rest waits until the next derivation is due; false means that ctx ended first.
func (l *Library) rest(ctx context.Context) bool {
	l.mu.Lock()
	pause := time.Until(l.due)
	l.mu.Unlock()
	t := time.NewTimer(max(pause, 0))
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Refresh derives the trees of v. Those that cannot be derived stay as they were; the error says which and why. It may
// be called concurrently: a view that is not newer than the last one is not derived again.
func (l *Library) Refresh(v *state.View) error {
	l.deriving.Lock()
	defer l.deriving.Unlock()
	if l.derived(v) {
		return l.Err()
	}
	worked := processorTime()
	trees := released(v)
	var errs []error
	for _, g := range v.Groups() {
		of, err := derive(v, g.Name, l.keys, l.cache)
		if err != nil {
			errs = append(errs, err)
		}
		for which, t := range of {
			trees[slot{g.Name, which}] = t
		}
	}
	work := worked()
	l.mu.Lock()
	defer l.mu.Unlock()
	written := l.store.ChangedAt(inputs...) > l.index
	l.index, l.err = v.Index(), errors.Join(errs...)
	// Trees that take long have a quarter of one processor at work on them while much is written, not all of it. What counts
	// is the work: on a machine that is busy otherwise, it must not be put off for longer still.
	now := time.Now()
	if written { // who only asks how far nodes are must not put the next change off
		l.due = now.Add(max(breath, 3*work))
	}
	for s, t := range trees {
		if old := l.trees[s]; len(old) == 0 || old[0].Root != t.Root {
			l.trees[s] = replaced(old, t, now)
		}
	}
	return l.err
}

// replaced are the trees to keep when t takes the place of the first of old.
func replaced(old []held, t bundle.Tree, now time.Time) []held {
	next := []held{{Tree: t}}
	for i, h := range old {
		switch {
		case i == 0:
			h.end = now.Add(keepTree)
		case h.end.Before(now) || len(next) == keepTrees:
			return next
		}
		next = append(next, h)
	}
	return next
}

// Err is why trees are older than the state; nil if they are not.
func (l *Library) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Root is the root of the current tree.
func (l *Library) Root(g fleet.GroupName, k fleet.ManifestKind) fleet.Digest {
	return l.root(g, treeOf{kind: k})
}

// Roots are the roots of a group's current tree and of its canary's, which is the same while no change is tried.
func (l *Library) Roots(g fleet.GroupName, k fleet.ManifestKind) (all, canary fleet.Digest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all = l.rootLocked(g, treeOf{kind: k})
	return all, cmp.Or(l.rootLocked(g, treeOf{kind: k, canary: true}), all)
}

func (l *Library) root(g fleet.GroupName, of treeOf) fleet.Digest {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rootLocked(g, of)
}

func (l *Library) rootLocked(g fleet.GroupName, of treeOf) fleet.Digest {
	if trees := l.trees[slot{g, of}]; len(trees) > 0 {
		return trees[0].Root
	}
	return ""
}

// Trial is the digest of a tenant's bundle of one kind with the change that only the canary runs. It is false while the
// trees are older than the state at index.
func (l *Library) Trial(g fleet.GroupName, t fleet.TenantID, k fleet.ManifestKind, index uint64) (fleet.Digest, bool) {
	l.deriving.Lock()
	defer l.deriving.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	group := l.cache.groups[g]
	if l.index < index || group == nil || group.tenants[t] == nil {
		return "", false
	}
	return group.tenants[t].leaf(treeOf{kind: k, canary: true}).Digest, true
}

// Blob returns a blob of the trees that are kept or the content of a release, else ErrNotFound.
func (l *Library) Blob(d fleet.Digest) ([]byte, error) {
	b, err := l.derivedBlob(d)
	if err != nil && l.files != nil {
		return l.files.Blob(d)
	}
	return b, err
}

func (l *Library) derivedBlob(d fleet.Digest) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, trees := range l.trees {
		for _, t := range trees {
			if b, ok := t.Blobs[d]; ok {
				return b, nil
			}
		}
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "digest", "blob %s is not held by this member (now)", d.Short())
}

// GroupHeads returns the signed heads of a group.
func (l *Library) GroupHeads(v *state.View, g fleet.GroupName) ([]fleet.SignedManifest, error) {
	return l.NodeHeads(v, g, "")
}

// NodeHeads returns the signed heads of a node: those of its group, and its own where it is the canary.
func (l *Library) NodeHeads(v *state.View, g fleet.GroupName, n fleet.NodeID) ([]fleet.SignedManifest, error) {
	var heads []fleet.SignedManifest
	for _, kind := range fleet.ManifestKinds {
		h, ok := v.Manifest(g, kind)
		if !ok {
			continue
		}
		sign := l.signHead
		if h.Canary != nil && h.Canary.Node == n {
			sign = l.keys.SignCanary
		}
		s, err := sign(h)
		if err != nil {
			return nil, err
		}
		heads = append(heads, s)
	}
	return heads, nil
}

func (l *Library) signHead(h fleet.GroupManifest) (fleet.SignedManifest, error) {
	return l.signed.of(slot{h.Group, treeOf{kind: h.Kind}}, manifest.Head{Version: h.Version, Root: h.Root}, func() (fleet.SignedManifest, error) { return l.keys.SignHead(h) })
}

// HeadSet returns what a node needs to converge.
func (l *Library) HeadSet(id fleet.NodeID) (fleet.ManifestSet, error) {
	v := l.store.Read()
	n, ok := v.Node(id)
	if !ok {
		return fleet.ManifestSet{}, fleet.NewError(fleet.ErrDenied, "node", "node %s is not part of this fleet", id)
	}
	if err := n.CheckAccess(); err != nil {
		return fleet.ManifestSet{}, err
	}
	heads, err := l.NodeHeads(v, n.Spec.Group, id)
	if err != nil {
		return fleet.ManifestSet{}, err
	}
	key, err := l.keys.Group(n.Spec.Group, v.EpochKey(n.Spec.Group))
	if err != nil {
		return fleet.ManifestSet{}, err
	}
	env, err := l.sealed.of(n.ID, sealing{key, string(n.Identity.HPKE)}, func() (fleet.KeyEnvelope, error) { return key.SealTo(n.ID, n.Identity.HPKE) })
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("seal group key to node %s: %w", n.ID, err)
	}
	assignment, err := l.assignment(v, id)
	return fleet.ManifestSet{Manifests: heads, Incarnation: v.Statement(), Envelope: &env, Members: Endpoints(v), Assignment: assignment}, err
}

// HostSet returns what the host of a node needs for its programs, whatever becomes of what the node serves.
func (l *Library) HostSet(id fleet.NodeID) (fleet.ManifestSet, error) {
	v := l.store.Read()
	assignment, err := l.assignment(v, id)
	return fleet.ManifestSet{Manifests: []fleet.SignedManifest{}, Incarnation: v.Statement(), Members: Endpoints(v), Assignment: assignment}, err
}

// assignment is what a host is to do with a release of its programs, signed; nil if it was told nothing in this incarnation.
func (l *Library) assignment(v *state.View, id fleet.NodeID) (*fleet.SignedAssignment, error) {
	a, ok := v.Assignment(id)
	if cluster, _ := v.Cluster(); !ok || a.Version.Incarnation != cluster.Incarnation {
		return nil, nil
	}
	signed, err := l.keys.SignAssignment(a)
	return &signed, err
}

// Endpoints are the members' addresses as nodes use them.
func Endpoints(v *state.View) []fleet.Endpoints {
	var out []fleet.Endpoints
	for _, m := range v.Members() {
		out = append(out, fleet.Endpoints{Member: m.ID, API: m.API, NATS: m.NATS})
	}
	return out
}
