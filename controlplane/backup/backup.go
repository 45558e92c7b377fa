// Package backup writes and loads state snapshots, and stores scheduled backups in a directory or an S3-compatible
// bucket.
//
// A snapshot's digest is encrypted with the KEK, which proves that a member of the cluster wrote it. Package snapshot
// defines the file format. An unavailable destination affects nothing else. The backup is retried, and the growing
// backup age raises an alert.
package backup

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/pacing"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Source is the state to snapshot and the member that takes the snapshot.
type Source struct {
	View   *state.View
	Term   uint64
	Member fleet.MemberID
	Keys   *keys.Keys
	Now    time.Time
}

// Write writes a snapshot of s without throttling. It returns fleet.ErrSealed without the KEK, which is needed to
// authenticate the file.
func Write(w io.Writer, s Source) (snapshot.Envelope, error) {
	return write(w, s, func(w io.Writer) io.Writer { return w })
}

// WriteThrottled is like Write but runs at a 25% duty cycle and stops when ctx is done.
func WriteThrottled(ctx context.Context, w io.Writer, s Source) (snapshot.Envelope, error) {
	return write(w, s, func(w io.Writer) io.Writer { return &throttledWriter{throttle{ctx: ctx}, w} })
}

// write encodes the state twice, because the envelope that precedes it contains its digest. throttle wraps the writer
// of each pass.
func write(w io.Writer, s Source, throttle func(io.Writer) io.Writer) (snapshot.Envelope, error) {
	if err := s.Keys.Check(); err != nil {
		return snapshot.Envelope{}, err
	}
	c, ok := s.View.Cluster()
	if !ok {
		return snapshot.Envelope{}, fleet.NewError(fleet.ErrUnavailable, "cluster", "member %s has no state yet", s.Member)
	}
	e := snapshot.Envelope{
		Cluster: c.ID, Incarnation: c.Incarnation, Index: s.View.Index(), Term: s.Term, Time: s.Now.UTC(),
		Member: s.Member, Software: buildinfo.Version,
	}
	seal := func(digest string) (fleet.Sealed, error) {
		return s.Keys.Sealer.Seal([]byte(digest), keyring.SnapshotAAD(c.ID))
	}
	return snapshot.Write(w, e, seal, func(w io.Writer) error { _, err := s.View.WriteTo(throttle(w)); return err })
}

// Loaded is a snapshot that was loaded into a separate in-memory store.
type Loaded struct {
	Envelope snapshot.Envelope
	State    *state.Store
	Keys     *keys.Keys
}

// Load reads a snapshot into a new store. It verifies the checksums, the state hash, and that sealer authenticates the
// snapshot and decrypts its secrets. A wrong KEK is fleet.ErrDenied.
func Load(r io.Reader, sealer keyring.Sealer) (Loaded, error) {
	e, content, err := snapshot.Open(r)
	if err != nil {
		return Loaded{}, err
	}
	digest, err := sealer.Open(e.Seal, keyring.SnapshotAAD(e.Cluster))
	if err != nil || string(digest) != e.SHA256 {
		return Loaded{}, fleet.NewError(fleet.ErrDenied, "kek_file",
			"cannot authenticate the snapshot of cluster %s, written with key %.64q at %s (wrong key-encryption "+
				"key or forged envelope): use the matching kek_file from another member or from escrow", e.Cluster,
			e.Seal.Key, e.Time.Format(time.RFC3339))
	}
	l := Loaded{Envelope: e}
	if l.State, err = state.Load(content); err != nil {
		return Loaded{}, fmt.Errorf("load snapshot (corrupt or written by a newer version): %w", err)
	}
	v := l.State.Read()
	hash, err := v.Hash()
	if err != nil {
		return Loaded{}, err
	}
	c, ok := v.Cluster()
	if hash != e.StateHash || !ok || c.ID != e.Cluster || v.Index() != e.Index || c.Incarnation != e.Incarnation {
		return Loaded{}, fleet.NewError(fleet.ErrCorrupt, "snapshot",
			"the snapshot's state does not match its envelope (hash %.12s, expected %.12s): use another snapshot "+
				"or the version that wrote it, %.40q", hash, e.StateHash, e.Software)
	}
	if err := requireKeys(sealer, e.Cluster, v.NotEncryptedWith(c.KEK()).Keys()); err != nil {
		return Loaded{}, err
	}
	l.Keys, err = keys.Open(c, sealer)
	return l, err
}

// requireKeys returns an error if sealer lacks any of the named keys. A snapshot taken during a KEK rotation has
// secrets that are still encrypted with older keys.
func requireKeys(sealer keyring.Sealer, cluster fleet.ClusterID, names []string) error {
	named, ok := sealer.(interface{ Names() []string })
	if !ok {
		return nil
	}
	for _, name := range names {
		if !slices.Contains(named.Names(), name) {
			return fleet.NewError(fleet.ErrDenied, "kek_file",
				"the snapshot of cluster %s was taken during a rotation and still needs key %.64q, which is not in "+
					"kek_file: use the matching kek_file from escrow", cluster, name)
		}
	}
	return nil
}

// Origin returns the reference to e that is stored in an incarnation record.
func Origin(e snapshot.Envelope) fleet.SnapshotOrigin {
	return fleet.SnapshotOrigin{Incarnation: e.Incarnation, Index: e.Index, Time: e.Time, StateHash: e.StateHash}
}

// throttle pauses between the reads or writes of a background backup so that requests take priority. It fails once ctx
// is done.
type throttle struct {
	ctx   context.Context //nolint:containedctx // io.Reader and io.Writer take no context
	pacer pacing.Pacer
}

func (t *throttle) pause() error {
	t.pacer.Pause(t.ctx.Done())
	return t.ctx.Err()
}

// throttledWriter pauses before each write to w.
type throttledWriter struct {
	throttle
	w io.Writer
}

// Write implements io.Writer.
func (t *throttledWriter) Write(p []byte) (int, error) {
	if err := t.pause(); err != nil {
		return 0, err
	}
	return t.w.Write(p)
}

// throttledReader pauses before each read from r.
type throttledReader struct {
	throttle
	r io.Reader
}

// Read implements io.Reader.
func (t *throttledReader) Read(p []byte) (int, error) {
	if err := t.pause(); err != nil {
		return 0, err
	}
	return t.r.Read(p)
}
