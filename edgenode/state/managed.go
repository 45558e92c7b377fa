package state

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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

// managedBundle reads the root of a managed rules manifest. It also returns the digests to retain on disk.
func (l loader) managedBundle(
	ctx context.Context, root fleet.Digest,
) (bundle fleet.ManagedBundle, blobs []fleet.Digest, err error) {
	b, err := l.blob(ctx, root)
	if err != nil {
		return bundle, nil, err
	}
	if err := fleet.DecodeStrict(b, &bundle); err != nil {
		return bundle, nil, err
	}
	for _, d := range bundle.Withdrawn {
		l.withdrawn[d] = true
	}
	blobs = []fleet.Digest{root}
	if bundle.Metadata != "" {
		blobs, err = append(blobs, bundle.Metadata), bundle.Metadata.Validate()
	}
	if r := bundle.For(l.options.Node); r != nil {
		blobs, err = append(blobs, r.Digest), errors.Join(err, r.Validate())
	}
	return bundle, blobs, err
}

// verifyManaged advances the trusted TUF metadata to the metadata in bundle. It returns the verified release for this
// node, or nil for the built-in rules. Unusable metadata is an error only if the release depends on it, so it cannot
// prevent a rollback or an offline restart.
func (l loader) verifyManaged(ctx context.Context, bundle fleet.ManagedBundle) (*fleet.RulesRelease, error) {
	var updateErr, err error
	if bundle.Metadata != "" {
		var offered []byte
		if offered, updateErr = l.blob(ctx, bundle.Metadata); updateErr == nil {
			*l.trust, updateErr = l.trust.Update(offered)
		} else if !l.now.IsZero() {
			return nil, updateErr // retry the download, because the metadata may withdraw a release
		}
	}
	r := bundle.For(l.options.Node)
	if r == nil {
		return nil, nil
	}
	if l.withdrawn[r.Digest] {
		return nil, fleet.NewError(fleet.ErrDenied, "release", "release %s was withdrawn", r.Version)
	}
	if *l.trust, err = l.trust.Accept(*r, l.now); err != nil {
		return nil, cmp.Or(updateErr, err)
	}
	return r, nil
}

// loadManaged verifies, fetches and compiles the release that h assigns to this node. A withdrawn release is never
// loaded again by this worker, regardless of later manifests.
func (l loader) loadManaged(ctx context.Context, s fleet.SignedManifest, h manifest.Manifest) (*tree, error) {
	bundle, blobs, err := l.managedBundle(ctx, h.Root)
	if err != nil {
		return nil, err
	}
	t := &tree{manifest: h, signed: s, managed: managedRules{blobs: blobs}}
	r, err := l.verifyManaged(ctx, bundle)
	switch {
	case err != nil:
		return nil, err
	case r == nil:
		return t, nil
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
	c, err := managed.Decode(b)
	if err != nil {
		return nil, err
	}
	t.managed.rules, err = l.options.Managed.Load(r.Version, c)
	return t, err
}

// storeTrust stores the trusted TUF metadata if it has changed. The metadata is normally persisted together with the
// manifest that delivered it. If that manifest was rejected, storeTrust persists the metadata itself, so that
// withdrawals survive a restart.
func (s *Store) storeTrust(rejected bool) error {
	b, err := json.Marshal(s.trust)
	if err != nil {
		return fmt.Errorf("encode trusted TUF metadata: %w", err)
	}
	d := fleet.DigestOf(b)
	if d == s.trustBlob || len(s.trust.Root) == 0 {
		return nil
	}
	if err := s.disk.putBlob(d, b); err != nil {
		return diskError{err}
	}
	if s.trustBlob = d; rejected {
		return s.persist()
	}
	return nil
}

// restoreTrust loads the newest intact TUF metadata that descends from the configured root. If there is none, the
// store starts from that root and verifies the metadata of the stored manifests again.
func (s *Store) restoreTrust(ctx context.Context, records []record) {
	s.trust = release.NewRulesTrust(s.options.UpdatesRoot)
	for _, r := range records {
		if r.Trust == "" {
			continue
		}
		if len(s.trust.Root) == 0 { // retain the blob, because the root file may be only temporarily unreadable
			s.trustBlob = r.Trust
			return
		}
		var stored release.RulesTrust
		b, err := s.disk.blob(r.Trust)
		if err == nil {
			err = fleet.DecodeStrict(b, &stored)
		}
		if err != nil {
			s.metrics.corrupt(ctx)
			s.options.Telemetry.Logger.ErrorContext(ctx, "failed to read trusted TUF metadata", "err", err)
		} else if stored.InitialRoot == s.trust.InitialRoot {
			s.trust, s.trustBlob = stored, r.Trust
			return
		}
	}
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
	off := slices.DeleteFunc(slices.Clone(s.current[fleet.ManifestKillSwitch].activeSwitches()),
		func(k fleet.BundleSwitch) bool { return k.Tenant != "" && k.Tenant != tenant })
	set, err := p.rules.WithKillSwitches(off)
	if err != nil { // each switch was validated when it was loaded
		return p.rules, loaded
	}
	return set, loaded
}
