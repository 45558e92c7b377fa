package pacing_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/pacing"
)

func TestPacer_Pause(t *testing.T) {
	closed := make(chan struct{})
	close(closed)
	for _, tt := range []struct {
		name string
		work time.Duration
		skip bool
		stop chan struct{}
		want time.Duration
	}{
		{"pauses for three quarters of the time", 10 * time.Millisecond, false, nil, 30 * time.Millisecond},
		{"limits the pause after a long step", time.Hour, false, nil, 100 * time.Millisecond},
		{"returns when stopped", 10 * time.Millisecond, false, closed, 0},
		{"skip does not pause", 10 * time.Millisecond, true, nil, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var p pacing.Pacer
				start := time.Now()
				p.Pause(nil)
				if d := time.Since(start); d != 0 {
					t.Errorf("first pause = %v, want 0", d)
				}
				for range 3 {
					time.Sleep(tt.work)
					start = time.Now()
					if tt.skip {
						p.Skip()
					} else {
						p.Pause(tt.stop)
					}
					if d := time.Since(start); d != tt.want {
						t.Errorf("pause = %v, want %v", d, tt.want)
					}
				}
			})
		})
	}
}
