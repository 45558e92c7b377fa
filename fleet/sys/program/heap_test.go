package program

import (
	"context"
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestPercent(t *testing.T) {
	for live, want := range map[uint64]int{
		0: 400, 20 << 20: 400, 64 << 20: 400, 128 << 20: 200, 256 << 20: 100, 8 << 30: 100,
	} {
		if got := percent(live); got != want {
			t.Errorf("percent(%d) = %d, want %d", live, got, want)
		}
	}
}

func TestTuneGC(t *testing.T) {
	current := func() uint64 {
		s := []metrics.Sample{{Name: "/gc/gogc:percent"}}
		metrics.Read(s)
		return s[0].Value.Uint64()
	}
	t.Setenv("GOGC", "")
	runtime.GC() // populate the live heap metric
	before := current()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); TuneGC(ctx) }()
	poller := testenv.Poller{Timeout: 10 * time.Second, Interval: time.Millisecond}
	if !poller.Poll(func() bool { return current() == maxPercent }) {
		t.Fatalf("GOGC is %d, want %d", current(), maxPercent)
	}
	cancel()
	<-done
	if got := current(); got != before {
		t.Errorf("GOGC after cancellation = %d, want %d", got, before)
	}
	t.Setenv("GOGC", "50")
	TuneGC(t.Context()) // returns immediately
}
