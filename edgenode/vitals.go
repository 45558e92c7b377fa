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

// healthMetrics returns the worker's health metrics. Values that the operating system does not provide are zero.
func (w *worker) healthMetrics() *fleet.HealthMetrics {
	v := w.proxy.HealthMetrics()
	var rusage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &rusage) == nil {
		v.CPU = (time.Duration(rusage.Utime.Nano()) + time.Duration(rusage.Stime.Nano())).Seconds()
	}
	// The first two fields are the total and resident size, in pages.
	if b, err := os.ReadFile("/proc/self/statm"); err == nil {
		if f := bytes.Fields(b); len(f) > 1 {
			pages, _ := strconv.ParseUint(string(f[1]), 10, 64)
			v.Memory = pages * uint64(os.Getpagesize())
		}
	}
	v.Goroutines = runtime.NumGoroutine()
	return &v
}
