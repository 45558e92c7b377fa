package supervisor_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/supervisor"
)

func TestSleepUntil_FollowsClockCorrection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		wrong := func() time.Time {
			if time.Since(start) < time.Hour {
				return start.AddDate(-50, 0, 0)
			}
			return time.Now()
		}
		if !supervisor.SleepUntil(t.Context(), wrong, start.Add(30*time.Minute)) {
			t.Fatal("SleepUntil() = false, want true")
		}
		if waited := time.Since(start); waited < time.Hour || waited > 90*time.Minute {
			t.Errorf("waited %s, want 60 to 90 minutes", waited)
		}
	})
}
