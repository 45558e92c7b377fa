package blobs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// inputs are the tables that bundles are derived from.
var inputs = []state.Table{
	state.Groups, state.Tenants, state.Hosts, state.Rules, state.Certificates, state.Challenges, state.Origins,
	state.OriginCerts, state.Epochs, state.Clusters, state.TenantRollouts, state.ListEntries, state.Feeds,
	state.NodeReleases, state.NodeRollouts,
}

// Library serves signed manifests, group keys and blobs to nodes.
type Library struct {
	store *state.Store
	keys  *keys.Keys
	files *Files
	// signed and envelopes memoize signatures and key envelopes, because most polls return the same result.
	signed    memo[slot, manifest.Manifest, fleet.SignedManifest]
	envelopes memo[fleet.NodeID, envelopeInput, fleet.KeyEnvelope]

	// deriving serializes derivation, so concurrent callers do not repeat the work. It guards cache.
	deriving sync.Mutex
	cache    *cache

	mu sync.Mutex
	// trees contains the retained trees of each group and kind, newest first. index is the state index of the newest
	// trees.
	trees map[slot][]retainedTree
	index uint64
	err   error
	// due is the earliest time for the next derivation.
	due time.Time
}

// envelopeInput is the input of a key envelope.
type envelopeInput struct {
	key keyring.GroupKey
	to  string
}

type slot struct {
	group fleet.GroupName
	treeKey
}

// retainedTree is a tree whose blobs are served. Superseded trees have an expiry time.
type retainedTree struct {
	bundle.Tree
	expires time.Time
}

const (
	// treeRetention is how long a superseded tree is still served, so that a slow node can finish loading it during
	// rapid changes. The previous tree is always retained.
	treeRetention = 15 * time.Second
	// maxTrees limits the retained trees per group and kind.
	maxTrees = 32
)

// New returns a Library that derives trees from s.
func New(s *state.Store, k *keys.Keys) *Library {
	return &Library{store: s, keys: k, cache: newCache(), trees: map[slot][]retainedTree{}}
}

// WithFiles makes l also serve the managed rules in f. It must be called before l is used.
func (l *Library) WithFiles(f *Files) *Library {
	l.files = f
	return l
}

// minDeriveInterval is the minimum time between derivations, which coalesces bursts of writes.
const minDeriveInterval = 100 * time.Millisecond

// Run keeps the trees current until ctx is done. If changed is not nil, Run calls it after each state change. A tree
// that fails to derive keeps its previous version (see Err), so one tenant cannot stop the member or other trees.
// Concurrent Run calls share the work.
func (l *Library) Run(ctx context.Context, changed func(ctx context.Context) error) error {
	for {
		ws := l.store.Watch(append([]state.Table{state.Manifests}, inputs...)...)
		if v := l.store.Read(); !l.isDerived(v) {
			if !l.waitUntilDue(ctx) {
				return nil
			}
			_ = l.Refresh(l.store.Read()) // reported by Err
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

// isDerived reports whether the trees are at least as new as v.
func (l *Library) isDerived(v *state.View) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return v.Index() > 0 && v.Index() <= l.index
}

// waitUntilDue waits until the next derivation is allowed. It returns false if ctx ends first.
func (l *Library) waitUntilDue(ctx context.Context) bool {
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

// Refresh derives the trees for v unless they are already current. Trees that fail to derive retain their previous
// version and are named in the error. It is safe for concurrent use.
func (l *Library) Refresh(v *state.View) error {
	l.deriving.Lock()
	defer l.deriving.Unlock()
	if l.isDerived(v) {
		return l.Err()
	}
	stopTimer := startCPUTimer()
	trees := rolloutTrees(v)
	var errs []error
	for _, g := range v.Groups() {
		groupTrees, err := deriveGroup(v, g.Name, l.keys, l.cache)
		if err != nil {
			errs = append(errs, err)
		}
		for key, t := range groupTrees {
			trees[slot{g.Name, key}] = t
		}
	}
	work := stopTimer()
	l.mu.Lock()
	defer l.mu.Unlock()
	written := l.store.ChangedAt(inputs...) > l.index
	l.index, l.err = v.Index(), errors.Join(errs...)
	// Limit derivation to a quarter of a core under heavy writes. The delay is based on CPU time, because elapsed time
	// would lengthen it on a busy machine.
	now := time.Now()
	if written { // a refresh without input changes must not delay the next real change
		l.due = now.Add(max(minDeriveInterval, 3*work))
	}
	for s, t := range trees {
		if old := l.trees[s]; len(old) == 0 || old[0].Root != t.Root {
			l.trees[s] = pushTree(old, t, now)
		}
	}
	return l.err
}

// pushTree returns the trees to retain after t supersedes old[0].
func pushTree(old []retainedTree, t bundle.Tree, now time.Time) []retainedTree {
	next := []retainedTree{{Tree: t}}
	for i, h := range old {
		switch {
		case i == 0:
			h.expires = now.Add(treeRetention)
		case h.expires.Before(now) || len(next) == maxTrees:
			return next
		}
		next = append(next, h)
	}
	return next
}

// Err returns the error of the last derivation, which explains why some trees are outdated.
func (l *Library) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Root returns the root digest of the current tree.
func (l *Library) Root(g fleet.GroupName, k fleet.ManifestKind) fleet.Digest {
	return l.root(g, treeKey{kind: k})
}

// Roots returns the roots of a group's stable and canary trees. They are equal if no change is under canary.
func (l *Library) Roots(g fleet.GroupName, k fleet.ManifestKind) (all, canary fleet.Digest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all = l.rootLocked(g, treeKey{kind: k})
	return all, cmp.Or(l.rootLocked(g, treeKey{kind: k, canary: true}), all)
}

func (l *Library) root(g fleet.GroupName, key treeKey) fleet.Digest {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rootLocked(g, key)
}

func (l *Library) rootLocked(g fleet.GroupName, key treeKey) fleet.Digest {
	if trees := l.trees[slot{g, key}]; len(trees) > 0 {
		return trees[0].Root
	}
	return ""
}

// CanaryDigest returns the digest of a tenant's bundle in the canary tree. It returns false if the trees are older than
// index or do not contain the tenant.
func (l *Library) CanaryDigest(g fleet.GroupName, t fleet.TenantID, k fleet.ManifestKind, index uint64) (fleet.Digest, bool) {
	l.deriving.Lock()
	defer l.deriving.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	group := l.cache.groups[g]
	if l.index < index || group == nil || group.tenants[t] == nil {
		return "", false
	}
	return group.tenants[t].leaf(treeKey{kind: k, canary: true}).Digest, true
}

// Blob returns a blob of a retained tree or a managed rules file, or fleet.ErrNotFound.
func (l *Library) Blob(d fleet.Digest) ([]byte, error) {
	b, err := l.derivedBlob(d)
	if err != nil && l.files != nil {
		return l.files.Rules(d)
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
	return nil, fleet.NewError(fleet.ErrNotFound, "digest", "blob %s is not available on this member", d.Short())
}

// GroupManifests returns the signed manifests of a group.
func (l *Library) GroupManifests(v *state.View, g fleet.GroupName) ([]fleet.SignedManifest, error) {
	return l.NodeManifests(v, g, "")
}

// NodeManifests returns the signed manifests for a node, one per kind. The node gets the canary manifest if it is the
// canary for that kind, and its group's manifest otherwise.
func (l *Library) NodeManifests(v *state.View, g fleet.GroupName, n fleet.NodeID) ([]fleet.SignedManifest, error) {
	var manifests []fleet.SignedManifest
	for _, kind := range fleet.ManifestKinds {
		h, ok := v.Manifest(g, kind)
		if !ok {
			continue
		}
		sign := l.signManifest
		if h.Canary != nil && h.Canary.Node == n {
			sign = l.keys.SignCanary
		}
		s, err := sign(h)
		if err != nil {
			return nil, err
		}
		manifests = append(manifests, s)
	}
	return manifests, nil
}

func (l *Library) signManifest(h fleet.GroupManifest) (fleet.SignedManifest, error) {
	return l.signed.get(slot{h.Group, treeKey{kind: h.Kind}}, manifest.Manifest{Version: h.Version, Root: h.Root},
		func() (fleet.SignedManifest, error) { return l.keys.SignManifest(h) })
}

// ManifestSet returns the manifests, group key, endpoints and assignment that a node needs to converge.
func (l *Library) ManifestSet(id fleet.NodeID) (fleet.ManifestSet, error) {
	v := l.store.Read()
	n, ok := v.Node(id)
	if !ok {
		return fleet.ManifestSet{}, fleet.NewError(fleet.ErrDenied, "node", "node %s is not part of this fleet", id)
	}
	if err := n.CheckAccess(); err != nil {
		return fleet.ManifestSet{}, err
	}
	manifests, err := l.NodeManifests(v, n.Spec.Group, id)
	if err != nil {
		return fleet.ManifestSet{}, err
	}
	key, err := l.keys.Group(n.Spec.Group, v.EpochKey(n.Spec.Group))
	if err != nil {
		return fleet.ManifestSet{}, err
	}
	env, err := l.envelopes.get(n.ID, envelopeInput{key, string(n.Identity.HPKE)}, func() (fleet.KeyEnvelope, error) {
		return key.SealTo(n.ID, n.Identity.HPKE)
	})
	if err != nil {
		return fleet.ManifestSet{}, fmt.Errorf("encrypt group key for node %s: %w", n.ID, err)
	}
	assignment, err := l.assignment(v, id)
	return fleet.ManifestSet{
		Manifests: manifests, Incarnation: v.Statement(), Envelope: &env, Members: Endpoints(v), Assignment: assignment,
	}, err
}

// SupervisorSet returns the assignment and endpoints for a node's supervisor. It does not depend on the node's
// manifests.
func (l *Library) SupervisorSet(id fleet.NodeID) (fleet.ManifestSet, error) {
	v := l.store.Read()
	assignment, err := l.assignment(v, id)
	return fleet.ManifestSet{
		Manifests: []fleet.SignedManifest{}, Incarnation: v.Statement(), Members: Endpoints(v), Assignment: assignment,
	}, err
}

// assignment returns a node's signed release assignment, or nil if it has none in this incarnation.
func (l *Library) assignment(v *state.View, id fleet.NodeID) (*fleet.SignedAssignment, error) {
	a, ok := v.Assignment(id)
	if cluster, _ := v.Cluster(); !ok || a.Version.Incarnation != cluster.Incarnation {
		return nil, nil
	}
	signed, err := l.keys.SignAssignment(a)
	return &signed, err
}

// Endpoints returns the member addresses that nodes connect to.
func Endpoints(v *state.View) []fleet.Endpoints {
	var out []fleet.Endpoints
	for _, m := range v.Members() {
		out = append(out, fleet.Endpoints{Member: m.ID, API: m.API, NATS: m.NATS})
	}
	return out
}

// startCPUTimer locks the goroutine to its thread and starts measuring CPU time. The returned function must be called
// exactly once. It unlocks the thread and returns the elapsed CPU time.
func startCPUTimer() func() time.Duration {
	runtime.LockOSThread()
	before := threadTime()
	return func() time.Duration {
		defer runtime.UnlockOSThread()
		return threadTime() - before
	}
}

// threadTime returns the CPU time of the calling thread.
func threadTime() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_THREAD, &r); err != nil {
		return 0 // only fails on invalid arguments
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
