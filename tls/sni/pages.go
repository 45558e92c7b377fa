package sni

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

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
