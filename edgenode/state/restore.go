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

// restore loads the newest state on disk that is whole, kind by kind.
func (s *Store) restore() {
	ctx := context.Background() // start-up reads the local disk only, and nothing can replace it
	log := s.options.Telemetry.Logger
	var records []record
	for _, name := range []string{headsFile, previousFile} {
		r, err := s.disk.read(name)
		switch {
		case err == nil:
			records = append(records, r)
		case !errors.Is(err, fs.ErrNotExist):
			s.metrics.corrupt(ctx)
			log.ErrorContext(ctx, "heads file is unusable", "file", name, "err", err)
		}
	}
	for _, r := range slices.Backward(records) {
		for _, e := range r.Envelopes {
			keys, err := s.keys.with(&e, s.options)
			if err != nil {
				log.ErrorContext(ctx, "stored key envelope does not open", "epoch", e.Epoch, "err", err)
			}
			s.keys = keys
		}
	}
	s.restoreAnchors(ctx, records)
	for _, kind := range fleet.ManifestKinds {
		s.restoreKind(ctx, kind, candidates(records, kind), keptIn(records, kind))
	}
}

// candidates are the stored heads of a kind, the best first, each once.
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

// keptIn are the bundles that ran in place of refused ones.
func keptIn(records []record, kind fleet.ManifestKind) map[fleet.TenantID]fleet.Digest {
	kept := map[fleet.TenantID]fleet.Digest{}
	for _, r := range slices.Backward(records) {
		maps.Copy(kept, r.Kinds[kind].Kept)
	}
	return kept
}

// restoreKind serves the first candidate that loads and keeps the next as the one to fall back to.
func (s *Store) restoreKind(ctx context.Context, kind fleet.ManifestKind, list []fleet.SignedManifest, kept map[fleet.TenantID]fleet.Digest) {
	l := loader{options: s.options, keys: s.keys, kept: kept, fetch: func(_ context.Context, d fleet.Digest) ([]byte, error) { return s.disk.blob(d) }, withdrawn: s.withdrawn}
	var lost error
	for _, signed := range list {
		h, err := s.stored(signed, kind)
		if err == nil && h.Version.Compare(s.floor[kind].Version) > 0 {
			s.floor[kind] = h
		}
		if s.current[kind] != nil {
			if err == nil && s.keepPrevious(ctx, l, signed, h) {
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
			s.options.Telemetry.Logger.ErrorContext(ctx, "last-known-good head does not load", "kind", string(kind), "generation", h.Version.Generation, "err", err)
			lost = errors.Join(lost, err)
			continue
		}
		s.current[kind] = t
		s.report(h, "")
	}
	if s.current[kind] == nil && lost != nil {
		s.restorePart(ctx, l, kind, list)
		s.report(s.lostHead(kind), reasonOf(fmt.Errorf("last-known-good state is damaged: %w", lost)))
	}
}

// restorePart serves the first candidate whose manifests are whole, without the tenants whose bundles are damaged: most
// bundles are the same in all candidates, and one tenant's must not take the others' hosts down. The head is taken again
// when it is offered.
func (s *Store) restorePart(ctx context.Context, l loader, kind fleet.ManifestKind, list []fleet.SignedManifest) {
	log := s.options.Telemetry.Logger
	l.skip = func(tenant fleet.TenantID, err error) {
		log.ErrorContext(ctx, "tenant is not served: its stored bundle does not load", "kind", string(kind), "tenant", tenant, "err", err)
	}
	for _, signed := range list {
		h, err := s.stored(signed, kind)
		if err != nil {
			continue
		}
		if t, err := l.load(ctx, signed, h); err == nil && len(t.tenants) > 0 {
			s.current[kind] = t
			return
		}
	}
}

// keepPrevious keeps the blobs of h, if its manifests are whole, as a rule without decoding its bundles. Every stored group key may
// be needed for them.
func (s *Store) keepPrevious(ctx context.Context, l loader, signed fleet.SignedManifest, h manifest.Head) bool {
	if h.Kind == fleet.ManifestLists || h.Kind == fleet.ManifestKillSwitch { // whose blobs are not all in an index
		l.served = s.current[h.Kind]
		t, err := l.load(ctx, signed, h)
		if err == nil {
			s.previous[h.Kind] = t.fallback()
		}
		return err == nil
	}
	t := &tree{head: h, signed: signed, epochs: map[uint64]bool{}}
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

func (s *Store) lostHead(kind fleet.ManifestKind) manifest.Head {
	h := s.floor[kind]
	h.Kind = kind
	return h
}

// stored verifies a head from disk as if it came from the network.
func (s *Store) stored(signed fleet.SignedManifest, kind fleet.ManifestKind) (manifest.Head, error) {
	h, err := s.ofAnyIncarnation(signed)
	if err != nil {
		return manifest.Head{}, err
	}
	if h.Kind != kind {
		return manifest.Head{}, fleet.NewError(fleet.ErrCorrupt, "kind", "a head of kind %s is stored as %s", h.Kind, kind)
	}
	return h, s.forUs(h)
}
