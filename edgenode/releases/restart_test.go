package releases_test

import (
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestJournal_SupervisorExitRollsBackOnlyNewRelease(t *testing.T) {
	for taken, want := range map[string]string{"1.2.0": "1.1.0", "1.0.0": "1.0.0"} {
		j := releases.Journal{Release: "1.1.0", Previous: "1.0.0", Assignment: fleet.Assignment{Release: taken}}.WithState(fleet.SupervisorCommitted, "", time.Now())
		if got := j.AfterRestart(time.Now()).Release; got != taken {
			t.Errorf("restart before the supervisor of %s was tried: release = %s", taken, got)
		}
		j.Tried = taken
		if got := j.AfterRestart(time.Now()).Release; got != want {
			t.Errorf("restart after the supervisor of %s exited: release = %q", taken, got)
		}
	}
}
