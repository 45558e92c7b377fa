package bundle_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

func tenants(n int) map[fleet.TenantID][]byte {
	m := map[fleet.TenantID][]byte{}
	for i := range n {
		m[fleet.TenantID(fmt.Sprintf("t%d", i))] = fmt.Appendf(nil, "bundle %d", i)
	}
	return m
}

func fetch(t bundle.Tree) bundle.Fetch {
	return func(d fleet.Digest) ([]byte, error) {
		b, ok := t.Blobs[d]
		if !ok {
			return nil, fleet.ErrNotFound
		}
		return b, nil
	}
}

func TestTree_RoundTrip(t *testing.T) {
	for _, n := range []int{0, 1, 1000} {
		in := tenants(n)
		tree, err := bundle.Build(in)
		if err != nil {
			t.Fatal(err)
		}
		index, err := bundle.Read(tree.Root, nil, fetch(tree))
		if err != nil {
			t.Fatal(err)
		}
		got := map[fleet.TenantID][]byte{}
		for id, d := range index.Tenants {
			if got[id], err = bundle.Blob(d, fetch(tree)); err != nil {
				t.Fatal(err)
			}
		}
		if diff := cmp.Diff(in, got); diff != "" {
			t.Error(diff)
		}
	}
}

func TestBuild_ChangeReplacesThreeBlobs(t *testing.T) {
	in := tenants(1000)
	before, err := bundle.Build(in)
	if err != nil {
		t.Fatal(err)
	}
	in["t7"] = []byte("changed")
	after, err := bundle.Build(in)
	if err != nil {
		t.Fatal(err)
	}
	changed := 0
	for d := range after.Blobs {
		if _, ok := before.Blobs[d]; !ok {
			changed++
		}
	}
	if changed != 3 {
		t.Errorf("got %d changed blobs, want 3 (bundle, shard and root)", changed)
	}
}

func TestRead_FetchesOnlyChanges(t *testing.T) {
	in := tenants(1000)
	before, err := bundle.Build(in)
	if err != nil {
		t.Fatal(err)
	}
	known, err := bundle.Read(before.Root, nil, fetch(before))
	if err != nil {
		t.Fatal(err)
	}
	delete(in, "t7")
	in["t8"], in["new"] = []byte("changed"), []byte("new")
	after, err := bundle.Build(in)
	if err != nil {
		t.Fatal(err)
	}
	fetched := 0
	index, err := bundle.Read(after.Root, known, func(d fleet.Digest) ([]byte, error) {
		fetched++
		return fetch(after)(d)
	})
	if err != nil {
		t.Fatal(err)
	}
	if fetched > 4 {
		t.Errorf("fetched %d blobs, want at most 4 (root and three shards)", fetched)
	}
	want := map[fleet.TenantID]fleet.Digest{}
	for id, b := range in {
		want[id] = fleet.DigestOf(b)
	}
	if diff := cmp.Diff(want, index.Tenants); diff != "" {
		t.Error(diff)
	}
	blobs := maps.Collect(func(yield func(fleet.Digest, bool) bool) {
		for d := range index.Blobs() {
			if !yield(d, true) {
				return
			}
		}
	})
	for d := range after.Blobs {
		if !blobs[d] {
			t.Errorf("blob %s is not listed", d.Short())
		}
	}
	if len(blobs) != len(after.Blobs) {
		t.Errorf("got %d listed blobs, want %d", len(blobs), len(after.Blobs))
	}
}

func TestReadTenant(t *testing.T) {
	tree, err := bundle.Build(tenants(1000))
	if err != nil {
		t.Fatal(err)
	}
	fetched := 0
	counting := func(d fleet.Digest) ([]byte, error) {
		fetched++
		return fetch(tree)(d)
	}
	b, err := bundle.ReadTenant("t7", tree.Root, counting)
	if err != nil || !bytes.Equal(b, tenants(1000)["t7"]) || fetched != 3 {
		t.Errorf("got %q, %v with %d blobs fetched", b, err, fetched)
	}
	if b, err := bundle.ReadTenant("nobody", tree.Root, counting); b != nil || err != nil {
		t.Errorf("unknown tenant: got %q, %v, want nil", b, err)
	}
}

func TestRead_RejectsInvalidInput(t *testing.T) {
	tree, err := bundle.Build(tenants(3))
	if err != nil {
		t.Fatal(err)
	}
	corrupt := func(d fleet.Digest) ([]byte, error) {
		b := append([]byte(nil), tree.Blobs[d]...)
		b[0] ^= 1
		return b, nil
	}
	if _, err := bundle.Read(tree.Root, nil, corrupt); !errors.Is(err, fleet.ErrCorrupt) {
		t.Errorf("tampered blob: got %v, want ErrCorrupt", err)
	}
	if _, err := bundle.Read("sha256:../../etc/passwd", nil, fetch(tree)); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("malformed digest: got %v, want ErrInvalid", err)
	}
	if _, err := bundle.Build(map[fleet.TenantID][]byte{"t": make([]byte, fleet.MaxBundleBytes+1)}); !errors.Is(err,
		fleet.ErrTooLarge) {
		t.Errorf("oversized bundle: got %v, want ErrTooLarge", err)
	}
}
