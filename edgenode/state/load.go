package state

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// loadWidth is how many bundles are fetched and decoded at once.
const loadWidth = 8

// tree is the loaded content of one accepted head.
type tree struct {
	head    manifest.Head
	signed  fleet.SignedManifest
	tenants map[fleet.TenantID]part
	// index names the blobs of the whole tree: they are kept on disk.
	index *bundle.Index
	// parts are the blobs that bundles name themselves; they are kept too.
	parts []fleet.Digest
	// spare are the bundles to which tenants go back if their new rules panic.
	spare []fleet.Digest
	// epochs are the group keys without which the tree does not load.
	epochs map[uint64]bool
	// owners are the tenants of the names in the tree. They go over to the tree that takes its place.
	owners map[fleet.HostName]fleet.TenantID
	// partial says that tenants are missing: their bundles were damaged on disk.
	partial bool
	// managed is set in a tree of that kind, which has no tenants.
	managed managedRules
	// switches are those that are on at this node, in a tree of that kind, which has none either.
	switches []fleet.BundleSwitch
	// refused are the tenants' bundles that are not run: the one before is, if there is one.
	refused map[fleet.TenantID]refusal
	// kept are the bundles that run in their place.
	kept map[fleet.TenantID]fleet.Digest
}

// fallback is what stays in memory of a tree that is only there to fall back to.
func (t *tree) fallback() *tree {
	return &tree{head: t.head, signed: t.signed, index: t.index, parts: t.parts, epochs: t.epochs, refused: t.refused, kept: t.kept, managed: managedRules{blobs: t.managed.blobs}}
}

// part is what the tree has of a tenant; t may be nil.
func (t *tree) part(tenant fleet.TenantID) part {
	if t == nil {
		return part{}
	}
	return t.tenants[tenant]
}

// blobs are the digests of the whole tree.
func (t *tree) blobs() iter.Seq[fleet.Digest] {
	if t.index == nil {
		return slices.Values(t.managed.blobs)
	}
	return t.index.Blobs()
}

// part is one tenant's bundle, decoded and compiled; only the fields of its kind are set.
type part struct {
	digest fleet.Digest
	hosts  []*Host
	rules  *rules.Set
	lists  *iplist.Table
	// parts are blobs that the bundle names itself.
	parts   []fleet.Digest
	entries []sni.Entry
	// opened are the certificates of entries by the digest of what they were opened from.
	opened     map[fleet.Digest]opened
	challenges []fleet.BundleChallenge
	// origins are the certificates for origins, by host.
	origins map[fleet.HostName]*OriginCerts
	// validations are made here, of challenges that are answered in a handshake.
	validations map[fleet.HostName]*tls.Certificate
	// epochs are the group keys that the bundle needed.
	epochs map[uint64]bool
	// loaded is when a bundle of rules took the place of before; retried says that it was refused until a restart.
	loaded  time.Time
	before  *part
	retried bool
}

// fetchError is a failure to get a blob, as opposed to a blob that is wrong: it is tried again and never reported as a refusal.
type fetchError struct{ err error }

func (e fetchError) Error() string { return "fetch: " + e.err.Error() }
func (e fetchError) Unwrap() error { return e.err }

// temporary reports whether the same head may load later without a change to it.
func temporary(err error) bool {
	_, missing := errors.AsType[missingKeyError](err)
	_, fetch := errors.AsType[fetchError](err)
	_, disk := errors.AsType[diskError](err)
	return missing || fetch && !disk && !errors.Is(err, fleet.ErrTooLarge)
}

// loader dry-loads trees: it builds everything that serving needs and changes nothing.
type loader struct {
	options Options
	keys    keyset
	// fetch returns a blob; what it returns is verified.
	fetch func(ctx context.Context, d fleet.Digest) ([]byte, error)
	// served is the tree that is served, if there is one: what did not change is not fetched or decoded again, nor is what
	// was refused.
	served *tree
	// kept, after a restart, is what ran in place of refused bundles; those are looked at again.
	kept map[fleet.TenantID]fleet.Digest
	// skip, if set, is told of a tenant whose bundle does not load, and the tree is loaded without that tenant.
	skip func(tenant fleet.TenantID, err error)
	// withdrawn are the contents of releases that must not be loaded.
	withdrawn map[fleet.Digest]bool
}

// load reads and checks the whole tree of h. A tenant's bad bundle is refused, and concerns no other tenant.
func (l loader) load(ctx context.Context, s fleet.SignedManifest, h manifest.Head) (*tree, error) {
	if h.Kind == fleet.ManifestKillSwitch {
		return l.loadSwitches(ctx, s, h)
	}
	if h.Kind == fleet.ManifestManaged {
		return l.loadManaged(ctx, s, h)
	}
	t := &tree{head: h, signed: s, tenants: map[fleet.TenantID]part{}, refused: map[fleet.TenantID]refusal{}}
	served := l.served
	if served == nil {
		served = &tree{}
	}
	var err error
	if t.index, err = l.index(ctx, h.Root, served.index); err != nil {
		return nil, err
	}
	var changed []fleet.TenantID
	for tenant, d := range t.index.Tenants {
		p, known := served.tenants[tenant]
		r, refused := served.refused[tenant]
		refused = refused && r.digest == d
		if known && (refused || p.digest == d) {
			t.tenants[tenant] = p
		}
		if refused {
			t.refused[tenant] = r
		} else if !known || p.digest != d {
			changed = append(changed, tenant)
		}
	}
	slices.Sort(changed)
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(loadWidth)
	for _, tenant := range changed {
		d := t.index.Tenants[tenant]
		group.Go(func() error {
			p, err := l.part(ctx, h.Kind, tenant, d)
			if _, disk := errors.AsType[diskError](err); disk {
				return fmt.Errorf("tenant %s: %w", tenant, err) // not the bundle's fault: the head is refused, and tried again
			}
			var instead *part
			if !temporary(err) {
				instead = l.instead(ctx, h.Kind, tenant)
			}
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil:
				t.tenants[tenant] = l.after(tenant, p, instead)
			case !temporary(err):
				newer, _ := errors.AsType[newerError](err)
				t.refused[tenant] = refusal{digest: d, reason: reasonOf(err), needs: newer.format}
				if instead != nil {
					t.tenants[tenant] = *instead
				}
			case l.skip != nil:
				t.partial = true
				l.skip(tenant, err)
			default:
				return fmt.Errorf("tenant %s: %w", tenant, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	t.epochs = map[uint64]bool{}
	for _, p := range t.tenants {
		maps.Copy(t.epochs, p.epochs)
		t.parts = append(t.parts, p.parts...)
		if p.before != nil && time.Since(p.loaded) < young {
			t.spare = append(t.spare, p.before.digest)
		}
	}
	if len(t.refused)+len(served.refused) > 0 { // whose a host is may depend on what was refused: all are looked at
		served, changed = &tree{}, sortedKeys(t.tenants)
	}
	err = t.check(served, changed)
	t.kept = t.instead()
	return t, err
}

// index reads the root and manifests; before, if set, is that of a tree which is whole.
func (l loader) index(ctx context.Context, root fleet.Digest, before *bundle.Index) (*bundle.Index, error) {
	return bundle.Read(root, before, func(d fleet.Digest) ([]byte, error) { return l.blob(ctx, d) })
}

// blob fetches and verifies; whatever goes wrong on the way is a fetchError.
func (l loader) blob(ctx context.Context, d fleet.Digest) ([]byte, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	b, err := bundle.Blob(d, func(d fleet.Digest) ([]byte, error) { return l.fetch(ctx, d) })
	if err != nil {
		return nil, fetchError{err}
	}
	if len(b) > fleet.MaxBundleBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "bundle", "a bundle of %d bytes; the limit is %d", len(b), fleet.MaxBundleBytes)
	}
	return b, nil
}

// maxValues bounds the values in a tenant's bundle: each of a few bytes may take hundreds in memory.
const maxValues = 500_000

// values is how many values b has as JSON, or a little less.
func values(b []byte) (n int) {
	text := false
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '"':
			text = !text
		case c == '\\' && text:
			i++
		case c == ',' && !text:
			n++
		}
	}
	return n
}

// part fetches and decodes one tenant's bundle. A panic while doing so is that bundle's fault and refuses it.
func (l loader) part(ctx context.Context, kind fleet.ManifestKind, tenant fleet.TenantID, d fleet.Digest) (p part, err error) {
	b, err := l.blob(ctx, d)
	if err != nil {
		return part{}, err
	}
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: loading the bundle panicked: %v", fleet.ErrInvalid, r)
		}
	}()
	if bytes.Count(b, []byte(",")) > maxValues && values(b) > maxValues {
		return part{}, fleet.NewError(fleet.ErrTooLarge, "bundle", "a bundle of more than %d values", maxValues)
	}
	switch kind {
	case fleet.ManifestConfig:
		p, err = decodeConfig(tenant, b, l.options)
	case fleet.ManifestRuleset:
		p, err = decodeRuleset(tenant, b, l.served.part(tenant).rules)
	case fleet.ManifestLists:
		p, err = decodeLists(tenant, b, l.served.part(tenant).lists, func(d fleet.Digest) ([]byte, error) { return l.blob(ctx, d) })
		if n := p.lists.Places(); n > 0 && !l.options.KnowsPlaces {
			l.options.Telemetry.Logger.WarnContext(ctx, "IP lists name countries, autonomous systems or datacenters, which this node cannot tell: set geo_files", "tenant", tenant, "entries", n)
		}
	case fleet.ManifestCerts:
		p, err = decodeCerts(tenant, b, l.options.Group, l.keys, l.served.part(tenant).opened)
	case fleet.ManifestManaged, fleet.ManifestKillSwitch: // have no tenants
	}
	p.digest = d
	return p, err
}

// check holds what must be true between tenants: a host name belongs to one of them. What did not change since served was
// checked with it. A tenant whose bundle was refused loses what it has instead, if another has the host now.
func (t *tree) check(served *tree, changed []fleet.TenantID) error {
	fresh := map[fleet.HostName]fleet.TenantID{}
	for _, tenant := range changed {
		for name := range t.tenants[tenant].names() {
			other, taken := fresh[name]
			if !taken {
				other, taken = served.owners[name]
				taken = taken && t.tenants[other].digest == served.tenants[other].digest // else it is fresh, or gone
			}
			if !taken || other == tenant {
				fresh[name] = tenant
				continue
			}
			for _, old := range []fleet.TenantID{tenant, other} {
				if _, refused := t.refused[old]; refused {
					delete(t.tenants, old)
					return t.check(served, changed)
				}
			}
			return fleet.NewError(fleet.ErrConflict, "host", "host %s is in the bundles of two tenants, %s and %s", name, other, tenant)
		}
	}
	t.owners = fresh
	return nil
}

// succeed makes t the tree that comes after before, whose owners it takes over.
func (t *tree) succeed(before *tree) {
	if before == nil || before.owners == nil {
		return
	}
	fresh := t.owners
	t.owners, before.owners = before.owners, nil
	for tenant, p := range changed(before, t) {
		for name := range p.names() {
			if t.owners[name] == tenant {
				delete(t.owners, name)
			}
		}
	}
	maps.Copy(t.owners, fresh)
}

// changed yields the parts of before that are others in after, or gone.
func changed(before, after *tree) iter.Seq2[fleet.TenantID, part] {
	return func(yield func(fleet.TenantID, part) bool) {
		for tenant, p := range before.tenants {
			if after.tenants[tenant].digest != p.digest && !yield(tenant, p) {
				return
			}
		}
	}
}

// names are the hosts that p is about; one may come more than once.
func (p part) names() iter.Seq[fleet.HostName] {
	return func(yield func(fleet.HostName) bool) {
		for _, h := range p.hosts {
			if !yield(h.Name) {
				return
			}
		}
		for _, e := range p.entries {
			if !yield(e.Name) {
				return
			}
		}
		for _, c := range p.challenges {
			if !yield(c.Host) {
				return
			}
		}
		for host := range p.origins {
			if !yield(host) {
				return
			}
		}
	}
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
