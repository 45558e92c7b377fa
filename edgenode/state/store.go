package state

import (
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

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// Options configure a Store. All fields but OwnAddresses, KnowsPlaces, Releases and Managed are required.
type Options struct {
	// Dir is the state directory; the store is its only writer.
	Dir string
	// Node and Group are whose heads are accepted.
	Node  fleet.NodeID
	Group fleet.GroupName
	// Cluster is the cluster that the node enrolled in.
	Cluster fleet.ClusterID
	// Incarnation was the cluster's at enrolment, and HeadKeys verify its heads; RecoveryKey verifies the statement of a
	// later one.
	Incarnation uint64
	HeadKeys    []ed25519.PublicKey
	RecoveryKey []byte
	// HPKEPrivate opens the group key's envelope.
	HPKEPrivate []byte
	// Certificates is the table that handshakes read; the store is its only writer.
	Certificates *sni.Table
	// OwnAddresses are refused as origins.
	OwnAddresses []netip.Addr
	// KnowsPlaces: the node can tell countries and the like, which IP lists may name.
	KnowsPlaces bool
	// Releases says who may release managed rules, Managed compiles them. Without them the node runs those of its program.
	Releases  release.Trust
	Managed   ManagedLoader
	Telemetry *observability.Telemetry
}

func (o Options) validate() error {
	switch {
	case o.Dir == "":
		return fleet.Invalid("dir", "the state directory is not set")
	case len(o.HeadKeys) == 0:
		return fleet.Invalid("manifest_keys", "there is no key to verify heads with: enrol the node again")
	case o.Certificates == nil || o.Telemetry == nil:
		return fleet.Invalid("options", "the certificate table and telemetry are required")
	}
	return errors.Join(fleet.ValidateID("node", o.Node), fleet.ValidateID("group", o.Group))
}

// Store verifies, keeps and publishes what a node serves. All methods may be called at once.
type Store struct {
	options  Options
	disk     *disk
	metrics  metrics
	snapshot atomic.Pointer[Snapshot]

	reportMu sync.Mutex
	reports  map[fleet.ManifestKind]fleet.ManifestReport
	refused  []fleet.BundleRejection

	// turn is taken while a head set is applied. The fields below belong to its holder.
	turn *turn
	keys keyset
	// anchors are the incarnations that are known, the current one last.
	anchors []anchor
	current map[fleet.ManifestKind]*tree
	// previous is kept on disk to fall back to; its bundles are not decoded.
	previous map[fleet.ManifestKind]*tree
	// published are the trees that the snapshot was made of.
	published map[fleet.ManifestKind]*tree
	// floor is the highest head ever accepted, although its blobs may be damaged: nothing older is accepted.
	floor map[fleet.ManifestKind]manifest.Head
	// kept is how many blobs were needed when the others were removed last.
	kept int
	// sets counts the head sets that were applied.
	sets uint64
	// withdrawn are the contents of releases that heads called withdrawn.
	withdrawn map[fleet.Digest]bool
}

// Open loads the last-known-good state and serves it at once. Damaged state is never a reason not to start: the previous
// heads are used instead, or what is whole of them, and Reports says so. It fails only when the directory cannot be used.
func Open(o Options) (*Store, error) {
	o.Incarnation = max(o.Incarnation, 1) // which they count from
	if err := o.validate(); err != nil {
		return nil, err
	}
	d, err := openDisk(o.Dir)
	if err != nil {
		return nil, err
	}
	s := &Store{
		options: o, disk: d, turn: newTurn(),
		reports: map[fleet.ManifestKind]fleet.ManifestReport{},
		keys:    keyset{},
		current: map[fleet.ManifestKind]*tree{}, previous: map[fleet.ManifestKind]*tree{}, floor: map[fleet.ManifestKind]manifest.Head{},
		withdrawn: map[fleet.Digest]bool{},
	}
	s.anchors = []anchor{{number: o.Incarnation, keys: o.HeadKeys}}
	d.filed.Store(rand.Int64N(fewBlobs)) // so that not all nodes of a group sweep at the same change
	s.metrics = newMetrics(s, o.Telemetry)
	s.restore()
	s.publish()
	return s, nil
}

// Snapshot is what is served now; it never waits and is never nil.
func (s *Store) Snapshot() *Snapshot { return s.snapshot.Load() }

// Reports are the ACK or NACK of the last head of each kind, for the heartbeat.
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

// report stores r unless it repeats what is there: a head that is refused at each poll is one refusal with one time.
func (s *Store) report(h manifest.Head, reason string) fleet.ManifestReport {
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

// neededBlobs yields the blobs of everything that may be served after a restart, some more than once.
func (s *Store) neededBlobs(yield func(fleet.Digest) bool) {
	for _, trees := range []map[fleet.ManifestKind]*tree{s.current, s.previous} {
		for _, t := range trees {
			for _, some := range []iter.Seq[fleet.Digest]{t.blobs(), maps.Values(t.kept), slices.Values(t.parts), slices.Values(t.spare)} {
				for d := range some {
					if !yield(d) {
						return
					}
				}
			}
		}
	}
}

// neededEpochs are the group keys without which the certificates on disk do not open.
func (s *Store) neededEpochs() map[uint64]bool {
	epochs := map[uint64]bool{}
	for _, t := range []*tree{s.current[fleet.ManifestCerts], s.previous[fleet.ManifestCerts]} {
		if t != nil {
			maps.Copy(epochs, t.epochs)
		}
	}
	return epochs
}

// forUs reports whether h is meant for this node.
func (s *Store) forUs(h manifest.Head) error {
	if h.Node == s.options.Node || h.Node == "" && h.Group == s.options.Group {
		return nil
	}
	return fleet.NewError(fleet.ErrDenied, "head", "the head is for node %q or group %q, this is node %s of group %s", h.Node, h.Group, s.options.Node, s.options.Group)
}

// record is what goes to disk.
func (s *Store) record() record {
	r := record{Kinds: map[fleet.ManifestKind]recordKind{}, Envelopes: s.keys.envelopes(), Incarnations: s.statements()}
	for _, kind := range slices.Sorted(slices.Values(fleet.ManifestKinds)) {
		t := s.current[kind]
		if t == nil {
			continue
		}
		k := recordKind{Current: t.signed, Kept: t.kept}
		if p := s.previous[kind]; p != nil {
			k.Previous = &p.signed
		}
		r.Kinds[kind] = k
	}
	return r
}
