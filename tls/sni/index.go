package sni

import (
	"crypto/tls"
	"hash/maphash"
	"math/bits"
	"strings"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/fleet"
)

// Lookup time in a large table is dominated by CPU cache misses. The index is therefore a single array with two slots
// per cache line, and each slot contains the full hash. A hit costs one miss for the slot and one for the bytes of the
// matching name. An absent name is detected without reading any name.
//
// Slots are sorted by hash (ordered linear probing). Each entry is at or after its home slot, and a search stops at the
// first greater hash.

const (
	// The load factor is 2/3.
	loadFactorDen, loadFactorNum = 3, 2
	// exactName is a bit that is set in the hashes of exact names and clear in those of wildcards.
	exactName = 1
)

// slot is a 32-byte index entry. A slot with a nil certificate is empty. Once published, its certificate can be
// replaced but never cleared.
type slot struct {
	hash        uint64
	name        string
	certificate atomic.Pointer[tls.Certificate]
}

// index is a hash table of names. Once published it is immutable, except for the certificates of existing names.
type index struct {
	seed maphash.Seed
	// homes is the number of home slots. Additional slots take the overflow from the last home slot, and the final slot
	// is always empty.
	homes uint64
	slots []slot
	names int
}

// newIndex builds an index of entries. If a name is repeated, the last entry wins.
func newIndex(entries []Entry) *index {
	homes := max(1, len(entries)*loadFactorDen/loadFactorNum)
	x := &index{seed: maphash.MakeSeed(), homes: uint64(homes), slots: make([]slot, homes+1, homes+64)}
	adviseHugePages(x.slots)
	for _, e := range entries {
		if e.Certificate != nil {
			hash, name := x.key(e.Name)
			x.put(hash, name, e.Certificate)
		}
	}
	return x
}

// key returns the hash and the string under which name is indexed.
func (x *index) key(name fleet.HostName) (uint64, string) {
	if parent, ok := strings.CutPrefix(string(name), "*."); ok {
		return x.wildcardHash(parent), parent
	}
	return x.exactHash(string(name)), string(name)
}

func (x *index) exactHash(name string) uint64 { return maphash.String(x.seed, name) | exactName }

// wildcardHash returns the hash of the wildcard "*." + parent.
func (x *index) wildcardHash(parent string) uint64 {
	return maphash.String(x.seed, parent) &^ exactName
}

// home returns the first slot that can contain hash. It is monotonic in hash.
func (x *index) home(hash uint64) int {
	high, _ := bits.Mul64(hash, x.homes)
	return int(high)
}

// put inserts a name and shifts the following entries by one, up to the next empty slot.
func (x *index) put(hash uint64, name string, c *tls.Certificate) {
	for i := x.home(hash); ; i++ {
		if i == len(x.slots)-1 {
			x.slots = append(x.slots, slot{})
		}
		s := &x.slots[i]
		existing := s.certificate.Load()
		if existing == nil || s.hash > hash || s.hash == hash && s.name == name {
			same := existing != nil && s.hash == hash && s.name == name
			s.certificate.Store(c)
			if same {
				return
			}
			s.hash, hash = hash, s.hash
			s.name, name = name, s.name
			if existing == nil {
				x.names++
				return
			}
			c = existing
		}
	}
}

// findSlot returns the slot of name, or nil if it is absent.
func (x *index) findSlot(hash uint64, name string) *slot {
	for i := x.home(hash); ; i++ {
		at := &x.slots[i]
		switch {
		case at.certificate.Load() == nil || at.hash > hash:
			return nil
		case at.hash == hash && at.name == name:
			return at
		}
	}
}

// find returns the certificate for name, or nil if it is absent.
func (x *index) find(hash uint64, name string) *tls.Certificate {
	if s := x.findSlot(hash, name); s != nil {
		return s.certificate.Load()
	}
	return nil
}

// hugePageSize is the size of a transparent huge page.
const hugePageSize = 2 << 20

// adviseHugePages advises the kernel to back the slots of a large table with huge pages, which avoids a TLB miss on
// most lookups. Errors are ignored, because they only make lookups slightly slower.
func adviseHugePages(slots []slot) {
	start := uintptr(unsafe.Pointer(unsafe.SliceData(slots)))
	skip := -start % hugePageSize
	size := uintptr(cap(slots)) * unsafe.Sizeof(slot{})
	if size < skip+hugePageSize {
		return
	}
	size = (size - skip) / hugePageSize * hugePageSize
	memory := unsafe.Slice((*byte)(unsafe.Add(unsafe.Pointer(unsafe.SliceData(slots)), skip)), size)
	_ = unix.Madvise(memory, unix.MADV_HUGEPAGE)
	_ = unix.Madvise(memory, unix.MADV_COLLAPSE) // collapse memory that the runtime already mapped with small pages
}
