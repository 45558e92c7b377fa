package blobs

import (
	"runtime"
	"syscall"
	"time"
)

// startCPUTimer locks the goroutine to its thread and starts measuring CPU time. The returned function must be called
// exactly once. It unlocks the thread and returns the elapsed CPU time.
func startCPUTimer() func() time.Duration {
	runtime.LockOSThread()
	before := threadTime()
	return func() time.Duration {
		defer runtime.UnlockOSThread()
		return threadTime() - before
	}
}

// threadTime returns the CPU time of the calling thread.
func threadTime() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_THREAD, &r); err != nil {
		return 0 // only fails on invalid arguments
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}
