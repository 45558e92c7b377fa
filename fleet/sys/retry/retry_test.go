package retry_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

func TestSleep(t *testing.T) {
	for _, tc := range []struct {
		name             string
		timeout, elapsed time.Duration
		want             bool
	}{
		{"completes", time.Hour, time.Minute, true},
		{"interrupted", time.Second, time.Second, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
				defer cancel()
				start := time.Now()
				if got := retry.Sleep(ctx, time.Minute); got != tc.want {
					t.Errorf("Sleep = %t, want %t", got, tc.want)
				}
				if got := time.Since(start); got != tc.elapsed {
					t.Errorf("slept for %s, want %s", got, tc.elapsed)
				}
			})
		})
	}
}

func TestJitter_CoversRange(t *testing.T) {
	shortest, longest := time.Hour, time.Duration(0)
	for range 10000 {
		d := retry.Jitter(time.Second, 0.5, 1.5)
		shortest, longest = min(shortest, d), max(longest, d)
	}
	if shortest < 500*time.Millisecond || shortest > 550*time.Millisecond {
		t.Errorf("shortest delay = %s, want just above 500ms", shortest)
	}
	if longest < 1450*time.Millisecond || longest > 1500*time.Millisecond {
		t.Errorf("longest delay = %s, want just below 1.5s", longest)
	}
}

func TestBackoff_DoublesUpToLimitAndResets(t *testing.T) {
	b := retry.NewBackoff(time.Second, 5*time.Second)
	for range 2 {
		for i, want := range []time.Duration{
			time.Second, 2 * time.Second, 4 * time.Second, 5 * time.Second, 5 * time.Second,
		} {
			if got := b.Next(); got != want {
				t.Errorf("delay %d = %s, want %s", i, got, want)
			}
		}
		b.Reset()
	}
}

func TestBackoff_Wait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		waits := 0
		for b := retry.NewBackoff(time.Second, time.Minute); b.Wait(ctx); {
			waits++
		}
		if waits != 3 { // 1s + 2s + 4s
			t.Errorf("completed %d waits, want 3", waits)
		}
	})
}
