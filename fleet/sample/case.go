package sample

import (
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// Case is a request with all that is set for it, as 'edgenode inspect' takes it: the control plane has no engine for the
// managed rules.
type Case struct {
	Request     Request              `json:"request"`
	Client      string               `json:"client,omitempty"`
	Host        fleet.HostName       `json:"host"`
	Mode        fleet.Mode           `json:"mode"`
	Source      rules.Source         `json:"source,omitempty"`
	Policy      fleet.FailPolicy     `json:"fail_policy"`
	Sensitivity fleet.Sensitivity    `json:"sensitivity"`
	Rules       []fleet.BundleRule   `json:"rules,omitempty"`
	Switches    []fleet.BundleSwitch `json:"switches,omitempty"`
	// Release is the version of the managed rules in Content; without it they are those of the program.
	Release string `json:"release,omitempty"`
	Content []byte `json:"content,omitempty"`
}

// Judgement is how a case was judged.
type Judgement struct {
	Outcome rules.Outcome   `json:"outcome" enum:"passed,reported,blocked"`
	Reason  rules.Reason    `json:"reason,omitempty"`
	Cause   fleet.FailCause `json:"cause,omitempty"`
	Mode    fleet.Mode      `json:"mode"`
	Managed ManagedVerdict  `json:"managed"`
	// Findings are masked, as events are. Those of managed rules are here also when they do not reach the threshold.
	Findings []fleet.Event `json:"findings"`
}

// Complete adds j to what a tenant's own rules say of the same request.
func (j Judgement) Complete(x *rules.Explanation) {
	x.Malicious = x.Malicious || j.Managed.Score > 0 && j.Managed.Score >= j.Managed.Threshold
	if j.Outcome == rules.OutcomeBlocked || j.Outcome == rules.OutcomeReported && x.Reason != rules.BlockedPath {
		x.Outcome, x.Reason, x.Cause = j.Outcome, j.Reason, j.Cause
	}
	if j.Outcome == rules.OutcomeBlocked {
		x.Headers = x.Headers[:0] // they are for what the origin answers
	}
}

// ManagedVerdict is how the managed rules judged a request.
type ManagedVerdict struct {
	// Release is the version of the rules.
	Release string `json:"release"`
	// Level is the paranoia level; the request is malicious from a score of Threshold.
	Level     int `json:"paranoia_level"`
	Threshold int `json:"threshold"`
	Score     int `json:"score"`
}
