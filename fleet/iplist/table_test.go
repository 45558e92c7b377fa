//nolint:forbidigo // tests use seeded randomness, and a benchmark reads the clock
package iplist_test

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

var now = time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)

// store maps digests to chunks.
type store map[fleet.Digest][]byte

func (s store) put(chunks ...[]byte) (digests []fleet.Digest) {
	for _, c := range chunks {
		d := fleet.DigestOf(c)
		s[d] = c
		digests = append(digests, d)
	}
	return digests
}

func (s store) fetch(d fleet.Digest) ([]byte, error) {
	if b, ok := s[d]; ok {
		return b, nil
	}
	return nil, fleet.ErrNotFound
}

// random returns n distinct prefixes that resemble a threat feed: mostly single IPv4 addresses.
func random(r *rand.Rand, n int) []netip.Prefix {
	var list []netip.Prefix
	for len(list) < n {
		for len(list) < n {
			list = append(list, randomPrefix(r))
		}
		list = iplist.Sort(list)
	}
	return list
}

func randomPrefix(r *rand.Rand) netip.Prefix {
	if r.IntN(10) == 0 {
		a := [16]byte{0x20, 0x01}
		binary.BigEndian.PutUint32(a[2:], r.Uint32())
		return netip.PrefixFrom(netip.AddrFrom16(a), 32+16*r.IntN(3)).Masked()
	}
	var a [4]byte
	binary.BigEndian.PutUint32(a[:], r.Uint32())
	bits := 32
	if r.IntN(4) == 0 {
		bits = 16 + r.IntN(16)
	}
	return netip.PrefixFrom(netip.AddrFrom4(a), bits).Masked()
}

func TestSplit_InsertChangesOneChunk(t *testing.T) {
	list := random(rand.New(rand.NewPCG(1, 2)), 100_000)
	s := store{}
	before := s.put(iplist.Split(list)...)
	if len(before) < 10 {
		t.Fatal("only", len(before), "chunks")
	}
	more := iplist.Sort(append(slices.Clone(list), netip.MustParsePrefix("198.51.100.7/32")))
	changed, bytes := 0, 0
	for _, c := range iplist.Split(more) {
		if _, known := s[fleet.DigestOf(c)]; !known {
			changed, bytes = changed+1, bytes+len(c)
		}
	}
	if changed == 0 || changed > 2 || bytes > 200_000 {
		t.Errorf("%d chunks with %d bytes changed, want 1 or 2 small chunks", changed, bytes)
	}
	var decoded []netip.Prefix
	for _, d := range before {
		var err error
		if decoded, err = iplist.AppendPrefixes(decoded, s[d]); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(list, decoded) {
		t.Error("decoded prefixes differ from the input")
	}
}

func TestTable_MatchesLinearScan(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	small := func() netip.Prefix { // a small range, so that prefixes overlap
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, byte(r.IntN(2)), byte(r.IntN(8))}), 20+r.IntN(13)).Masked()
	}
	for range 200 {
		s, b := store{}, fleet.ListsBundle{Tenant: "acme"}
		var entries []fleet.BundleEntry
		add := func(target string) {
			e := fleet.BundleEntry{Target: target, List: fleet.IPLists[r.IntN(3)]}
			if r.IntN(2) == 0 {
				e.Until = now.Unix() + int64(r.IntN(3)-1)
			}
			entries = append(entries, e)
		}
		for range r.IntN(6) {
			add(fleet.PrefixTarget(small()))
		}
		add([]string{"country:DE", "asn:64500", "datacenter", "10.0.0.0/9"}[r.IntN(4)])
		chunks, err := iplist.SplitEntries(entries)
		if err != nil {
			t.Fatal(err)
		}
		b.Entries = s.put(chunks...)
		for range r.IntN(3) {
			list := iplist.Sort([]netip.Prefix{small(), small()})
			f := fleet.BundleFeed{
				List: fleet.IPLists[r.IntN(3)], Until: now.Unix() + int64(r.IntN(3)-1), Chunks: s.put(iplist.Split(list)...),
			}
			b.Feeds = append(b.Feeds, f)
			for _, p := range list {
				entries = append(entries, fleet.BundleEntry{Target: fleet.PrefixTarget(p), List: f.List, Until: f.Until})
			}
		}
		table, err := iplist.Load(b, nil, s.fetch)
		if err != nil {
			t.Fatal(err)
		}
		place := iplist.Place{
			Country: []string{"DE", "FR"}[r.IntN(2)], ASN: 64500 * uint32(r.IntN(2)), Datacenter: r.IntN(2) == 0,
		}
		for range 20 {
			a := netip.AddrFrom4([4]byte{10, 0, byte(r.IntN(3)), byte(r.IntN(9))})
			var want fleet.IPList
			for _, list := range slices.Backward(fleet.IPLists) {
				if slices.ContainsFunc(entries, func(e fleet.BundleEntry) bool {
					return e.List == list && (e.Until == 0 || e.Until > now.Unix()) && iplist.Covers(e.Target, a, place)
				}) {
					want = list
				}
			}
			if got := table.List(a, func(netip.Addr) iplist.Place { return place }, now); got != want {
				t.Fatalf("%s is on %q, want %q: %v", a, got, want, entries)
			}
		}
	}
}

func TestLoad_RejectsInvalidBundle(t *testing.T) {
	s := store{}
	many := make([]fleet.BundleFeed, fleet.MaxFeeds+1)
	for i := range many {
		many[i] = fleet.BundleFeed{List: fleet.ListDeny}
	}
	chunk := s.put(iplist.Split([]netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")})...)
	for name, b := range map[string]fleet.ListsBundle{
		"too many feeds":       {Feeds: many},
		"unknown list":         {Feeds: []fleet.BundleFeed{{List: "black", Chunks: chunk}}},
		"missing chunk":        {Feeds: []fleet.BundleFeed{{List: fleet.ListDeny, Chunks: []fleet.Digest{"x"}}}},
		"malformed chunk":      {Feeds: []fleet.BundleFeed{{List: fleet.ListDeny, Chunks: s.put([]byte("no prefixes"))}}},
		"invalid entry target": {Entries: s.put([]byte(`[{"t":"nowhere","l":"deny"}]`))},
		"invalid entry list":   {Entries: s.put([]byte(`[{"t":"192.0.2.1","l":"black"}]`))},
	} {
		if _, err := iplist.Load(b, nil, s.fetch); err == nil {
			t.Errorf("%s: Load succeeded, want an error", name)
		}
	}
	if got := (*iplist.Table)(nil).List(netip.MustParseAddr("192.0.2.1"), nil, now); got != "" {
		t.Errorf("nil table: got list %q, want none", got)
	}
}

func FuzzAppendPrefixes(f *testing.F) {
	for _, c := range iplist.Split(random(rand.New(rand.NewPCG(5, 6)), 50)) {
		f.Add(c)
	}
	f.Add([]byte{32, 0, 1, 2, 3, 4, 32, 4})
	f.Fuzz(func(t *testing.T, chunk []byte) {
		list, err := iplist.AppendPrefixes(nil, chunk)
		if err != nil {
			return
		}
		if !slices.Equal(list, iplist.Sort(slices.Clone(list))) {
			t.Errorf("decoded prefixes are not sorted: %v", list)
		}
		var decoded []netip.Prefix
		for _, c := range iplist.Split(list) {
			if decoded, err = iplist.AppendPrefixes(decoded, c); err != nil {
				t.Fatal(err)
			}
		}
		if !slices.Equal(list, decoded) {
			t.Errorf("round trip of %v returned %v", list, decoded)
		}
	})
}

// BenchmarkList looks up addresses among a million prefixes. Half of the addresses are listed.
func BenchmarkList(b *testing.B) {
	r := rand.New(rand.NewPCG(7, 8))
	list := random(r, fleet.MaxFeedPrefixes)
	s := store{}
	bundle := fleet.ListsBundle{Feeds: []fleet.BundleFeed{{List: fleet.ListDeny, Chunks: s.put(iplist.Split(list)...)}}}
	size := 0
	for _, c := range s {
		size += len(c)
	}
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	start := time.Now()
	table, err := iplist.Load(bundle, nil, s.fetch)
	if err != nil {
		b.Fatal(err)
	}
	elapsed := time.Since(start)
	runtime.GC()
	runtime.ReadMemStats(&after)
	addresses := make([]netip.Addr, 1<<16)
	for i := range addresses {
		addresses[i] = list[r.IntN(len(list))].Addr()
		if i%2 == 0 {
			addresses[i] = randomPrefix(r).Addr()
		}
	}
	i := 0
	for b.Loop() {
		table.List(addresses[i&(len(addresses)-1)], nil, now)
		i++
	}
	b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/1e6, "MB")
	b.ReportMetric(elapsed.Seconds(), "s-to-load")
	b.ReportMetric(float64(size)/1e6, "MB-to-send")
	runtime.KeepAlive(table)
}
