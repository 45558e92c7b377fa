package releases

import (
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxCrashes within crashWindow are too many: the host goes back to the release before.
	maxCrashes  = 3
	crashWindow = 10 * time.Minute
)

// Journal is what became of a host's releases. Each step is on the disk before the host takes the next one.
type Journal struct {
	// Release is the one that runs and is kept; empty is the program that the host was installed with. Previous is the other good one.
	Release  string `json:"release,omitempty"`
	Previous string `json:"previous,omitempty"`
	// Assignment is the highest that the host accepted, State how far it got with it, and since when, and why not further.
	Assignment fleet.Assignment      `json:"assignment,omitzero"`
	State      fleet.SupervisorState `json:"state,omitempty"`
	Since      time.Time             `json:"since,omitzero"`
	Reason     string                `json:"reason,omitempty"`
	// Crashes are when workers of Release ended that nobody had asked to.
	Crashes []time.Time `json:"crashes,omitempty"`
	// Tried is the release whose supervisor was started and has not proved itself yet.
	Tried string `json:"tried,omitempty"`
	// FirstTry says that the supervisor of Release never proved itself here: if it ends, that counts against the release.
	FirstTry bool `json:"first_attempt,omitempty"`
	// Withdrawn are those of the two that people list no more: they never start again.
	Withdrawn []string `json:"withdrawn,omitempty"`
	// Incarnation is the newest statement of the cluster's incarnation; nil in that of the enrolment.
	Incarnation *fleet.SignedIncarnation `json:"incarnation,omitempty"`
}

// Moved is j one step further with its assignment.
func (j Journal) Moved(state fleet.SupervisorState, reason string, now time.Time) Journal {
	j.State, j.Reason, j.Since = state, reason, now
	if next := j.Assignment.Release; state == fleet.SupervisorCommitted && j.Assignment.Kind == "" && next != j.Release {
		before := j.Release
		if next == j.Previous {
			before = "" // the fleet went back from it: it is not good
		}
		j.Release, j.Previous, j.Crashes, j.FirstTry = next, before, nil, next != j.Previous
	}
	return j
}

// Patching reports whether a patch plan is being applied to the host: that goes on when the host and the supervisor start anew.
func (j Journal) Patching() bool {
	return j.Assignment.Kind == fleet.ReleaseHostPatch && (j.State == fleet.SupervisorSwitching || j.State == fleet.SupervisorProbation)
}

// Recovered is j after the supervisor started anew. A release that had not passed its probation does not run again: it may be what
// ended the host.
func (j Journal) Recovered(now time.Time) Journal {
	if j.Patching() || j.State != fleet.SupervisorSwitching && j.State != fleet.SupervisorProbation {
		return j
	}
	return j.Moved(fleet.SupervisorReverted, fmt.Sprintf("the host or its supervisor ended while release %s was in state %s", j.Assignment.Release, j.State), now)
}

// Restarted is j after the supervisor's process began anew. A release whose own supervisor did not last is given up, or it would end the service
// of one host after the other.
func (j Journal) Restarted(now time.Time) Journal {
	if j.FirstTry && j.Tried == j.Release && j.Release != "" {
		j = j.Dropped("its supervisor, or the host, ended within a minute", now)
		j.Tried = ""
	}
	return j
}

// Crashed is j after a worker of its release ended that nobody had asked to. Too many crashes bring the release before back.
func (j Journal) Crashed(now time.Time) Journal {
	if j.Release == "" {
		return j // there is nothing to go back to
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
	return j.Dropped(fmt.Sprintf("its worker crashed %d times within %s", maxCrashes, crashWindow), now)
}

// Dropped is j without its release, for a reason: the one before is back.
func (j Journal) Dropped(reason string, now time.Time) Journal {
	reason = fmt.Sprintf("release %s is given up: %s", j.Release, reason)
	j.Release, j.Previous, j.Crashes, j.FirstTry = j.Previous, "", nil, false
	if j.State == fleet.SupervisorCommitted || j.State == "" {
		j = j.Moved(fleet.SupervisorReverted, reason, now)
	}
	return j
}

// keeps reports whether the host may still need a release.
func (j Journal) keeps(version string) bool {
	onItsWay := []fleet.SupervisorState{fleet.SupervisorStaging, fleet.SupervisorStaged, fleet.SupervisorSwitching, fleet.SupervisorProbation}
	return version == j.Release || version == j.Previous || version == j.Assignment.Release && slices.Contains(onItsWay, j.State)
}
