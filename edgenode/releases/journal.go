package releases

import (
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxCrashes worker crashes within crashWindow trigger a rollback to the previous release.
	maxCrashes  = 3
	crashWindow = 10 * time.Minute
)

// Journal records the state of a node's releases. Each step is persisted before the next step starts.
type Journal struct {
	// Release is the committed release, or empty for the installed binary. Previous is the release to roll back to.
	Release  string `json:"release,omitempty"`
	Previous string `json:"previous,omitempty"`
	// Assignment is the latest accepted assignment. State is its progress, Since the time of the last transition, and
	// Reason the cause of any failure.
	Assignment fleet.Assignment      `json:"assignment,omitzero"`
	State      fleet.SupervisorState `json:"state,omitempty"`
	Since      time.Time             `json:"since,omitzero"`
	Reason     string                `json:"reason,omitempty"`
	// Crashes lists the times at which workers of Release exited unexpectedly.
	Crashes []time.Time `json:"crashes,omitempty"`
	// Tried is the release whose supervisor was started but is not yet marked stable.
	Tried string `json:"tried,omitempty"`
	// FirstAttempt reports that the supervisor of Release has never been stable on this node. If it exits, the release is
	// rolled back.
	FirstAttempt bool `json:"first_attempt,omitempty"`
	// Withdrawn lists which of Release and Previous were withdrawn. They are never started again.
	Withdrawn []string `json:"withdrawn,omitempty"`
	// Incarnation is the latest incarnation statement, or nil if the incarnation has not changed since enrollment.
	Incarnation *fleet.SignedIncarnation `json:"incarnation,omitempty"`
}

// WithState returns j with its assignment advanced to state.
func (j Journal) WithState(state fleet.SupervisorState, reason string, now time.Time) Journal {
	j.State, j.Reason, j.Since = state, reason, now
	if next := j.Assignment.Release; state == fleet.SupervisorCommitted && j.Assignment.Kind == "" && next != j.Release {
		previous := j.Release
		if next == j.Previous {
			previous = "" // this is a rollback, so the replaced release is not a valid fallback
		}
		j.Release, j.Previous, j.Crashes, j.FirstAttempt = next, previous, nil, next != j.Previous
	}
	return j
}

// IsPatching reports whether a patch plan is in progress. Patching continues across reboots and supervisor restarts.
func (j Journal) IsPatching() bool {
	return j.Assignment.Kind == fleet.ReleaseOSPatch && (j.State == fleet.SupervisorSwitching ||
		j.State == fleet.SupervisorProbation)
}

// AfterRecovery returns j updated for any supervisor start, including a re-exec. A release that had not passed
// probation is rolled back, because it may have caused the restart.
func (j Journal) AfterRecovery(now time.Time) Journal {
	if j.IsPatching() || j.State != fleet.SupervisorSwitching && j.State != fleet.SupervisorProbation {
		return j
	}
	return j.WithState(fleet.SupervisorReverted,
		fmt.Sprintf("the node or its supervisor stopped while release %s was in state %s",
			j.Assignment.Release, j.State), now)
}

// AfterRestart returns j updated for the start of a new supervisor process, as opposed to a re-exec. A release whose
// supervisor exited before it was stable is rolled back, so it cannot take down one node after another.
func (j Journal) AfterRestart(now time.Time) Journal {
	if j.FirstAttempt && j.Tried == j.Release && j.Release != "" {
		j = j.RolledBack("its supervisor or the node stopped within a minute", now)
		j.Tried = ""
	}
	return j
}

// AfterCrash returns j with an unexpected worker exit recorded. Too many crashes roll back the release.
func (j Journal) AfterCrash(now time.Time) Journal {
	if j.Release == "" {
		return j // there is no release to roll back to
	}
	var recent []time.Time
	for _, t := range j.Crashes {
		if age := now.Sub(t); age >= 0 && age < crashWindow {
			recent = append(recent, t)
		}
	}
	j.Crashes = append(recent, now)
	if len(j.Crashes) < maxCrashes {
		return j
	}
	return j.RolledBack(fmt.Sprintf("its worker crashed %d times within %s", maxCrashes, crashWindow), now)
}

// RolledBack returns j with the previous release restored.
func (j Journal) RolledBack(reason string, now time.Time) Journal {
	reason = fmt.Sprintf("release %s was rolled back: %s", j.Release, reason)
	j.Release, j.Previous, j.Crashes, j.FirstAttempt = j.Previous, "", nil, false
	if j.State == fleet.SupervisorCommitted || j.State == "" {
		j = j.WithState(fleet.SupervisorReverted, reason, now)
	}
	return j
}

// needs reports whether the node may still need a release.
func (j Journal) needs(version string) bool {
	inProgress := []fleet.SupervisorState{
		fleet.SupervisorStaging, fleet.SupervisorStaged, fleet.SupervisorSwitching, fleet.SupervisorProbation,
	}
	return version == j.Release || version == j.Previous ||
		version == j.Assignment.Release && slices.Contains(inProgress, j.State)
}
