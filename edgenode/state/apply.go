package state

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// maxManifests limits the manifests in a set: a node and a group manifest of each kind, with room for new kinds.
const maxManifests = 16

// maxReason is the maximum length of a NACK reason, in bytes.
const maxReason = 512

// Fetch returns the blob with digest d from the control plane. The store verifies the result. Errors are treated as
// temporary unless they wrap fleet.ErrTooLarge.
type Fetch func(ctx context.Context, d fleet.Digest) ([]byte, error)

// Apply applies the manifests in set, in the order of fleet.ManifestKinds, and returns an ACK or NACK for each. A
// manifest whose blobs or group key are currently unavailable is omitted from the result and retried when it is offered
// again. A rejected manifest does not affect what is served. Apply is idempotent.
func (s *Store) Apply(ctx context.Context, set fleet.ManifestSet, fetch Fetch) []fleet.ManifestReport {
	ctx, done, ok := s.writeLock.acquire(ctx)
	if !ok {
		return nil
	}
	defer done()
	s.applyCount++
	log := s.options.Telemetry.Logger
	if len(set.Manifests) > maxManifests {
		log.WarnContext(ctx, "manifest set is too large", "manifests", len(set.Manifests))
		return nil
	}
	s.adoptIncarnation(ctx, set.Incarnation)
	manifests, reports := s.verify(ctx, set.Manifests)
	keys, err := s.keys.with(s.envelopeIfNeeded(set.Envelope, manifests), s.options)
	if err != nil {
		log.WarnContext(ctx, "rejected key envelope", "err", err)
	}
	fetch = s.blobSource(set.Blobs, fetch)
	for _, v := range manifests {
		if s.isServed(v.manifest) {
			reports = append(reports, s.report(v.manifest, ""))
			continue
		}
		err := s.checkOrder(v.manifest)
		switch {
		case errors.Is(err, fleet.ErrStale):
			// Reordered messages are normal. Respond with a NACK but do not change the stored report.
			reports = append(reports, fleet.ManifestReport{
				Kind: v.manifest.Kind, Version: v.manifest.Version, Root: v.manifest.Root, Reason: reasonOf(err),
			})
			continue
		case err == nil:
			err = s.applyManifest(ctx, v, keys, fetch)
		}
		if err != nil && isTemporary(err) {
			log.WarnContext(ctx, "failed to load manifest; will retry", "kind", string(v.manifest.Kind), "generation",
				v.manifest.Version.Generation, "err", err)
			continue
		}
		reports = append(reports, s.recordOutcome(ctx, v.manifest, err))
	}
	s.persistNewKey(ctx, keys)
	return reports
}

// envelopeIfNeeded returns e, or nil if decrypting it would change nothing. This avoids a costly key exchange on most
// polls. A key that the node already has can be replaced only together with new certificates.
func (s *Store) envelopeIfNeeded(e *fleet.KeyEnvelope, manifests []verifiedManifest) *fleet.KeyEnvelope {
	if e == nil || slices.ContainsFunc(manifests, func(v verifiedManifest) bool {
		return v.manifest.Kind == fleet.ManifestCerts && !s.isServed(v.manifest)
	}) {
		return e
	}
	if _, held := s.keys[e.Epoch]; held {
		return nil
	}
	return e
}

type verifiedManifest struct {
	manifest manifest.Manifest
	signed   fleet.SignedManifest
}

// verify returns the validly signed manifests for this node in application order, and NACKs for the others.
func (s *Store) verify(
	ctx context.Context, signed []fleet.SignedManifest,
) (manifests []verifiedManifest, rejected []fleet.ManifestReport) {
	for _, sh := range signed {
		h, err := s.verifyCurrent(sh)
		if err == nil {
			err = s.checkAudience(h)
		}
		if err == nil {
			manifests = append(manifests, verifiedManifest{h, sh})
			continue
		}
		// The fields of an unverified manifest are used only to address the NACK.
		claim := h
		if claim.Kind == "" && len(sh.Manifest) <= maxReason && json.Unmarshal(sh.Manifest, &claim) != nil {
			claim = manifest.Manifest{}
		}
		if claim.Kind.Validate() != nil {
			s.options.Telemetry.Logger.WarnContext(ctx, "rejected manifest", "err", err)
			continue
		}
		if t := s.current[claim.Kind]; t != nil && claim.Version.Compare(t.manifest.Version) <= 0 {
			rejected = append(rejected, fleet.ManifestReport{
				Kind: claim.Kind, Version: claim.Version, Root: claim.Root, Reason: reasonOf(err),
			})
			continue
		}
		rejected = append(rejected, s.recordOutcome(ctx, claim, err))
	}
	slices.SortStableFunc(manifests, func(a, b verifiedManifest) int {
		if a.manifest.Kind != b.manifest.Kind {
			return slices.Index(fleet.ManifestKinds, a.manifest.Kind) - slices.Index(fleet.ManifestKinds, b.manifest.Kind)
		}
		return a.manifest.Version.Compare(b.manifest.Version)
	})
	return manifests, rejected
}

// recordOutcome logs, counts and reports the outcome of a manifest. A nil err means that it was applied.
func (s *Store) recordOutcome(ctx context.Context, h manifest.Manifest, err error) fleet.ManifestReport {
	log := s.options.Telemetry.Logger.With("kind", string(h.Kind), "incarnation", h.Version.Incarnation, "generation",
		h.Version.Generation)
	s.metrics.applied(ctx, h.Kind, err)
	if err != nil {
		log.WarnContext(ctx, "rejected manifest", "err", err)
		return s.report(h, reasonOf(err))
	}
	log.InfoContext(ctx, "applied manifest", "root", h.Root.Short())
	return s.report(h, "")
}

func (s *Store) isServed(h manifest.Manifest) bool {
	t := s.current[h.Kind]
	return t != nil && !t.partial && t.manifest.Version == h.Version && t.manifest.Root == h.Root
}

// checkOrder enforces monotonic versions. A manifest must be newer than the served manifest. It must also be no older
// than the floor, which is ahead of the served manifest after disk corruption. A partially loaded manifest may be
// applied again.
func (s *Store) checkOrder(h manifest.Manifest) error {
	if t := s.current[h.Kind]; t != nil && (!t.partial || t.manifest != h) {
		if err := manifest.Accept(t.manifest.Version, t.manifest.Root, h); err != nil {
			return err
		}
	}
	if f, ok := s.floor[h.Kind]; ok && (f.Version != h.Version || f.Root != h.Root) {
		return manifest.Accept(f.Version, f.Root, h)
	}
	return nil
}

// applyManifest loads, persists and publishes a manifest. On error the served state does not change.
func (s *Store) applyManifest(ctx context.Context, v verifiedManifest, keys keyset, fetch Fetch) error {
	kind := v.manifest.Kind
	l := loader{
		options: s.options, keys: keys, fetch: fetch, served: s.current[kind], withdrawn: s.withdrawn, trust: &s.trust,
		now: time.Now(),
	}
	t, err := l.load(ctx, v.signed, v.manifest)
	if kind == fleet.ManifestManaged {
		err = errors.Join(err, s.storeTrust(err != nil))
	}
	if err != nil {
		return err
	}
	if err := t.checkEpoch(s.current[kind]); err != nil {
		return err
	}
	before, beforePrevious, beforeKeys := s.current[kind], s.previous[kind], s.keys
	if before != nil && before.manifest != t.manifest {
		s.previous[kind] = before.fallback()
	}
	s.current[kind] = t
	if kind == fleet.ManifestCerts {
		s.keys = keys.only(s.neededEpochs())
	}
	if err := s.persist(); err != nil {
		s.keys = beforeKeys
		setTree(s.current, kind, before)
		setTree(s.previous, kind, beforePrevious)
		return err
	}
	s.floor[kind] = v.manifest
	t.inheritOwners(before)
	s.publish()
	s.maybeSweep(ctx)
	return nil
}

// minSweepBlobs is the minimum number of blobs written between sweeps.
const minSweepBlobs = 32

// maybeSweep deletes unreferenced blobs once enough new blobs have been written, in proportion to the total. The cost
// is amortized because a sweep takes at least as long as loading a tenant's change.
func (s *Store) maybeSweep(ctx context.Context) {
	const share = 8
	if s.disk.filesWritten.Load() < int64(max(minSweepBlobs, s.retainedBlobs/share)) {
		return
	}
	var err error
	if s.retainedBlobs, err = s.disk.sweep(s.neededBlobs); err != nil {
		s.options.Telemetry.Logger.WarnContext(ctx, "failed to delete unused blobs", "err", err)
	}
}

func setTree(m map[fleet.ManifestKind]*tree, kind fleet.ManifestKind, t *tree) {
	if t == nil {
		delete(m, kind)
		return
	}
	m[kind] = t
}

func (s *Store) persist() error { return s.disk.write(s.record(), s.neededBlobs) }

// persistNewKey stores the key of an epoch that no certificate uses yet, so the next certificates can be decrypted
// after a restart without the control plane. The key of a known epoch is replaced only by certificates that it
// decrypts; see applyManifest.
func (s *Store) persistNewKey(ctx context.Context, keys keyset) {
	newest := keys.newest()
	if _, known := s.keys[newest]; known || len(keys) == 0 {
		return
	}
	before := s.keys
	epochs := s.neededEpochs()
	epochs[newest] = true
	next := s.keys.only(epochs)
	next[newest] = keys[newest]
	s.keys = next
	if err := s.persist(); err != nil {
		s.keys = before
		s.options.Telemetry.Logger.WarnContext(ctx, "failed to persist group key", "epoch", newest, "err", err)
		return
	}
	s.publish() // session ticket keys derive from the new key from now on
}

// blobSource returns a Fetch that tries the inline blobs, then the disk, then fetch. It verifies and stores new blobs.
func (s *Store) blobSource(blobs [][]byte, fetch Fetch) Fetch {
	inline := make(map[fleet.Digest][]byte, len(blobs))
	for _, b := range blobs {
		inline[fleet.DigestOf(b)] = b
	}
	return func(ctx context.Context, d fleet.Digest) (_ []byte, err error) {
		b, ok := inline[d]
		if !ok {
			if b, err = s.disk.blob(d); err == nil {
				return b, nil
			}
			if b, err = fetch(ctx, d); err != nil {
				return nil, err
			}
		}
		if len(b) > fleet.MaxBundleBytes {
			return nil, fleet.NewError(fleet.ErrTooLarge, "blob", "blob %s has %d bytes; the limit is %d", d.Short(),
				len(b), fleet.MaxBundleBytes)
		}
		if got := fleet.DigestOf(b); got != d {
			return nil, fleet.NewError(fleet.ErrCorrupt, "blob", "expected blob %s, received digest %s",
				d.Short(), got.Short())
		}
		if err := s.disk.putBlob(d, b); err != nil {
			return nil, diskError{err}
		}
		return b, nil
	}
}

// diskError is a local disk failure. The manifest is rejected, because an operator may need to free space, and is
// retried at the next poll.
type diskError struct{ err error }

func (e diskError) Error() string { return e.err.Error() }
func (e diskError) Unwrap() error { return e.err }

// reasonOf formats err as a NACK reason: a single line of limited length.
func reasonOf(err error) string {
	line := strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, err.Error())
	return strings.ToValidUTF8(line[:min(len(line), maxReason)], "")
}
