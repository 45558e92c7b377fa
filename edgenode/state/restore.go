package state

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// restore loads the newest intact state of each kind from disk.
func (s *Store) restore() {
	ctx := context.Background() // startup reads only the local disk and cannot be canceled
	log := s.options.Telemetry.Logger
	var records []record
	for _, name := range []string{manifestsFile, previousFile} {
		r, err := s.disk.read(name)
		switch {
		case err == nil:
			records = append(records, r)
		case !errors.Is(err, fs.ErrNotExist):
			s.metrics.corrupt(ctx)
			log.ErrorContext(ctx, "failed to read manifests file", "file", name, "err", err)
		}
	}
	for _, r := range slices.Backward(records) {
		for _, e := range r.Envelopes {
			keys, err := s.keys.with(&e, s.options)
			if err != nil {
				log.ErrorContext(ctx, "failed to decrypt stored key envelope", "epoch", e.Epoch, "err", err)
			}
			s.keys = keys
		}
	}
	s.restoreAnchors(ctx, records)
	s.restoreTrust(ctx, records)
	for _, kind := range fleet.ManifestKinds {
		s.restoreKind(ctx, kind, candidates(records, kind), storedSubstitutes(records, kind))
	}
}

// candidates returns the distinct stored manifests of a kind, newest first.
func candidates(records []record, kind fleet.ManifestKind) []fleet.SignedManifest {
	var list []fleet.SignedManifest
	seen := map[string]bool{}
	add := func(h *fleet.SignedManifest) {
		if h != nil && len(h.Manifest) > 0 && !seen[string(h.Manifest)] {
			seen[string(h.Manifest)] = true
			list = append(list, *h)
		}
	}
	for _, r := range records {
		k := r.Kinds[kind]
		add(&k.Current)
		add(k.Previous)
	}
	return list
}

// storedSubstitutes returns the bundles that ran in place of rejected bundles.
func storedSubstitutes(records []record, kind fleet.ManifestKind) map[fleet.TenantID]fleet.Digest {
	substitutes := map[fleet.TenantID]fleet.Digest{}
	for _, r := range slices.Backward(records) {
		maps.Copy(substitutes, r.Kinds[kind].Substitutes)
	}
	return substitutes
}

// restoreKind serves the first candidate that loads and retains the next as the fallback.
func (s *Store) restoreKind(
	ctx context.Context, kind fleet.ManifestKind, list []fleet.SignedManifest, substitutes map[fleet.TenantID]fleet.Digest,
) {
	l := loader{
		options: s.options, keys: s.keys, substitutes: substitutes,
		fetch:     func(_ context.Context, d fleet.Digest) ([]byte, error) { return s.disk.blob(d) },
		withdrawn: s.withdrawn, trust: &s.trust,
	}
	var loadErr error
	for _, signed := range list {
		h, err := s.verifyStored(signed, kind)
		if err == nil && h.Version.Compare(s.floor[kind].Version) > 0 {
			s.floor[kind] = h
		}
		if s.current[kind] != nil {
			if err == nil && s.restorePrevious(ctx, l, signed, h) {
				return
			}
			continue
		}
		var t *tree
		if err == nil {
			t, err = l.load(ctx, signed, h)
		}
		if err != nil {
			s.metrics.corrupt(ctx)
			s.options.Telemetry.Logger.ErrorContext(ctx, "failed to load last-known-good manifest", "kind",
				string(kind), "generation", h.Version.Generation, "err", err)
			loadErr = errors.Join(loadErr, err)
			continue
		}
		s.current[kind] = t
		s.report(h, "")
	}
	if s.current[kind] == nil && loadErr != nil {
		s.restorePartial(ctx, l, kind, list)
		s.report(s.unloadableManifest(kind), reasonOf(fmt.Errorf("last-known-good state is corrupt: %w", loadErr)))
	}
}

// restorePartial serves the first candidate with an intact index, omitting tenants whose bundles are corrupt.
// Candidates share most bundles, and one corrupt bundle must not take down other tenants. The manifest is applied again
// when it is next offered.
func (s *Store) restorePartial(ctx context.Context, l loader, kind fleet.ManifestKind, list []fleet.SignedManifest) {
	log := s.options.Telemetry.Logger
	l.skip = func(tenant fleet.TenantID, err error) {
		log.ErrorContext(ctx, "failed to load stored bundle; not serving tenant", "kind", string(kind), "tenant",
			tenant, "err", err)
	}
	for _, signed := range list {
		h, err := s.verifyStored(signed, kind)
		if err != nil {
			continue
		}
		if t, err := l.load(ctx, signed, h); err == nil && len(t.tenants) > 0 {
			s.current[kind] = t
			return
		}
	}
}

// restorePrevious retains the blobs of h as the fallback and reports whether its index is intact. Except for IP lists
// and kill switches, it does not decode the bundles, and so assumes that they need every stored group key.
func (s *Store) restorePrevious(ctx context.Context, l loader, signed fleet.SignedManifest, h manifest.Manifest) bool {
	if h.Kind == fleet.ManifestLists || h.Kind == fleet.ManifestKillSwitch { // these kinds have blobs that are not in an index
		l.served = s.current[h.Kind]
		t, err := l.load(ctx, signed, h)
		if err == nil {
			s.previous[h.Kind] = t.fallback()
		}
		return err == nil
	}
	t := &tree{manifest: h, signed: signed, epochs: map[uint64]bool{}}
	var err error
	if h.Kind == fleet.ManifestManaged {
		_, t.managed.blobs, err = l.managedBundle(ctx, h.Root)
	} else {
		t.index, err = l.index(ctx, h.Root, nil)
	}
	if err != nil {
		return false
	}
	for epoch := range s.keys {
		t.epochs[epoch] = true
	}
	s.previous[h.Kind] = t
	return true
}

func (s *Store) unloadableManifest(kind fleet.ManifestKind) manifest.Manifest {
	h := s.floor[kind]
	h.Kind = kind
	return h
}

// verifyStored verifies a stored manifest as strictly as a received manifest.
func (s *Store) verifyStored(signed fleet.SignedManifest, kind fleet.ManifestKind) (manifest.Manifest, error) {
	h, err := s.verifyAnyIncarnation(signed)
	if err != nil {
		return manifest.Manifest{}, err
	}
	if h.Kind != kind {
		return manifest.Manifest{}, fleet.NewError(fleet.ErrCorrupt, "kind", "a manifest of kind %s is stored as %s",
			h.Kind, kind)
	}
	return h, s.checkAudience(h)
}
