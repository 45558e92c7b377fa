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
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// loadConcurrency is the number of bundles fetched and decoded in parallel.
const loadConcurrency = 8

// tree is the loaded content of an accepted manifest.
type tree struct {
	manifest manifest.Manifest
	signed   fleet.SignedManifest
	tenants  map[fleet.TenantID]tenantBundle
	// index lists the blobs of the tree, which are retained on disk.
	index *bundle.Index
	// extraBlobs are the blobs referenced from within bundles. They are retained too.
	extraBlobs []fleet.Digest
	// rollbackBlobs are the bundles that tenants roll back to if their new rules panic.
	rollbackBlobs []fleet.Digest
	// epochs is the set of group key epochs needed to load the tree.
	epochs map[uint64]bool
	// owners maps hostnames to tenants. The next tree takes over this map.
	owners map[fleet.HostName]fleet.TenantID
	// partial reports that tenants are missing because their stored bundles were corrupt.
	partial bool
	// managed is set only in a managed rules tree, which has no tenants.
	managed managedRules
	// switches are the node's active kill switches. They are set only in a kill switch tree, which has no tenants.
	switches []fleet.BundleSwitch
	// rejected contains the tenant bundles that were rejected. The tenant's previous bundle runs instead, if there is
	// any.
	rejected map[fleet.TenantID]rejection
	// substitutes are the bundles that run in place of the rejected bundles.
	substitutes map[fleet.TenantID]fleet.Digest
}

// fallback returns a reduced copy of t with only the fields needed to retain it on disk as a fallback.
func (t *tree) fallback() *tree {
	return &tree{
		manifest: t.manifest, signed: t.signed, index: t.index, extraBlobs: t.extraBlobs, epochs: t.epochs,
		rejected: t.rejected, substitutes: t.substitutes, managed: managedRules{blobs: t.managed.blobs},
	}
}

// tenantBundle returns the bundle of a tenant. t may be nil.
func (t *tree) tenantBundle(tenant fleet.TenantID) tenantBundle {
	if t == nil {
		return tenantBundle{}
	}
	return t.tenants[tenant]
}

// blobs returns the digests of the tree's blobs.
func (t *tree) blobs() iter.Seq[fleet.Digest] {
	if t.index == nil {
		return slices.Values(t.managed.blobs)
	}
	return t.index.Blobs()
}

// tenantBundle is a tenant's decoded and compiled bundle. Only the fields of its kind are set.
type tenantBundle struct {
	digest fleet.Digest
	hosts  []*Host
	rules  *rules.Set
	lists  *iplist.Table
	// extraBlobs are the blobs that the bundle references.
	extraBlobs []fleet.Digest
	entries    []sni.Entry
	// decrypted caches the certificates in entries by the digest of their encrypted form.
	decrypted  map[fleet.Digest]decryptedCert
	challenges []fleet.BundleChallenge
	// origins are the client certificates for origins, by host.
	origins map[fleet.HostName]*OriginCerts
	// validations are the generated TLS-ALPN-01 certificates.
	validations map[fleet.HostName]*tls.Certificate
	// epochs is the set of group key epochs that the bundle uses.
	epochs map[uint64]bool
	// loadedAt is when this rules bundle replaced previous. retried reports that it had been rejected before a restart.
	loadedAt time.Time
	previous *tenantBundle
	retried  bool
}

// fetchError is a failure to obtain a blob, as opposed to an invalid blob. It causes a retry instead of a NACK.
type fetchError struct{ err error }

func (e fetchError) Error() string { return "fetch: " + e.err.Error() }
func (e fetchError) Unwrap() error { return e.err }

// isTemporary reports whether the same manifest may load successfully later.
func isTemporary(err error) bool {
	_, missing := errors.AsType[missingKeyError](err)
	_, fetch := errors.AsType[fetchError](err)
	_, disk := errors.AsType[diskError](err)
	return missing || fetch && !disk && !errors.Is(err, fleet.ErrTooLarge)
}

// loader builds trees without modifying the served state.
type loader struct {
	options Options
	keys    keyset
	// fetch returns a blob, which the loader verifies.
	fetch func(ctx context.Context, d fleet.Digest) ([]byte, error)
	// served is the served tree, if any. Unchanged and already rejected bundles are not fetched or decoded again.
	served *tree
	// substitutes are the bundles that ran in place of rejected bundles before a restart. The rejected bundles are
	// retried.
	substitutes map[fleet.TenantID]fleet.Digest
	// skip, if set, is called for a tenant whose bundle is unavailable, and the tree is loaded without that tenant.
	skip func(tenant fleet.TenantID, err error)
	// withdrawn contains the digests of releases that must not be loaded.
	withdrawn map[fleet.Digest]bool
	// trust verifies managed rules. The loader advances it even if it rejects the manifest.
	trust *release.RulesTrust
	// now is the time at which TUF metadata must be valid. It is zero for stored state, which loads regardless of
	// expiry.
	now time.Time
}

// load loads and validates the tree of h. An invalid bundle is rejected without affecting other tenants.
func (l loader) load(ctx context.Context, s fleet.SignedManifest, h manifest.Manifest) (*tree, error) {
	if h.Kind == fleet.ManifestKillSwitch {
		return l.loadSwitches(ctx, s, h)
	}
	if h.Kind == fleet.ManifestManaged {
		return l.loadManaged(ctx, s, h)
	}
	t := &tree{manifest: h, signed: s, tenants: map[fleet.TenantID]tenantBundle{}, rejected: map[fleet.TenantID]rejection{}}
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
		r, rejected := served.rejected[tenant]
		rejected = rejected && r.digest == d
		if known && (rejected || p.digest == d) {
			t.tenants[tenant] = p
		}
		if rejected {
			t.rejected[tenant] = r
		} else if !known || p.digest != d {
			changed = append(changed, tenant)
		}
	}
	slices.Sort(changed)
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(loadConcurrency)
	for _, tenant := range changed {
		d := t.index.Tenants[tenant]
		group.Go(func() error {
			p, err := l.loadBundle(ctx, h.Kind, tenant, d)
			if _, disk := errors.AsType[diskError](err); disk {
				// not caused by the bundle, so reject the manifest and retry it later
				return fmt.Errorf("tenant %s: %w", tenant, err)
			}
			var substitute *tenantBundle
			if !isTemporary(err) {
				substitute = l.substitute(ctx, h.Kind, tenant)
			}
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err == nil:
				t.tenants[tenant] = l.withRollback(tenant, p, substitute)
			case !isTemporary(err):
				newer, _ := errors.AsType[newerFormatError](err)
				t.rejected[tenant] = rejection{digest: d, reason: reasonOf(err), requiredFormat: newer.format}
				if substitute != nil {
					t.tenants[tenant] = *substitute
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
		t.extraBlobs = append(t.extraBlobs, p.extraBlobs...)
		if p.previous != nil && time.Since(p.loadedAt) < panicRollbackWindow {
			t.rollbackBlobs = append(t.rollbackBlobs, p.previous.digest)
		}
	}
	if len(t.rejected)+len(served.rejected) > 0 { // host ownership may depend on rejected bundles, so recheck all tenants
		served, changed = &tree{}, sortedKeys(t.tenants)
	}
	err = t.checkOwners(served, changed)
	t.substitutes = t.findSubstitutes()
	return t, err
}

// index reads the tree's index, reusing unchanged parts of before. If before is set, it must be the index of a complete
// tree.
func (l loader) index(ctx context.Context, root fleet.Digest, before *bundle.Index) (*bundle.Index, error) {
	return bundle.Read(root, before, func(d fleet.Digest) ([]byte, error) { return l.blob(ctx, d) })
}

// blob fetches and verifies a blob. Failures to obtain it are a fetchError.
func (l loader) blob(ctx context.Context, d fleet.Digest) ([]byte, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	b, err := bundle.Blob(d, func(d fleet.Digest) ([]byte, error) { return l.fetch(ctx, d) })
	if err != nil {
		return nil, fetchError{err}
	}
	if len(b) > fleet.MaxBundleBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "bundle", "a bundle of %d bytes; the limit is %d", len(b),
			fleet.MaxBundleBytes)
	}
	return b, nil
}

// maxValues limits the JSON values in a tenant's bundle, because a few bytes of JSON can take hundreds in memory.
const maxValues = 500_000

// countValues returns a slight underestimate of the number of JSON values in b.
func countValues(b []byte) (n int) {
	inString := false
	for i := 0; i < len(b); i++ {
		switch c := b[i]; {
		case c == '"':
			inString = !inString
		case c == '\\' && inString:
			i++
		case c == ',' && !inString:
			n++
		}
	}
	return n
}

// loadBundle fetches and decodes a tenant's bundle. A panic during decoding rejects the bundle.
func (l loader) loadBundle(
	ctx context.Context, kind fleet.ManifestKind, tenant fleet.TenantID, d fleet.Digest,
) (p tenantBundle, err error) {
	b, err := l.blob(ctx, d)
	if err != nil {
		return tenantBundle{}, err
	}
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%w: loading the bundle panicked: %v", fleet.ErrInvalid, r)
		}
	}()
	if bytes.Count(b, []byte(",")) > maxValues && countValues(b) > maxValues {
		return tenantBundle{}, fleet.NewError(fleet.ErrTooLarge, "bundle", "a bundle of more than %d values", maxValues)
	}
	switch kind {
	case fleet.ManifestConfig:
		p, err = decodeConfig(tenant, b, l.options)
	case fleet.ManifestRuleset:
		p, err = decodeRuleset(tenant, b, l.served.tenantBundle(tenant).rules)
	case fleet.ManifestLists:
		p, err = decodeLists(tenant, b, l.served.tenantBundle(tenant).lists,
			func(d fleet.Digest) ([]byte, error) { return l.blob(ctx, d) })
		if n := p.lists.Places(); n > 0 && !l.options.HasGeoData {
			l.options.Telemetry.Logger.WarnContext(ctx,
				"IP lists refer to countries, autonomous systems or datacenters, but geo_files is not set", "tenant",
				tenant, "entries", n)
		}
	case fleet.ManifestCerts:
		p, err = decodeCerts(tenant, b, l.options.Group, l.keys, l.served.tenantBundle(tenant).decrypted)
	case fleet.ManifestManaged, fleet.ManifestKillSwitch: // these kinds have no tenants
	}
	p.digest = d
	return p, err
}

// checkOwners verifies that each hostname belongs to a single tenant. It checks only the changed tenants, because the
// other bundles were checked when served was loaded. If a substitute bundle conflicts with another tenant, the
// substitute is dropped.
func (t *tree) checkOwners(served *tree, changed []fleet.TenantID) error {
	fresh := map[fleet.HostName]fleet.TenantID{}
	for _, tenant := range changed {
		for name := range t.tenants[tenant].names() {
			other, taken := fresh[name]
			if !taken {
				other, taken = served.owners[name]
				// if the other tenant's bundle changed, its current names are checked through fresh
				taken = taken && t.tenants[other].digest == served.tenants[other].digest
			}
			if !taken || other == tenant {
				fresh[name] = tenant
				continue
			}
			for _, old := range []fleet.TenantID{tenant, other} {
				if _, rejected := t.rejected[old]; rejected {
					delete(t.tenants, old)
					return t.checkOwners(served, changed)
				}
			}
			return fleet.NewError(fleet.ErrConflict, "host", "host %s is in the bundles of two tenants, %s and %s",
				name, other, tenant)
		}
	}
	t.owners = fresh
	return nil
}

// inheritOwners takes over the owners map of the previous tree and updates it for t.
func (t *tree) inheritOwners(before *tree) {
	if before == nil || before.owners == nil {
		return
	}
	fresh := t.owners
	t.owners, before.owners = before.owners, nil
	for tenant, p := range changedBundles(before, t) {
		for name := range p.names() {
			if t.owners[name] == tenant {
				delete(t.owners, name)
			}
		}
	}
	maps.Copy(t.owners, fresh)
}

// changedBundles yields the bundles of before that are different or missing in after.
func changedBundles(before, after *tree) iter.Seq2[fleet.TenantID, tenantBundle] {
	return func(yield func(fleet.TenantID, tenantBundle) bool) {
		for tenant, p := range before.tenants {
			if after.tenants[tenant].digest != p.digest && !yield(tenant, p) {
				return
			}
		}
	}
}

// names yields the hostnames in p, possibly with duplicates.
func (p tenantBundle) names() iter.Seq[fleet.HostName] {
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
