package iplist

import (
	"encoding/json"
	"hash/fnv"
	"net/netip"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Chunk sizes. Boundaries are content-defined, so adding or removing a prefix changes only the chunk that contains it.
const (
	// avgChunkPrefixes and maxChunkPrefixes are the average and maximum number of prefixes in a feed chunk.
	avgChunkPrefixes = 4_096
	maxChunkPrefixes = 8 * avgChunkPrefixes
	// avgChunkEntries and maxChunkEntries are the average and maximum number of entries in an entry chunk.
	avgChunkEntries = 64
	maxChunkEntries = 8 * avgChunkEntries
)

// maxChunkBytes is the maximum size of any chunk.
const maxChunkBytes = maxChunkPrefixes * (2 + 16)

// v6Offset is added to the length of an IPv6 prefix in a chunk. It distinguishes IPv6 from IPv4, whose lengths end at
// 32.
const v6Offset = 33

// Sort sorts prefixes in chunk order and removes duplicates.
func Sort(prefixes []netip.Prefix) []netip.Prefix {
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	return slices.Compact(prefixes)
}

// Split encodes sorted prefixes as feed chunks. Each prefix is encoded as its length in bits, the number of address
// bytes shared with the previous prefix, and the remaining bytes.
func Split(prefixes []netip.Prefix) [][]byte {
	var chunks [][]byte
	var chunk, previous []byte
	n := 0
	for i, p := range prefixes {
		address := p.Addr().AsSlice()[:(p.Bits()+7)/8]
		bits := byte(p.Bits())
		if p.Addr().Is6() {
			bits += v6Offset
		}
		shared := 0
		for shared < min(len(address), len(previous)) && address[shared] == previous[shared] {
			shared++
		}
		chunk = append(append(chunk, bits, byte(shared)), address[shared:]...)
		previous = address
		if n++; isBoundary(avgChunkPrefixes, n == maxChunkPrefixes || i == len(prefixes)-1, bits, address) {
			chunks = append(chunks, chunk)
			chunk, previous, n = nil, nil, 0
		}
	}
	return chunks
}

// isBoundary reports whether a chunk ends after the item identified by kind and text. Unless force is set, the result
// depends only on the item's hash, and is true for one in size items on average.
func isBoundary(size uint64, force bool, kind byte, text []byte) bool {
	h := fnv.New64a()
	_, _ = h.Write(append([]byte{kind}, text...)) // never fails
	return force || mix(h.Sum64())%size == 0
}

// mix is the SplitMix64 finalizer. It spreads differences in the last bytes over all bits.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// AppendPrefixes decodes a feed chunk and appends its prefixes to list. It rejects malformed or unsorted chunks.
func AppendPrefixes(list []netip.Prefix, chunk []byte) ([]netip.Prefix, error) {
	corrupt := func() ([]netip.Prefix, error) {
		return nil, fleet.NewError(fleet.ErrCorrupt, "chunk", "feed chunk is malformed or unsorted")
	}
	if len(chunk) > maxChunkBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "chunk", "chunk has %d bytes; the limit is %d",
			len(chunk), maxChunkBytes)
	}
	var address [16]byte
	var last netip.Prefix
	previousLength := 0 // length of the previous address in bytes
	for len(chunk) > 0 {
		if len(chunk) < 2 {
			return corrupt()
		}
		bits, shared := int(chunk[0]), int(chunk[1])
		size := 4
		if bits >= v6Offset {
			bits, size = bits-v6Offset, 16
		}
		length := (bits + 7) / 8
		if bits == 0 || bits > 8*size || shared > min(previousLength, length) || len(chunk) < 2+length-shared {
			return corrupt()
		}
		clear(address[shared:])
		copy(address[shared:length], chunk[2:])
		chunk, previousLength = chunk[2+length-shared:], length
		a := netip.AddrFrom16(address)
		if size == 4 {
			a = netip.AddrFrom4([4]byte(address[:4]))
		}
		p := netip.PrefixFrom(a, bits)
		if p.Masked() != p || last.IsValid() && last.Compare(p) >= 0 {
			return corrupt()
		}
		last = p
		list = append(list, p)
	}
	return list, nil
}

// SplitEntries encodes individual entries, sorted by target, as chunks.
func SplitEntries(entries []fleet.BundleEntry) ([][]byte, error) {
	var chunks [][]byte
	start := 0
	for i, e := range entries {
		if !isBoundary(avgChunkEntries, i+1-start == maxChunkEntries || i == len(entries)-1, 0, []byte(e.Target)) {
			continue
		}
		b, err := json.Marshal(entries[start : i+1])
		if err != nil {
			return nil, err
		}
		chunks = append(chunks, b)
		start = i + 1
	}
	return chunks, nil
}

func decodeEntries(chunk []byte) ([]fleet.BundleEntry, error) {
	var list []fleet.BundleEntry
	if len(chunk) > maxChunkBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "chunk", "chunk has %d bytes; the limit is %d",
			len(chunk), maxChunkBytes)
	}
	if err := fleet.DecodeStrict(chunk, &list); err != nil {
		return nil, err
	}
	for _, e := range list {
		if err := e.List.Validate(); err != nil {
			return nil, err
		}
	}
	return list, nil
}
