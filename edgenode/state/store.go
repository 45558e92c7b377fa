package state

import (
	"context"
	"crypto/ed25519"
	"errors"
	"iter"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// Options configures a Store. All fields are required except OwnAddresses, HasGeoData, UpdatesRoot and Managed.
type Options struct {
	// Dir is the state directory. The store must be its only writer.
	Dir string
	// Node and Group select the manifests to accept.
	Node  fleet.NodeID
	Group fleet.GroupName
	// Cluster is the cluster that the node enrolled in.
	Cluster fleet.ClusterID
	// Incarnation is the cluster's incarnation at enrollment, and ManifestKeys verify its manifests. RecoveryKey
	// verifies the statements of later incarnations.
	Incarnation  uint64
	ManifestKeys []ed25519.PublicKey
	RecoveryKey  []byte
	// HPKEPrivate decrypts group key envelopes.
	HPKEPrivate []byte
	// Certificates is the table that handshakes read. The store must be its only writer.
	Certificates *sni.Table
	// OwnAddresses are the node's addresses, which are rejected as origins.
	OwnAddresses []netip.Addr
	// HasGeoData reports that the node has geo databases, which some IP list entries require.
	HasGeoData bool
	// UpdatesRoot is the TUF root metadata that verifies managed rules releases, and Managed compiles them. Without
	// them the node uses the built-in rules.
	UpdatesRoot []byte
	Managed     ManagedLoader
	Telemetry   *observability.Telemetry
}

func (o Options) validate() error {
	switch {
	case o.Dir == "":
		return fleet.Invalid("dir", "the state directory is not set")
	case len(o.ManifestKeys) == 0:
		return fleet.Invalid("manifest_keys", "no manifest verification key: enroll the node again")
	case o.Certificates == nil || o.Telemetry == nil:
		return fleet.Invalid("options", "the certificate table and telemetry are required")
	}
	return errors.Join(fleet.ValidateID("node", o.Node), fleet.ValidateID("group", o.Group))
}

// Store verifies, persists and publishes the state that a node serves. It is safe for concurrent use.
type Store struct {
	options  Options
	disk     *disk
	metrics  metrics
	snapshot atomic.Pointer[Snapshot]

	reportMu sync.Mutex
	reports  map[fleet.ManifestKind]fleet.ManifestReport
	rejected []fleet.BundleRejection

	// writeLock is held while a manifest set is applied. It guards the fields below.
	writeLock *writeLock
	keys      keyset
	// anchors are the known incarnations, with the current incarnation last.
	anchors []anchor
	current map[fleet.ManifestKind]*tree
	// previous contains the fallback trees that are retained on disk. Their bundles are not decoded.
	previous map[fleet.ManifestKind]*tree
	// published contains the trees of the current snapshot.
	published map[fleet.ManifestKind]*tree
	// floor is the highest manifest ever accepted, even if its blobs are corrupt. Older manifests are rejected.
	floor map[fleet.ManifestKind]manifest.Manifest
	// retainedBlobs is the number of blobs that the last sweep retained.
	retainedBlobs int
	// applyCount is the number of manifest sets applied.
	applyCount uint64
	// withdrawn contains the digests of releases that any manifest marked as withdrawn.
	withdrawn map[fleet.Digest]bool
	// trust is the newest verified TUF metadata, and trustBlob is the blob that stores it.
	trust     release.RulesTrust
	trustBlob fleet.Digest
}

// Open loads and publishes the last-known-good state. If that is corrupt, it uses the previous manifests or their
// intact parts, and Reports includes the failure. Open fails only if the options are invalid or the directory is
// unusable.
func Open(o Options) (*Store, error) {
	o.Incarnation = max(o.Incarnation, 1) // incarnations start at 1
	if err := o.validate(); err != nil {
		return nil, err
	}
	d, err := openDisk(o.Dir)
	if err != nil {
		return nil, err
	}
	s := &Store{
		options: o, disk: d, writeLock: newWriteLock(),
		reports: map[fleet.ManifestKind]fleet.ManifestReport{},
		keys:    keyset{},
		current: map[fleet.ManifestKind]*tree{}, previous: map[fleet.ManifestKind]*tree{},
		floor:     map[fleet.ManifestKind]manifest.Manifest{},
		withdrawn: map[fleet.Digest]bool{},
	}
	s.anchors = []anchor{{number: o.Incarnation, keys: o.ManifestKeys}}
	d.filesWritten.Store(rand.Int64N(minSweepBlobs)) // stagger sweeps across the nodes of a group
	s.metrics = newMetrics(s, o.Telemetry)
	s.restore()
	s.publish()
	return s, nil
}

// Snapshot returns the served state. It never blocks or returns nil.
func (s *Store) Snapshot() *Snapshot { return s.snapshot.Load() }

// Reports returns the ACK or NACK of the last manifest of each kind, for the heartbeat.
func (s *Store) Reports() []fleet.ManifestReport {
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	list := make([]fleet.ManifestReport, 0, len(s.reports))
	for _, kind := range fleet.ManifestKinds {
		if r, ok := s.reports[kind]; ok {
			list = append(list, r)
		}
	}
	return list
}

// report records the outcome of h. An unchanged outcome retains its timestamp, so a manifest rejected at every poll
// counts as one rejection.
func (s *Store) report(h manifest.Manifest, reason string) fleet.ManifestReport {
	r := fleet.ManifestReport{Kind: h.Kind, Version: h.Version, Root: h.Root, Reason: reason}
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	r.AppliedAt = s.reports[h.Kind].AppliedAt
	if s.reports[h.Kind] != r {
		r.AppliedAt = time.Now()
		s.reports[h.Kind] = r
	}
	return r
}

// neededBlobs yields the blobs needed after a restart, possibly with duplicates.
func (s *Store) neededBlobs(yield func(fleet.Digest) bool) {
	if s.trustBlob != "" && !yield(s.trustBlob) {
		return
	}
	for _, trees := range []map[fleet.ManifestKind]*tree{s.current, s.previous} {
		for _, t := range trees {
			for _, digests := range []iter.Seq[fleet.Digest]{
				t.blobs(), maps.Values(t.substitutes), slices.Values(t.extraBlobs), slices.Values(t.rollbackBlobs),
			} {
				for d := range digests {
					if !yield(d) {
						return
					}
				}
			}
		}
	}
}

// neededEpochs returns the group key epochs needed to decrypt the stored certificates.
func (s *Store) neededEpochs() map[uint64]bool {
	epochs := map[uint64]bool{}
	for _, t := range []*tree{s.current[fleet.ManifestCerts], s.previous[fleet.ManifestCerts]} {
		if t != nil {
			maps.Copy(epochs, t.epochs)
		}
	}
	return epochs
}

// checkAudience returns an error unless h is addressed to this node or its group.
func (s *Store) checkAudience(h manifest.Manifest) error {
	if h.Node == s.options.Node || h.Node == "" && h.Group == s.options.Group {
		return nil
	}
	return fleet.NewError(fleet.ErrDenied, "manifest",
		"the manifest is for node %q or group %q, but this is node %s in group %s", h.Node, h.Group, s.options.Node,
		s.options.Group)
}

// record returns the state to persist.
func (s *Store) record() record {
	r := record{
		Kinds: map[fleet.ManifestKind]recordKind{}, Envelopes: s.keys.envelopes(), Incarnations: s.statements(),
		Trust: s.trustBlob,
	}
	for _, kind := range slices.Sorted(slices.Values(fleet.ManifestKinds)) {
		t := s.current[kind]
		if t == nil {
			continue
		}
		k := recordKind{Current: t.signed, Substitutes: t.substitutes}
		if p := s.previous[kind]; p != nil {
			k.Previous = &p.signed
		}
		r.Kinds[kind] = k
	}
	return r
}

// writeLock is a pausable mutex that serializes state changes. While it is paused it cannot be acquired, so another
// process can use the state directory.
type writeLock struct {
	sem chan struct{}

	mu sync.Mutex
	// interrupt cancels the holder's context.
	interrupt context.CancelFunc
	paused    bool
}

func newWriteLock() *writeLock { return &writeLock{sem: make(chan struct{}, 1)} }

// acquire waits for the lock and returns false if ctx is done first. The holder must call done to release it.
func (t *writeLock) acquire(ctx context.Context) (lockCtx context.Context, done func(), ok bool) {
	select {
	case t.sem <- struct{}{}:
	case <-ctx.Done():
		return ctx, nil, false
	}
	lockCtx, cancel := context.WithCancel(ctx)
	t.mu.Lock()
	t.interrupt = cancel
	if t.paused {
		cancel()
	}
	t.mu.Unlock()
	return lockCtx, func() { cancel(); <-t.sem }, true
}

// Pause blocks until the store has stopped writing to its directory, so another process can read and modify it until
// Resume. The served state is unchanged. A manifest set that is being applied is aborted and must be offered again.
// Pause and Resume are idempotent and must be called from a single goroutine.
func (s *Store) Pause() {
	if !s.writeLock.setPaused(true) {
		return
	}
	s.writeLock.sem <- struct{}{}
}

// Resume reverses Pause.
func (s *Store) Resume() {
	if s.writeLock.setPaused(false) {
		<-s.writeLock.sem
	}
}

// setPaused sets the paused flag and reports whether it changed.
func (t *writeLock) setPaused(on bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.paused == on {
		return false
	}
	t.paused = on
	if on && t.interrupt != nil {
		t.interrupt()
	}
	return true
}

// metrics are the store's instruments.
type metrics struct {
	manifests, corruptions metric.Int64Counter
}

func newMetrics(s *Store, t *observability.Telemetry) metrics {
	t.Gauge("edgefleet_node_manifest_generation", func() []observability.Sample {
		snap := s.Snapshot()
		if snap == nil {
			return nil
		}
		samples := make([]observability.Sample, 0, len(snap.Versions))
		for kind, v := range snap.Versions {
			samples = append(samples, observability.Sample{
				Value: float64(v.Generation), Attrs: []attribute.KeyValue{attribute.String("kind", string(kind))},
			})
		}
		return samples
	})
	return metrics{
		manifests:   t.Counter("edgefleet_node_manifests_total"),
		corruptions: t.Counter("edgefleet_node_state_corrupt_total"),
	}
}

// applied counts the outcome of a manifest.
func (m metrics) applied(ctx context.Context, kind fleet.ManifestKind, err error) {
	result := "applied"
	if err != nil {
		result = "rejected"
	}
	m.manifests.Add(ctx, 1, metric.WithAttributes(attribute.String("kind", string(kind)), attribute.String("result", result)))
}

// corrupt counts stored state that could not be used.
func (m metrics) corrupt(ctx context.Context) { m.corruptions.Add(ctx, 1) }
