package hoststate

import (
	"fmt"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Problem encodes an order's problem as a reason code, an observation and an optional required action.
func Problem(reason, observation, action string) string {
	observation = strings.ReplaceAll(observation, "\n", " ")
	if action == "" {
		return reason + ": " + observation
	}
	return reason + ": " + observation + "\n" + action
}

// problemCondition decodes the problem of o, as encoded by Problem.
func problemCondition(o fleet.Order) fleet.Condition {
	reason, text, ok := strings.Cut(o.Problem, ": ")
	if !ok {
		reason, text = fleet.ReasonCAUnavailable, o.Problem
	}
	c := fleet.Condition{Reason: reason, NextCheck: o.NextAttempt}
	c.Message, c.Action, _ = strings.Cut(text, "\n")
	if c.Action == "" && reason == fleet.ReasonCAAForbidden {
		c.Action = fmt.Sprintf("allow the CA in the CAA records of %s", o.Host)
	}
	if c.Action == "" && reason == fleet.ReasonCARejected {
		c.Action = fmt.Sprintf("check the DNS records of %s", o.Host)
	}
	return c
}

// IsWaitingForCA reports whether o is waiting for an unavailable or rate-limiting CA. In that case, a fix by the
// customer does not allow an earlier retry.
func IsWaitingForCA(o fleet.Order) bool {
	reason := problemCondition(o).Reason
	return o.Problem != "" && (reason == fleet.ReasonCARateLimited || reason == fleet.ReasonCAUnavailable)
}

// isPreflightProblem reports whether a problem was found before any request to the CA.
func isPreflightProblem(problem string) bool {
	reason, _, _ := strings.Cut(problem, ": ")
	m, ok := Lookup(reason)
	return ok && m.Preflight
}

// certificateCondition computes the certificate condition.
func certificateCondition(f Facts, verified bool) fleet.Condition {
	if c, ok := unmanagedCondition(f, verified); ok {
		return c
	}
	switch {
	case f.Cert == nil && f.Order == nil:
		return fleet.Condition{
			State: fleet.ConditionWaiting, Message: "the certificate will be ordered once the DNS records are in place",
		}
	case f.Cert == nil && f.Order.Attempts == 0 && f.Order.Problem == "":
		return fleet.Condition{
			State:     fleet.ConditionWaiting,
			Message:   fmt.Sprintf("the certificate is being ordered with %s", f.Order.Challenge),
			NextCheck: f.Order.NextAttempt,
		}
	case f.Cert == nil:
		c := problemCondition(*f.Order)
		c.State = fleet.ConditionFalse
		return c
	case !f.Now.Before(f.Cert.NotAfter):
		c := fleet.Condition{State: fleet.ConditionFalse, Reason: fleet.ReasonRenewalBlocked, Message: expiredMessage(f.Cert)}
		if f.Order != nil {
			p := problemCondition(*f.Order)
			c.Message, c.Action, c.NextCheck = strings.TrimSuffix(c.Message+"; "+p.Message, "; "), p.Action, p.NextCheck
		}
		return c
	case !verified:
		return deployingCondition(f)
	case f.Order != nil && f.Order.Problem != "":
		c := problemCondition(*f.Order)
		return fleet.Condition{
			State: fleet.ConditionWaiting, Reason: fleet.ReasonRenewalBlocked, Message: c.Reason + ": " + c.Message,
			Action: c.Action, NextCheck: c.NextCheck,
		}
	case f.Order == nil && f.Host.Observed.Challenge == "" && !f.Now.Before(f.Cert.RenewAt()):
		ownership := f.Host.Observed.Ownership
		return fleet.Condition{
			State: fleet.ConditionWaiting, Reason: fleet.ReasonRenewalBlocked, Action: ownership.Action,
			NextCheck: ownership.NextCheck,
			Message: fmt.Sprintf("the certificate expires at %s and cannot be renewed: %s", formatTime(f.Cert.NotAfter),
				ownership.Message),
		}
	}
	return fleet.Condition{State: fleet.ConditionTrue, NextCheck: f.Cert.RenewAt()}
}

// deployingCondition returns the condition of a certificate that is being deployed. A handshake failure is retained
// until the next handshake.
func deployingCondition(f Facts) fleet.Condition {
	switch d := f.Edges; {
	case !d.Complete():
		return fleet.Condition{State: fleet.ConditionWaiting, Reason: fleet.ReasonDeployPartial, Message: d.String()}
	case isHandshakeFailure(f.Host.Observed.Certificate):
		return f.Host.Observed.Certificate
	}
	return fleet.Condition{
		State: fleet.ConditionWaiting, Reason: fleet.ReasonDeployPartial,
		Message: "all nodes have the certificate; verifying it with a handshake",
	}
}

func isHandshakeFailure(c fleet.Condition) bool {
	return c.Reason == fleet.ReasonDeployPartial && !c.NextCheck.IsZero()
}

// Deployment is the progress of deploying a certificate or a challenge response to a host's nodes.
type Deployment struct {
	// Published reports whether the committed manifest of the host's group includes the certificate or response.
	Published bool
	// Edges is the number of nodes in DNS. Laggards lists those that have not acknowledged the manifest.
	Edges    int
	Laggards []string
}

// Complete reports whether there is at least one node and all nodes have acknowledged the deployment.
func (d *Deployment) Complete() bool {
	return d != nil && d.Published && len(d.Laggards) == 0 && d.Edges > 0
}

// String describes the progress of the deployment.
func (d *Deployment) String() string { return d.describe("it") }

// describe is like String, with subject naming what is deployed.
func (d *Deployment) describe(subject string) string {
	switch {
	case d == nil || !d.Published:
		return subject + " is being sent to the nodes"
	case d.Edges == 0:
		return "no node of the host's group and regions is in DNS"
	case len(d.Laggards) == 0:
		return "all nodes have it"
	}
	const maxShown = 4
	shown := d.Laggards[:min(maxShown, len(d.Laggards))]
	if more := len(d.Laggards) - len(shown); more > 0 {
		return fmt.Sprintf("not yet acknowledged by %s and %d more nodes", strings.Join(shown, ", "), more)
	}
	return "not yet acknowledged by " + strings.Join(shown, ", ")
}
