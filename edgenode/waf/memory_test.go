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
	in := testRequest{method: "POST", uri: "/orders", contentType: "application/json", body: body}.input(fleet.ModeBlock)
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

// BenchmarkLoad measures the compile time of a managed rules release, the memory of one release, and that of a second
// release during a switch. Run it alone, because reuse of memory freed by other benchmarks is not counted.
func BenchmarkLoad(b *testing.B) {
	builtIn, err := waf.BuiltIn()
	if err != nil {
		b.Fatal(err)
	}
	before := resident(b)
	e, err := waf.NewEngine(waf.Options{})
	if err != nil {
		b.Fatal(err)
	}
	one := resident(b)
	second, err := e.Load("1.0.0", builtIn)
	if err != nil {
		b.Fatal(err)
	}
	two := resident(b)
	runtime.KeepAlive(second)
	for b.Loop() {
		if _, err := e.Load("1.0.1", builtIn); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(one-before, "MB")
	b.ReportMetric(two-one, "MB-for-a-second")
}

// resident returns the resident set size in megabytes. RE2 allocates outside the Go heap.
func resident(b *testing.B) float64 {
	b.Helper()
	for range 3 { // cleanups free memory one cycle later
		runtime.GC()
	}
	debug.FreeOSMemory()
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		b.Skip("/proc is not available")
	}
	pages, err := strconv.Atoi(strings.Fields(string(text))[1])
	if err != nil {
		b.Fatal(err)
	}
	return float64(pages*os.Getpagesize()) / 1e6
}
