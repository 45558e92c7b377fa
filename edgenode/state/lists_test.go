package state_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestApply_FetchesOnlyChangedListChunks(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	c.apply(e, nil, c.manifest(fleet.ManifestLists, 1, oneTenant(c.lists("192.0.2.1", "198.51.100.0/24"))))
	next := c.lists("192.0.2.9", "198.51.100.0/24")
	before := len(c.fetched)
	if r := c.apply(e, nil, c.manifest(fleet.ManifestLists, 2, oneTenant(next))); len(r) != 1 || r[0].Reason != "" {
		t.Fatal(r)
	}
	fetched := c.fetched[before:]
	if !slices.Contains(fetched, next.Entries[0]) || slices.Contains(fetched, next.Feeds[0].Chunks[0]) {
		t.Errorf("fetched %v", fetched)
	}
	lists := e.Snapshot().Lists["acme"]
	for a, want := range map[string]fleet.IPList{"192.0.2.1": "", "192.0.2.9": fleet.ListDeny, "198.51.100.1": fleet.ListDeny} {
		if got := lists.List(netip.MustParseAddr(a), nil, time.Now()); got != want {
			t.Errorf("%s is on %q, want %q", a, got, want)
		}
	}
	bad := next
	bad.Feeds = []fleet.BundleFeed{{List: "black"}}
	c.apply(e, nil, c.manifest(fleet.ManifestLists, 3, oneTenant(bad)))
	if rejected := e.Rejected(); len(rejected) != 1 || rejected[0].Reason == "" {
		t.Error("unknown list was not rejected:", rejected)
	}
	if e.Snapshot().Lists["acme"] != lists {
		t.Error("rejected lists changed the served state")
	}
}
