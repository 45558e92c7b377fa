package sample

import (
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// Case is a request together with all settings needed to inspect it. The edgenode binary evaluates it, because the
// control plane has no engine for the managed rules.
type Case struct {
	// Request is the request to inspect.
	Request Request `json:"request"`
	// Client is the client's IP address.
	Client string `json:"client,omitempty"`
	// Host is the protected hostname.
	Host fleet.HostName `json:"host"`
	// Mode is the host's filtering mode.
	Mode fleet.Mode `json:"mode"`
	// Source is the IP list that the client is on, if any.
	Source rules.Source `json:"source,omitempty"`
	// Policy is the host's fail policy.
	Policy fleet.FailPolicy `json:"fail_policy"`
	// Sensitivity is the host's configuration of the managed rules.
	Sensitivity fleet.Sensitivity `json:"sensitivity"`
	// Rules lists the tenant's rules.
	Rules []fleet.BundleRule `json:"rules,omitempty"`
	// Switches lists the active kill switches.
	Switches []fleet.BundleSwitch `json:"switches,omitempty"`
	// Release is the version of the managed rules in Content. If it is empty, the built-in rules are used.
	Release string `json:"release,omitempty"`
	// Content is the managed rules release, base64-encoded.
	Content []byte `json:"content,omitempty"`
}

// Result is the result of inspecting a Case.
type Result struct {
	// Outcome is passed if nothing was detected, reported if an attack was detected but forwarded, and blocked if the
	// request was rejected.
	Outcome rules.Outcome `json:"outcome" enum:"passed,reported,blocked"`
	// Reason is the reason for blocking the request.
	Reason rules.Reason `json:"reason,omitempty"`
	// Cause is the failure that triggered the fail policy.
	Cause fleet.FailCause `json:"cause,omitempty"`
	// Mode is the effective filtering mode.
	Mode fleet.Mode `json:"mode"`
	// Managed is the result of the managed rules.
	Managed ManagedVerdict `json:"managed"`
	// Findings lists the masked findings, including managed rule matches below the threshold.
	Findings []fleet.Event `json:"findings"`
}

// MergeInto merges j into the explanation of the tenant's rules for the same request.
func (j Result) MergeInto(x *rules.Explanation) {
	x.Malicious = x.Malicious || j.Managed.Score > 0 && j.Managed.Score >= j.Managed.Threshold
	if j.Outcome == rules.OutcomeBlocked || j.Outcome == rules.OutcomeReported && x.Reason != rules.BlockedPath {
		x.Outcome, x.Reason, x.Cause = j.Outcome, j.Reason, j.Cause
	}
	if j.Outcome == rules.OutcomeBlocked {
		x.Headers = x.Headers[:0] // they apply only to origin responses
	}
}

// ManagedVerdict is the result of the managed rules for a request.
type ManagedVerdict struct {
	// Release is the version of the managed rules.
	Release string `json:"release"`
	// Level is the paranoia level, from 1 to 4.
	Level int `json:"paranoia_level"`
	// Threshold is the anomaly score at which a request is malicious.
	Threshold int `json:"threshold"`
	// Score is the anomaly score of the request.
	Score int `json:"score"`
}
