// Package bundle builds and reads the content-addressed trees that manifests refer to.
//
// A tree has three levels: a root that lists up to 256 shards, shards that list tenant bundles, and one bundle per
// tenant. A change to one tenant replaces one bundle, one shard and the root. Building is deterministic, so all members
// compute the same root. The package performs no I/O. Readers supply a [Fetch] function.
package bundle

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

const format = 1

// maxIndexBytes is the maximum size of a root or shard.
const maxIndexBytes = 32 << 20

type root struct {
	// Format is the version of the tree format.
	Format int `json:"format"`
	// Shards is the digest of each shard by name.
	Shards map[string]fleet.Digest `json:"shards"`
}

type shard struct {
	// Tenants is the digest of each tenant's bundle.
	Tenants map[fleet.TenantID]fleet.Digest `json:"tenants"`
}

// Tree is a built tree. Blobs contains every blob by digest, including the root.
type Tree struct {
	Root  fleet.Digest
	Blobs map[fleet.Digest][]byte
}

// Leaf is a tenant's encoded bundle and its digest.
type Leaf struct {
	Digest fleet.Digest
	Bytes  []byte
	// Parts contains additional blobs that the bundle refers to.
	Parts []Leaf
}

// NewLeaf returns the leaf for an encoded bundle.
func NewLeaf(b []byte, parts ...Leaf) Leaf { return Leaf{fleet.DigestOf(b), b, parts} }

// Build returns the tree for the tenants' encoded bundles.
func Build(bundles map[fleet.TenantID][]byte) (Tree, error) {
	leaves := make(map[fleet.TenantID]Leaf, len(bundles))
	for tenant, b := range bundles {
		leaves[tenant] = NewLeaf(b)
	}
	return Assemble(leaves)
}

// Assemble is like Build for leaves with precomputed digests. It avoids rehashing unchanged bundles.
func Assemble(leaves map[fleet.TenantID]Leaf) (Tree, error) {
	t := Tree{Blobs: make(map[fleet.Digest][]byte, len(leaves)+2)}
	shards := map[string]shard{}
	for tenant, l := range leaves {
		if len(l.Bytes) > fleet.MaxBundleBytes {
			return Tree{}, fleet.NewError(fleet.ErrTooLarge, "bundle",
				"bundle of tenant %s has %d bytes; the limit is %d", tenant, len(l.Bytes), fleet.MaxBundleBytes)
		}
		name := shardName(tenant)
		if shards[name].Tenants == nil {
			shards[name] = shard{Tenants: map[fleet.TenantID]fleet.Digest{}}
		}
		shards[name].Tenants[tenant] = l.Digest
		t.Blobs[l.Digest] = l.Bytes
		for _, p := range l.Parts {
			t.Blobs[p.Digest] = p.Bytes
		}
	}
	r := root{Format: format, Shards: map[string]fleet.Digest{}}
	for name, m := range shards {
		b, err := json.Marshal(m) // maps are encoded in key order
		if err != nil {
			return Tree{}, fmt.Errorf("build tree: %w", err)
		}
		r.Shards[name] = t.add(b)
	}
	b, err := json.Marshal(r)
	if err != nil {
		return Tree{}, fmt.Errorf("build tree: %w", err)
	}
	t.Root = t.add(b)
	return t, nil
}

func (t Tree) add(b []byte) fleet.Digest {
	d := fleet.DigestOf(b)
	t.Blobs[d] = b
	return d
}

// shardName returns the first byte of the SHA-256 of the tenant ID, hex-encoded.
func shardName(id fleet.TenantID) string {
	sum := sha256.Sum256([]byte(id))
	return hex.EncodeToString(sum[:1])
}

// Fetch returns the blob with digest d. The result is untrusted and is verified by this package.
type Fetch func(d fleet.Digest) ([]byte, error)

// Index lists the contents of a tree. It is immutable.
type Index struct {
	Root fleet.Digest
	// Tenants maps each tenant to the digest of its bundle.
	Tenants map[fleet.TenantID]fleet.Digest
	// shards contains the decoded shards by digest.
	shards map[fleet.Digest]shard
}

// Read returns the index of the tree with root d. It reuses unchanged shards from prev, which may be nil, so a change
// to one tenant fetches only the root and one shard.
func Read(d fleet.Digest, prev *Index, fetch Fetch) (*Index, error) {
	if prev == nil {
		prev = &Index{}
	}
	if prev.Root == d && d != "" {
		return prev, nil
	}
	r, err := readRoot(d, fetch)
	if err != nil {
		return nil, err
	}
	index := &Index{
		Root: d, Tenants: make(map[fleet.TenantID]fleet.Digest, len(prev.Tenants)),
		shards: make(map[fleet.Digest]shard, len(r.Shards)),
	}
	for _, name := range slices.Sorted(maps.Keys(r.Shards)) {
		m, known := prev.shards[r.Shards[name]]
		if !known {
			if err := read(r.Shards[name], fetch, &m); err != nil {
				return nil, fmt.Errorf("read shard %s: %w", name, err)
			}
		}
		for tenant := range m.Tenants {
			if shardName(tenant) != name {
				return nil, fleet.NewError(fleet.ErrCorrupt, "manifest", "tenant %s is listed in shard %s", tenant, name)
			}
		}
		index.shards[r.Shards[name]] = m
		maps.Copy(index.Tenants, m.Tenants)
	}
	return index, nil
}

// Blobs yields the digests of the root, the shards and the bundles.
func (i *Index) Blobs() iter.Seq[fleet.Digest] {
	return func(yield func(fleet.Digest) bool) {
		if !yield(i.Root) {
			return
		}
		for d, m := range i.shards {
			if !yield(d) {
				return
			}
			for _, b := range m.Tenants {
				if !yield(b) {
					return
				}
			}
		}
	}
}

// AddedSince yields the digests of the root, shards and bundles that changed since prev.
func (i *Index) AddedSince(prev *Index) iter.Seq[fleet.Digest] {
	return func(yield func(fleet.Digest) bool) {
		if i.Root == prev.Root || !yield(i.Root) {
			return
		}
		for d, m := range i.shards {
			if _, known := prev.shards[d]; known {
				continue
			}
			if !yield(d) {
				return
			}
			for tenant, b := range m.Tenants {
				if prev.Tenants[tenant] != b && !yield(b) {
					return
				}
			}
		}
	}
}

// ReadTenant returns the bundle of one tenant in the tree with root d, or nil if the tree has none. It fetches only the
// blobs on the path to that bundle.
func ReadTenant(tenant fleet.TenantID, d fleet.Digest, fetch Fetch) ([]byte, error) {
	r, err := readRoot(d, fetch)
	if err != nil {
		return nil, err
	}
	var m shard
	if at, ok := r.Shards[shardName(tenant)]; ok {
		if err := read(at, fetch, &m); err != nil {
			return nil, fmt.Errorf("read shard %s: %w", shardName(tenant), err)
		}
	}
	b, ok := m.Tenants[tenant]
	if !ok {
		return nil, nil
	}
	raw, err := Blob(b, fetch)
	if err != nil {
		return nil, fmt.Errorf("bundle of tenant %s: %w", tenant, err)
	}
	return raw, nil
}

func readRoot(d fleet.Digest, fetch Fetch) (root, error) {
	var r root
	if err := read(d, fetch, &r); err != nil {
		return r, fmt.Errorf("read root: %w", err)
	}
	if r.Format != format {
		return r, fleet.NewError(fleet.ErrInvalid, "format", "bundle tree has format %d; this version supports %d",
			r.Format, format)
	}
	return r, nil
}

func read(d fleet.Digest, fetch Fetch, v any) error {
	b, err := Blob(d, fetch)
	if err != nil {
		return err
	}
	if len(b) > maxIndexBytes {
		return fleet.NewError(fleet.ErrTooLarge, "manifest", "tree index has %d bytes; the limit is %d",
			len(b), maxIndexBytes)
	}
	return fleet.DecodeStrict(b, v)
}

// Blob fetches the blob with digest d. It returns ErrCorrupt if the content does not match.
func Blob(d fleet.Digest, fetch Fetch) ([]byte, error) {
	if err := d.Validate(); err != nil {
		return nil, err
	}
	b, err := fetch(d)
	if err != nil {
		return nil, err
	}
	if got := fleet.DigestOf(b); got != d {
		return nil, fleet.NewError(fleet.ErrCorrupt, "blob", "blob %s has the digest %s", d.Short(), got.Short())
	}
	return b, nil
}
