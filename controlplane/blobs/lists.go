package blobs

import (
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

// deriveLists derives the leaf for a tenant's IP lists. A tenant without lists gets an empty leaf, which trees omit.
func deriveLists(v *state.View, t fleet.TenantID) (bundle.Leaf, error) {
	b := fleet.ListsBundle{Tenant: t}
	var entries []fleet.BundleEntry
	for _, e := range v.ListEntriesOf(t) {
		entries = append(entries, fleet.BundleEntry{Target: e.Target, List: e.List, Until: fleet.UnixExpiry(e.ExpiresAt)})
	}
	chunks, err := iplist.SplitEntries(entries)
	if err != nil {
		return bundle.Leaf{}, err
	}
	var parts []bundle.Leaf
	for _, chunk := range chunks {
		parts = append(parts, bundle.NewLeaf(chunk))
		b.Entries = append(b.Entries, parts[len(parts)-1].Digest)
	}
	for _, f := range v.FeedsOf(t) {
		b.Feeds = append(b.Feeds, fleet.BundleFeed{List: f.List, Until: fleet.UnixExpiry(f.ExpiresAt), Chunks: f.Chunks})
		for _, d := range f.Chunks {
			chunk, ok := v.FeedChunk(t, f.Name, d)
			if !ok {
				return bundle.Leaf{}, fleet.NewError(fleet.ErrCorrupt, "feed", "chunk %s of feed %s is not in the state", d.Short(), f.Name)
			}
			parts = append(parts, bundle.Leaf{Digest: d, Bytes: chunk.Data})
		}
	}
	if len(entries)+len(b.Feeds) == 0 {
		return bundle.Leaf{}, nil
	}
	leaf, err := json.Marshal(b)
	if err != nil {
		return bundle.Leaf{}, fmt.Errorf("encode lists: %w", err)
	}
	return bundle.NewLeaf(leaf, parts...), nil
}
