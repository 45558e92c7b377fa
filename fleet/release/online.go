package release

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/theupdateframework/go-tuf/v2/metadata"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// OnlineLifetime is the validity period of snapshot and timestamp metadata.
	OnlineLifetime = 3 * 24 * time.Hour
	// RenewAfter is the age at which the control plane re-signs that metadata.
	RenewAfter = 24 * time.Hour
	// maxVersionSkew is how far the version of online metadata may be ahead of the node's clock.
	maxVersionSkew = 24 * time.Hour
)

// OnlineMetadata is the snapshot and timestamp metadata that identify the latest version of a repository.
//
// Its version is the Unix time of signing. A restored control plane therefore continues above the versions that nodes
// have seen, and nodes can detect a fast-forward attack with a stolen online key.
type OnlineMetadata struct {
	// Version is the version of both files: the time of signing in Unix seconds.
	Version int64 `json:"version"`
	// Snapshot is the signed TUF snapshot metadata.
	Snapshot []byte `json:"snapshot"`
	// Timestamp is the signed TUF timestamp metadata.
	Timestamp []byte `json:"timestamp"`
}

// NeedsRenewal reports whether o must be re-signed at now.
func (o OnlineMetadata) NeedsRenewal(now time.Time) bool {
	return now.Unix() >= o.Version+int64(RenewAfter/time.Second)
}

// SignOnline returns online metadata for r with a version above that of previous. It signs with each key that the
// latest root authorizes, and returns ErrDenied if there is none.
func (r Repository) SignOnline(previous OnlineMetadata, keys []ed25519.PrivateKey, now time.Time) (OnlineMetadata, error) {
	n := int64(len(r.Roots))
	if n == 0 {
		return OnlineMetadata{}, fleet.Invalid("roots", "there is no root metadata yet")
	}
	root, err := parseMetadata(metadata.Root(now), RootName(n), r.Roots[n-1])
	if err != nil {
		return OnlineMetadata{}, err
	}
	targets, err := parseMetadata(metadata.Targets(now), "targets.json", r.Targets)
	if err != nil {
		return OnlineMetadata{}, err
	}
	o := OnlineMetadata{Version: max(previous.Version+1, now.Unix())}
	expires := now.Add(OnlineLifetime).UTC().Truncate(time.Second)
	snapshot := metadata.Snapshot(expires)
	snapshot.Signed.Version = o.Version
	snapshot.Signed.Meta["targets.json"] = metaFile(targets.Signed.Version, r.Targets)
	if o.Snapshot, err = signOnline(snapshot, root.Signed.Roles[metadata.SNAPSHOT], keys); err != nil {
		return OnlineMetadata{}, err
	}
	timestamp := metadata.Timestamp(expires)
	timestamp.Signed.Version = o.Version
	timestamp.Signed.Meta["snapshot.json"] = metaFile(o.Version, o.Snapshot)
	o.Timestamp, err = signOnline(timestamp, root.Signed.Roles[metadata.TIMESTAMP], keys)
	return o, err
}

func metaFile(version int64, b []byte) *metadata.MetaFiles {
	sum := sha256.Sum256(b)
	return &metadata.MetaFiles{Version: version, Length: int64(len(b)), Hashes: metadata.Hashes{"sha256": sum[:]}}
}

func signOnline[T metadata.Roles](
	m *metadata.Metadata[T], role *metadata.Role, keys []ed25519.PrivateKey,
) (b []byte, err error) {
	for _, k := range keys {
		pub, _ := k.Public().(ed25519.PublicKey)
		id, err := tufKeyID(pub)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(role.KeyIDs, id) {
			continue
		}
		if b, err = signMetadata(m, id, k); err != nil {
			return nil, fmt.Errorf("sign online metadata: %w", err)
		}
	}
	if b == nil {
		return nil, fleet.NewError(fleet.ErrDenied, "online",
			"the root metadata lists no online key of this control plane: pass the output of 'fleetctl release "+
				"key online' to 'fleetctl release key rotate --online'")
	}
	return b, nil
}

// Files returns the files that nodes download, by name.
func (r Repository) Files(o OnlineMetadata) map[string][]byte {
	files := map[string][]byte{TimestampName: o.Timestamp, SnapshotName(o.Version): o.Snapshot}
	for i, b := range r.Roots {
		files[RootName(int64(i)+1)] = b
	}
	if t, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", r.Targets); err == nil {
		files[TargetsName(t.Signed.Version)] = r.Targets
	}
	for version, b := range r.Descriptors {
		files[DescriptorName(version)] = b
	}
	for name, b := range r.Plans {
		files[PlanName(name)] = b
	}
	return files
}
