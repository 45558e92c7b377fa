package edgenode

import (
	"bytes"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// vitals say how this worker does. What the system does not tell is zero.
func (w *worker) vitals() *fleet.HealthMetrics {
	v := w.proxy.Vitals()
	var used syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &used) == nil {
		v.CPU = (time.Duration(used.Utime.Nano()) + time.Duration(used.Stime.Nano())).Seconds()
	}
	// Size and resident set, in pages.
	if b, err := os.ReadFile("/proc/self/statm"); err == nil {
		if f := bytes.Fields(b); len(f) > 1 {
			pages, _ := strconv.ParseUint(string(f[1]), 10, 64)
			v.Memory = pages * uint64(os.Getpagesize())
		}
	}
	v.Goroutines = runtime.NumGoroutine()
	return &v
}
