package state

import (
	"context"
	"errors"
	"slices"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// ManagedLoader compiles managed rules releases without affecting the served rules. waf.Engine implements it.
type ManagedLoader interface {
	// Load rejects rules that do not compile or that misclassify well-known requests.
	Load(version string, c managed.Content) (*waf.Managed, error)
}

// managedRules are the rules that a managed rules manifest selects. Nil rules means the built-in rules.
type managedRules struct {
	digest fleet.Digest
	rules  *waf.Managed
	// blobs are the digests to retain on disk.
	blobs []fleet.Digest
}

// managedBundle reads the root of a managed rules manifest. It returns the release for this node, or nil for the
// built-in rules, and the digests to retain on disk.
func (l loader) managedBundle(ctx context.Context, root fleet.Digest) (*fleet.SignedRelease, []fleet.Digest, error) {
	b, err := l.blob(ctx, root)
	if err != nil {
		return nil, nil, err
	}
	var bundle fleet.ManagedBundle
	if err := fleet.DecodeStrict(b, &bundle); err != nil {
		return nil, nil, err
	}
	for _, d := range bundle.Withdrawn {
		l.withdrawn[d] = true
	}
	signed := bundle.For(l.options.Node)
	if signed == nil {
		return nil, []fleet.Digest{root}, nil
	}
	r, err := release.ParseStatement(*signed)
	return signed, []fleet.Digest{root, r.Digest}, err
}

// loadManaged verifies, fetches and compiles the release that h assigns to this node. A withdrawn release is never
// loaded again by this worker, regardless of later manifests.
func (l loader) loadManaged(ctx context.Context, s fleet.SignedManifest, h manifest.Manifest) (*tree, error) {
	signed, blobs, err := l.managedBundle(ctx, h.Root)
	if err != nil {
		return nil, err
	}
	t := &tree{manifest: h, signed: s, managed: managedRules{blobs: blobs}}
	if signed == nil {
		return t, nil
	}
	r, err := l.options.Releases.Verify(*signed)
	switch {
	case err != nil:
		return nil, err
	case r.Kind != fleet.ReleaseRuleset:
		return nil, fleet.Invalid("kind", "release %s is of kind %s, expected %s", r.Version, r.Kind, fleet.ReleaseRuleset)
	case l.withdrawn[r.Digest]:
		return nil, fleet.NewError(fleet.ErrDenied, "release", "release %s was withdrawn", r.Version)
	case l.options.Managed == nil:
		return nil, fleet.Invalid("managed", "this node has no engine for managed rules")
	}
	t.managed.digest = r.Digest
	if l.served != nil && l.served.managed.rules != nil && l.served.managed.digest == r.Digest {
		t.managed.rules = l.served.managed.rules
		return t, nil
	}
	b, err := l.blob(ctx, r.Digest)
	if err != nil {
		return nil, err
	}
	if err := release.VerifyContent(r, b); err != nil {
		return nil, err
	}
	c, err := managed.Decode(b)
	if err != nil {
		return nil, err
	}
	t.managed.rules, err = l.options.Managed.Load(r.Version, c)
	return t, err
}

// managed returns the served managed rules, or nil for the built-in rules.
func (s *Store) managed() *waf.Managed {
	if t := s.current[fleet.ManifestManaged]; t != nil {
		return t.managed.rules
	}
	return nil
}

// loadSwitches loads and validates the kill switches in h that apply to this node.
func (l loader) loadSwitches(ctx context.Context, s fleet.SignedManifest, h manifest.Manifest) (*tree, error) {
	raw, err := l.blob(ctx, h.Root)
	if err != nil {
		return nil, err
	}
	var b fleet.SwitchBundle
	if err := fleet.DecodeStrict(raw, &b); err != nil {
		return nil, err
	}
	t := &tree{manifest: h, signed: s, switches: b.For(l.options.Node), extraBlobs: []fleet.Digest{h.Root}}
	_, err = (*rules.Set)(nil).WithKillSwitches(t.switches)
	return t, errors.Join(err, checkLimit("switches", len(t.switches), fleet.MaxKillSwitches))
}

// activeSwitches returns the kill switches of t, which may be nil.
func (t *tree) activeSwitches() []fleet.BundleSwitch {
	if t == nil {
		return nil
	}
	return t.switches
}

// rulesOf returns a tenant's rules with kill switches applied. It returns false if the rules are not loaded.
func (s *Store) rulesOf(tenant fleet.TenantID) (*rules.Set, bool) {
	t := s.current[fleet.ManifestRuleset]
	if t == nil {
		return nil, false
	}
	p, loaded := t.tenants[tenant]
	off := slices.DeleteFunc(slices.Clone(s.current[fleet.ManifestKillSwitch].activeSwitches()), func(k fleet.BundleSwitch) bool { return k.Tenant != "" && k.Tenant != tenant })
	set, err := p.rules.WithKillSwitches(off)
	if err != nil { // each switch was validated when it was loaded
		return p.rules, loaded
	}
	return set, loaded
}
