package state

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"unicode"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// maxHeads bounds the heads of one set: one for the node and one for the group of each kind, and room for more kinds.
const maxHeads = 16

// maxReason bounds the reason of a NACK, in bytes.
const maxReason = 512

// Fetch returns the blob with digest d from the control plane. What it returns is verified; any error is taken as
// temporary, except one that wraps fleet.ErrTooLarge.
type Fetch func(ctx context.Context, d fleet.Digest) ([]byte, error)

// Apply moves to the heads of set, in the order of fleet.HeadKinds, and returns an ACK or NACK for each. A head whose
// blobs or group key cannot be had now is left out of the result: it is tried again when it is offered again. A head that
// is refused disturbs nothing of what is served. Applying the same set twice changes nothing.
func (s *Store) Apply(ctx context.Context, set fleet.ManifestSet, fetch Fetch) []fleet.ManifestReport {
	ctx, done, ok := s.turn.take(ctx)
	if !ok {
		return nil
	}
	defer done()
	s.sets++
	log := s.options.Telemetry.Logger
	if len(set.Manifests) > maxHeads {
		log.WarnContext(ctx, "head set has too many heads", "heads", len(set.Manifests))
		return nil
	}
	s.follow(ctx, set.Incarnation)
	heads, reports := s.verify(ctx, set.Manifests)
	keys, err := s.keys.with(s.useful(set.Envelope, heads), s.options)
	if err != nil {
		log.WarnContext(ctx, "key envelope refused", "err", err)
	}
	fetch = s.source(set.Blobs, fetch)
	for _, v := range heads {
		if s.serves(v.head) {
			reports = append(reports, s.report(v.head, ""))
			continue
		}
		err := s.accept(v.head)
		switch {
		case errors.Is(err, fleet.ErrStale):
			// An old message that was overtaken by a newer one is usual: it is answered, and the report stays.
			reports = append(reports, fleet.ManifestReport{Kind: v.head.Kind, Version: v.head.Version, Root: v.head.Root, Reason: reasonOf(err)})
			continue
		case err == nil:
			err = s.adopt(ctx, v, keys, fetch)
		}
		if err != nil && temporary(err) {
			log.WarnContext(ctx, "head not loaded yet", "kind", string(v.head.Kind), "generation", v.head.Version.Generation, "err", err)
			continue
		}
		reports = append(reports, s.conclude(ctx, v.head, err))
	}
	s.keepNewKey(ctx, keys)
	return reports
}

// useful is e unless opening it, which takes a key exchange, can change nothing: only new certificates replace a key that the node has.
func (s *Store) useful(e *fleet.KeyEnvelope, heads []verified) *fleet.KeyEnvelope {
	if e == nil || slices.ContainsFunc(heads, func(v verified) bool { return v.head.Kind == fleet.ManifestCerts && !s.serves(v.head) }) {
		return e
	}
	if _, held := s.keys[e.Epoch]; held {
		return nil
	}
	return e
}

type verified struct {
	head   manifest.Head
	signed fleet.SignedManifest
}

// verify returns the heads that are signed and meant for this node in the order of application, and NACKs for the others.
func (s *Store) verify(ctx context.Context, signed []fleet.SignedManifest) (heads []verified, refused []fleet.ManifestReport) {
	for _, sh := range signed {
		h, err := s.ofThisIncarnation(sh)
		if err == nil {
			err = s.forUs(h)
		}
		if err == nil {
			heads = append(heads, verified{h, sh})
			continue
		}
		// What an unsigned head claims is used to answer it and for nothing else.
		claim := h
		if claim.Kind == "" && len(sh.Manifest) <= maxReason && json.Unmarshal(sh.Manifest, &claim) != nil {
			claim = manifest.Head{}
		}
		if claim.Kind.Validate() != nil {
			s.options.Telemetry.Logger.WarnContext(ctx, "head refused", "err", err)
			continue
		}
		if t := s.current[claim.Kind]; t != nil && claim.Version.Compare(t.head.Version) <= 0 {
			refused = append(refused, fleet.ManifestReport{Kind: claim.Kind, Version: claim.Version, Root: claim.Root, Reason: reasonOf(err)})
			continue
		}
		refused = append(refused, s.conclude(ctx, claim, err))
	}
	slices.SortStableFunc(heads, func(a, b verified) int {
		if a.head.Kind != b.head.Kind {
			return slices.Index(fleet.ManifestKinds, a.head.Kind) - slices.Index(fleet.ManifestKinds, b.head.Kind)
		}
		return a.head.Version.Compare(b.head.Version)
	})
	return heads, refused
}

// conclude logs, counts and reports the outcome of a head: applied when err is nil.
func (s *Store) conclude(ctx context.Context, h manifest.Head, err error) fleet.ManifestReport {
	log := s.options.Telemetry.Logger.With("kind", string(h.Kind), "incarnation", h.Version.Incarnation, "generation", h.Version.Generation)
	s.metrics.applied(ctx, h.Kind, err)
	if err != nil {
		log.WarnContext(ctx, "head refused", "err", err)
		return s.report(h, reasonOf(err))
	}
	log.InfoContext(ctx, "head applied", "root", h.Root.Short())
	return s.report(h, "")
}

func (s *Store) serves(h manifest.Head) bool {
	t := s.current[h.Kind]
	return t != nil && !t.partial && t.head.Version == h.Version && t.head.Root == h.Root
}

// accept holds the order of heads: newer than what is served, and not older than what was served before the disk was damaged.
// A head that is served in part may come again.
func (s *Store) accept(h manifest.Head) error {
	if t := s.current[h.Kind]; t != nil && (!t.partial || t.head != h) {
		if err := manifest.Accept(t.head.Version, t.head.Root, h); err != nil {
			return err
		}
	}
	if f, ok := s.floor[h.Kind]; ok && (f.Version != h.Version || f.Root != h.Root) {
		return manifest.Accept(f.Version, f.Root, h)
	}
	return nil
}

// adopt loads, persists and publishes one head. When it fails nothing has changed.
func (s *Store) adopt(ctx context.Context, v verified, keys keyset, fetch Fetch) error {
	kind := v.head.Kind
	l := loader{options: s.options, keys: keys, fetch: fetch, served: s.current[kind], withdrawn: s.withdrawn}
	t, err := l.load(ctx, v.signed, v.head)
	if err != nil {
		return err
	}
	if err := t.older(s.current[kind]); err != nil {
		return err
	}
	before, beforePrevious, beforeKeys := s.current[kind], s.previous[kind], s.keys
	if before != nil && before.head != t.head {
		s.previous[kind] = before.fallback()
	}
	s.current[kind] = t
	if kind == fleet.ManifestCerts {
		s.keys = keys.only(s.neededEpochs())
	}
	if err := s.persist(); err != nil {
		s.keys = beforeKeys
		set(s.current, kind, before)
		set(s.previous, kind, beforePrevious)
		return err
	}
	s.floor[kind] = v.head
	t.succeed(before)
	s.publish()
	s.tidy(ctx)
	return nil
}

// fewBlobs is how many blobs come at least between two sweeps.
const fewBlobs = 32

// tidy removes the blobs that are not needed any more, once as many came as a share of all, or a few in a small fleet: looking
// through the blobs takes as long as to load the change of one tenant, or longer.
func (s *Store) tidy(ctx context.Context) {
	const share = 8
	if s.disk.filed.Load() < int64(max(fewBlobs, s.kept/share)) {
		return
	}
	var err error
	if s.kept, err = s.disk.sweep(s.neededBlobs); err != nil {
		s.options.Telemetry.Logger.WarnContext(ctx, "unused blobs not removed", "err", err)
	}
}

func set(m map[fleet.ManifestKind]*tree, kind fleet.ManifestKind, t *tree) {
	if t == nil {
		delete(m, kind)
		return
	}
	m[kind] = t
}

func (s *Store) persist() error { return s.disk.write(s.record(), s.neededBlobs) }

// keepNewKey stores the key of an epoch that no certificate needs yet, so that the next certificates open after a restart
// without the control plane. A key of a known epoch is replaced only by certificates that prove it: see adopt.
func (s *Store) keepNewKey(ctx context.Context, keys keyset) {
	top := keys.newest()
	if _, known := s.keys[top]; known || len(keys) == 0 {
		return
	}
	before := s.keys
	epochs := s.neededEpochs()
	epochs[top] = true
	next := s.keys.only(epochs)
	next[top] = keys[top]
	s.keys = next
	if err := s.persist(); err != nil {
		s.keys = before
		s.options.Telemetry.Logger.WarnContext(ctx, "group key not stored", "epoch", top, "err", err)
		return
	}
	s.publish() // session tickets are sealed with it from now on
}

// source takes a blob from those that came with the heads, else reads it from disk, else fetches it; what is new it verifies and stores.
func (s *Store) source(blobs [][]byte, fetch Fetch) Fetch {
	given := make(map[fleet.Digest][]byte, len(blobs))
	for _, b := range blobs {
		given[fleet.DigestOf(b)] = b
	}
	return func(ctx context.Context, d fleet.Digest) (_ []byte, err error) {
		b, ok := given[d]
		if !ok {
			if b, err = s.disk.blob(d); err == nil {
				return b, nil
			}
			if b, err = fetch(ctx, d); err != nil {
				return nil, err
			}
		}
		if len(b) > fleet.MaxBundleBytes {
			return nil, fleet.NewError(fleet.ErrTooLarge, "blob", "blob %s has %d bytes; the limit is %d", d.Short(), len(b), fleet.MaxBundleBytes)
		}
		if got := fleet.DigestOf(b); got != d {
			return nil, fleet.NewError(fleet.ErrCorrupt, "blob", "what was sent for blob %s has the digest %s", d.Short(), got.Short())
		}
		if err := s.disk.putBlob(d, b); err != nil {
			return nil, diskError{err}
		}
		return b, nil
	}
}

// diskError: the node's own disk is at fault. The head is refused, because somebody must free space, and tried again at the next poll.
type diskError struct{ err error }

func (e diskError) Error() string { return e.err.Error() }
func (e diskError) Unwrap() error { return e.err }

// reasonOf is err as the reason of a NACK: one line of limited length.
func reasonOf(err error) string {
	line := strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, err.Error())
	return strings.ToValidUTF8(line[:min(len(line), maxReason)], "")
}
