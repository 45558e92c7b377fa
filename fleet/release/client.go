package release

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/theupdateframework/go-tuf/v2/metadata"
	"github.com/theupdateframework/go-tuf/v2/metadata/trustedmetadata"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// Client is the node's TUF client. It persists trusted metadata in Dir, so it can verify known releases after a restart
// or while the control plane is unavailable.
type Client struct {
	// Dir is an existing directory reserved for the client.
	Dir string
	// Root is the initial root metadata, the node's trust anchor.
	Root []byte
	// Fetch downloads a file such as timestamp.json or node/1.4.2.json from an untrusted source. It must return
	// fleet.ErrNotFound for a missing file and should limit reads to MaxMetadata.
	Fetch func(ctx context.Context, name string) ([]byte, error)
	Now   func() time.Time
	// Logger reports when the trusted metadata is discarded. It defaults to slog.Default().
	Logger *slog.Logger

	mu sync.Mutex
}

// trustedState is the client's trusted metadata. It is stored in one file that is replaced atomically.
type trustedState struct {
	// InitialRoot is the digest of Client.Root. If that root changes, the state is discarded.
	InitialRoot fleet.Digest `json:"first"`
	// Root is the latest trusted root metadata.
	Root []byte `json:"root"`
	// Timestamp is the latest trusted timestamp metadata.
	Timestamp []byte `json:"timestamp,omitempty"`
	// Snapshot is the latest trusted snapshot metadata.
	Snapshot []byte `json:"snapshot,omitempty"`
	// Targets is the latest trusted targets metadata.
	Targets []byte `json:"targets,omitempty"`
	// Descriptors is the cache of fetched release descriptors that are still listed, by version.
	Descriptors map[string][]byte `json:"manifests,omitempty"`
}

// Refresh updates the trusted metadata. If the new metadata fails verification, it returns fleet.ErrDenied and retains
// the previous metadata. Other errors come from Fetch or the disk.
func (c *Client) Refresh(ctx context.Context) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer recoverAsError("metadata", &err)
	t, err := c.load()
	if err != nil {
		return err
	}
	set, err := trustedmetadata.New(t.Root)
	if err != nil {
		return rejectionError("the initial root", err)
	}
	set.RefTime = c.Now().UTC()
	if err := c.updateRoot(ctx, set, &t); err != nil {
		return err
	}
	next := t
	for _, step := range []func(context.Context, *trustedmetadata.TrustedMetadata, *trustedState) error{
		c.updateTimestamp, c.updateSnapshot, c.updateTargets,
	} {
		if err := step(ctx, set, &next); err != nil {
			return err
		}
	}
	for version, b := range next.Descriptors {
		if _, err := verifyDescriptor(set.Targets[metadata.TARGETS].Signed, version, b); err != nil {
			delete(next.Descriptors, version) // withdrawn
		}
	}
	return c.save(next)
}

// updateRoot follows the chain of root metadata to the latest version. It saves each root immediately, so key
// revocations persist even if a later step fails.
func (c *Client) updateRoot(ctx context.Context, set *trustedmetadata.TrustedMetadata, t *trustedState) error {
	for range MaxRoots {
		name := RootName(set.Root.Signed.Version + 1)
		b, err := c.fetch(ctx, name)
		if errors.Is(err, fleet.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := set.UpdateRoot(b); err != nil {
			return rejectionError(name, err)
		}
		t.Root = b
		if err := c.save(*t); err != nil {
			return err
		}
	}
	return nil
}

func (c *Client) updateTimestamp(ctx context.Context, set *trustedmetadata.TrustedMetadata, t *trustedState) error {
	if t.Timestamp != nil {
		// an expired timestamp still prevents rollback, unless its key was revoked
		_, _ = set.UpdateTimestamp(t.Timestamp)
	}
	b, err := c.fetch(ctx, TimestampName)
	if err != nil {
		return err
	}
	_, err = set.UpdateTimestamp(b)
	if same := new(metadata.ErrEqualVersionNumber); errors.As(err, &same) {
		if set.Timestamp.Signed.IsExpired(set.RefTime) {
			return expiredError(TimestampName, set.Timestamp.Signed.Expires)
		}
		return nil
	}
	if err != nil {
		return rejectionError(TimestampName, err)
	}
	t.Timestamp = b
	return c.checkNotFuture(TimestampName,
		max(set.Timestamp.Signed.Version, set.Timestamp.Signed.Meta["snapshot.json"].Version))
}

// checkNotFuture rejects a version that is too far in the future, which would be a fast-forward attack.
func (c *Client) checkNotFuture(name string, version int64) error {
	if at := time.Unix(version, 0); at.After(c.Now().Add(maxVersionSkew)) {
		return fleet.NewError(fleet.ErrDenied, name,
			"%s is rejected: its version %d is from the future; this is a fast-forward attack, or the node's clock is behind",
			name, version)
	}
	return nil
}

func (c *Client) updateSnapshot(ctx context.Context, set *trustedmetadata.TrustedMetadata, t *trustedState) error {
	if t.Snapshot != nil {
		if _, err := set.UpdateSnapshot(t.Snapshot, true); err == nil {
			return nil
		}
	}
	name := SnapshotName(set.Timestamp.Signed.Meta["snapshot.json"].Version)
	b, err := c.fetch(ctx, name)
	if err != nil {
		return err
	}
	if _, err := set.UpdateSnapshot(b, false); err != nil {
		return rejectionError(name, err)
	}
	t.Snapshot = b
	return nil
}

func (c *Client) updateTargets(ctx context.Context, set *trustedmetadata.TrustedMetadata, t *trustedState) error {
	name := TargetsName(set.Snapshot.Signed.Meta["targets.json"].Version)
	if t.Targets != nil {
		if _, err := set.UpdateTargets(t.Targets); err == nil {
			return nil
		}
		// Targets are signed only offline, so their version cannot be fast-forwarded. Reject an older version even
		// after an online key rotation has discarded the timestamp and snapshot. Otherwise, a withdrawn release could
		// be restored.
		previous, err := parseMetadata(metadata.Targets(set.RefTime), "targets.json", t.Targets)
		if err != nil {
			return err
		}
		if now := set.Snapshot.Signed.Meta["targets.json"].Version; now < previous.Signed.Version {
			return rejectionError(name, &metadata.ErrBadVersionNumber{
				Msg: fmt.Sprintf("version %d is already trusted", previous.Signed.Version),
			})
		}
	}
	b, err := c.fetch(ctx, name)
	if err != nil {
		return err
	}
	if _, err := set.UpdateTargets(b); err != nil {
		return rejectionError(name, err)
	}
	t.Targets = b
	return nil
}

// Release returns the descriptor of a release and its digest, as of the last Refresh. It returns fleet.ErrDenied if the
// release was never signed or was withdrawn. A cached descriptor is returned even if the metadata has expired, but a
// new descriptor requires current metadata.
func (c *Client) Release(ctx context.Context, version string) (n fleet.NodeRelease, d fleet.Digest, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer recoverAsError("metadata", &err)
	t, err := c.load()
	if err != nil {
		return n, "", err
	}
	if t.Targets == nil {
		return n, "", fleet.NewError(fleet.ErrDenied, "version", "this node has no trusted release metadata yet")
	}
	targets, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", t.Targets)
	if err != nil {
		return n, "", err
	}
	b, cached := t.Descriptors[version]
	if !cached {
		name := DescriptorName(version)
		if _, listed := targets.Signed.Targets[name]; listed {
			if err := c.checkFresh(t); err != nil {
				return n, "", err
			}
			if b, err = c.fetch(ctx, name); err != nil {
				return n, "", err
			}
		}
	}
	if n, err = verifyDescriptor(targets.Signed, version, b); err != nil {
		return n, "", err
	}
	if !cached {
		if t.Descriptors == nil {
			t.Descriptors = map[string][]byte{}
		}
		t.Descriptors[version] = b
		err = c.save(t)
	}
	return n, fleet.DigestOf(b), err
}

// CheckFresh returns fleet.ErrDenied if the trusted metadata is missing or has expired, in which case releases may have
// been withdrawn.
func (c *Client) CheckFresh() (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer recoverAsError("metadata", &err)
	t, err := c.load()
	if err != nil {
		return err
	}
	return c.checkFresh(t)
}

func (c *Client) checkFresh(t trustedState) error {
	if t.Timestamp == nil || t.Targets == nil {
		return fleet.NewError(fleet.ErrDenied, "version", "this node has no trusted release metadata yet")
	}
	ts, err := parseMetadata(metadata.Timestamp(time.Time{}), TimestampName, t.Timestamp)
	if err != nil {
		return err
	}
	if ts.Signed.IsExpired(c.Now()) {
		return expiredError(TimestampName, ts.Signed.Expires)
	}
	targets, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", t.Targets)
	if err != nil {
		return err
	}
	if targets.Signed.IsExpired(c.Now()) {
		return expiredError("targets.json", targets.Signed.Expires)
	}
	return nil
}

func (c *Client) fetch(ctx context.Context, name string) ([]byte, error) {
	b, err := c.Fetch(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("fetch %s: %w", name, err)
	}
	if len(b) > MaxMetadata {
		return nil, fleet.NewError(fleet.ErrDenied, name, "%s has %d bytes; the limit is %d", name, len(b), MaxMetadata)
	}
	return b, nil
}

func (c *Client) path() string { return filepath.Join(c.Dir, "trusted.json") }

// load reads the trusted state. It starts over from c.Root if the file is missing or corrupt or c.Root has changed.
func (c *Client) load() (trustedState, error) {
	initial := trustedState{InitialRoot: fleet.DigestOf(c.Root), Root: c.Root}
	b, err := os.ReadFile(c.path())
	if errors.Is(err, fs.ErrNotExist) {
		return initial, nil
	}
	if err != nil {
		return initial, fmt.Errorf("read trusted TUF metadata: %w", err)
	}
	var t trustedState
	log := cmp.Or(c.Logger, slog.Default())
	if err := fleet.DecodeStrict(b, &t); err != nil {
		log.Error("trusted TUF metadata is corrupt, restarting from the initial root without rollback protection",
			"file", c.path(), "err", err)
		return initial, nil
	}
	if t.InitialRoot != initial.InitialRoot {
		log.Warn("initial root has changed, discarding trusted TUF metadata", "file", c.path())
		return initial, nil
	}
	return t, nil
}

func (c *Client) save(t trustedState) error {
	b, err := json.Marshal(t)
	if err != nil {
		return fmt.Errorf("save trusted TUF metadata: %w", err)
	}
	if err := atomicfile.Write(c.path(), b, 0o600); err != nil {
		return fmt.Errorf("save trusted TUF metadata: %w", err)
	}
	return nil
}
