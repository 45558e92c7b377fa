package waf_test

import (
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

// Inspecting many arguments must not fill Coraza's transformation cache (see limitCache). The test is not parallel,
// because it measures the heap of the whole process.
func TestEngine_ManyArgumentsUseLimitedMemory(t *testing.T) {
	const limitMB = 10
	e := newEngine(t)
	body := "[" + strings.Repeat(`"Blue cotton shirt",`, 500) + `"1' OR 1=1--"]`
	in := sent{method: "POST", uri: "/orders", contentType: "application/json", body: body}.input(fleet.ModeBlock)
	runtime.GC()
	before := liveHeapMB()
	// With no collection in between, the one in liveHeapMB still finds the transaction in Coraza's pool.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	if d := e.Inspect(t.Context(), in); !d.Block {
		t.Errorf("attack in the last argument: got %+v, want it blocked", d)
	}
	if got := liveHeapMB() - before; got > limitMB {
		t.Errorf("memory held after the inspection: got %.0f MB, want at most %d", got, limitMB)
	}
}

func liveHeapMB() float64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc) / 1e6
}

// BenchmarkLoad is how long a release of the managed rules takes to compile, and what the process holds for one, which judges at
// every paranoia level, and for a second, as while one release takes the place of another. Run it alone: what other
// benchmarks gave back to the process would not be counted.
func BenchmarkLoad(b *testing.B) {
	linked, err := waf.BuiltIn()
	if err != nil {
		b.Fatal(err)
	}
	before := resident(b)
	e, err := waf.NewEngine(waf.Options{})
	if err != nil {
		b.Fatal(err)
	}
	one := resident(b)
	second, err := e.Load("1.0.0", linked)
	if err != nil {
		b.Fatal(err)
	}
	two := resident(b)
	runtime.KeepAlive(second)
	for b.Loop() {
		if _, err := e.Load("1.0.1", linked); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(one-before, "MB")
	b.ReportMetric(two-one, "MB-for-a-second")
}

// resident is the memory of the process in megabytes: that of the regular expressions is not on Go's heap.
func resident(b *testing.B) float64 {
	b.Helper()
	for range 3 { // what is freed by a cleanup is gone after the next
		runtime.GC()
	}
	debug.FreeOSMemory()
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		b.Skip("no /proc here")
	}
	pages, err := strconv.Atoi(strings.Fields(string(text))[1])
	if err != nil {
		b.Fatal(err)
	}
	return float64(pages*os.Getpagesize()) / 1e6
}
