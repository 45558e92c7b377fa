package state

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// anchor is the trust anchor of an incarnation: the keys that sign its manifests. The first anchor comes from
// enrollment, and each later anchor from a statement signed by the recovery key.
type anchor struct {
	number uint64
	keys   []ed25519.PublicKey
	// signed is the statement, or nil for the enrollment incarnation.
	signed *fleet.SignedIncarnation
}

// incarnation returns the anchor of the current incarnation.
func (s *Store) incarnation() anchor { return s.anchors[len(s.anchors)-1] }

// adoptIncarnation switches to a later incarnation if the statement verifies. The served state is unchanged until new
// manifests arrive. Manifests of earlier incarnations are rejected from now on, even after a restart.
func (s *Store) adoptIncarnation(ctx context.Context, signed *fleet.SignedIncarnation) {
	if signed == nil {
		return
	}
	log := s.options.Telemetry.Logger
	a, err := s.verifyAnchor(*signed)
	if err != nil {
		log.WarnContext(ctx, "rejected incarnation statement", "err", err)
		return
	}
	if a.number <= s.incarnation().number {
		return
	}
	before := s.anchors
	s.anchors = append(slices.Clone(before), a)
	if err := s.persist(); err != nil {
		s.anchors = before
		log.WarnContext(ctx, "failed to persist incarnation; will retry", "incarnation", a.number, "err", err)
		return
	}
	log.InfoContext(ctx, "adopted new control plane incarnation", "incarnation", a.number, "before",
		before[len(before)-1].number)
}

func (s *Store) verifyAnchor(signed fleet.SignedIncarnation) (anchor, error) {
	i, err := manifest.VerifyIncarnation(signed, s.options.RecoveryKey, s.options.Cluster)
	if err != nil {
		return anchor{}, err
	}
	a := anchor{number: i.Number, signed: &signed}
	for _, k := range i.ManifestKeys {
		a.keys = append(a.keys, ed25519.PublicKey(k))
	}
	return a, nil
}

// verifyCurrent verifies a received manifest. The manifest must belong to the current incarnation and be signed with
// its keys. A stolen key therefore cannot sign for an earlier incarnation or start a new incarnation.
func (s *Store) verifyCurrent(signed fleet.SignedManifest) (manifest.Manifest, error) {
	a := s.incarnation()
	for _, t := range s.current { // a set repeats unchanged manifests, which were verified on arrival
		if t.manifest.Version.Incarnation == a.number && bytes.Equal(t.signed.Signature, signed.Signature) &&
			bytes.Equal(t.signed.Manifest, signed.Manifest) {
			return t.manifest, nil
		}
	}
	h, err := manifest.Verify(signed, a.keys)
	switch {
	case err != nil:
		return manifest.Manifest{}, err
	case h.Version.Incarnation > a.number:
		return h, fleet.NewError(fleet.ErrDenied, "incarnation",
			"the manifest is from incarnation %d, but this node follows %d: a new incarnation requires a statement "+
				"signed by the recovery key", h.Version.Incarnation, a.number)
	case h.Version.Incarnation < a.number:
		return h, fleet.NewError(fleet.ErrStale, "incarnation",
			"the manifest is from past incarnation %d: this node follows %d", h.Version.Incarnation, a.number)
	}
	return h, nil
}

// verifyAnyIncarnation verifies a stored manifest, which stays valid after its incarnation ends.
func (s *Store) verifyAnyIncarnation(signed fleet.SignedManifest) (manifest.Manifest, error) {
	var firstErr error
	for _, a := range slices.Backward(s.anchors) {
		h, err := manifest.Verify(signed, a.keys)
		if err == nil && h.Version.Incarnation == a.number {
			return h, nil
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	if firstErr == nil {
		firstErr = fleet.NewError(fleet.ErrDenied, "incarnation", "the stored manifest is from an unknown incarnation")
	}
	return manifest.Manifest{}, firstErr
}

// restoreAnchors loads the stored incarnation statements.
func (s *Store) restoreAnchors(ctx context.Context, records []record) {
	for _, r := range records {
		for _, signed := range r.Incarnations {
			a, err := s.verifyAnchor(signed)
			if err != nil {
				s.options.Telemetry.Logger.ErrorContext(ctx, "failed to verify stored incarnation statement", "err", err)
				continue
			}
			if !slices.ContainsFunc(s.anchors, func(known anchor) bool { return known.number == a.number }) {
				s.anchors = append(s.anchors, a)
			}
		}
	}
	slices.SortFunc(s.anchors, func(a, b anchor) int { return cmp.Compare(a.number, b.number) })
}

// statements returns the statements to persist: the current statement and those of the retained manifests.
func (s *Store) statements() []fleet.SignedIncarnation {
	needed := map[uint64]bool{s.incarnation().number: true}
	for _, trees := range []map[fleet.ManifestKind]*tree{s.current, s.previous} {
		for _, t := range trees {
			needed[t.manifest.Version.Incarnation] = true
		}
	}
	var out []fleet.SignedIncarnation
	for _, a := range s.anchors {
		if a.signed != nil && needed[a.number] {
			out = append(out, *a.signed)
		}
	}
	return out
}
