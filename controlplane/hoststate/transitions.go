package hoststate

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Transition is an allowed phase change of a host.
type Transition struct {
	From, To fleet.HostPhase
	// When describes the event that causes the transition.
	When string
}

// Transitions lists the allowed phase changes. Decide makes at most one transition per call, even if the facts imply a
// phase that is several transitions away.
var Transitions = []Transition{
	{fleet.PhaseClaimed, fleet.PhasePendingDNS, "the DNS check failed"},
	{fleet.PhaseClaimed, fleet.PhasePreflight, "the first DNS check passed"},
	{fleet.PhasePendingDNS, fleet.PhasePreflight, "DNS allows a challenge"},

	{fleet.PhasePreflight, fleet.PhasePendingDNS, "the DNS records were removed"},
	{fleet.PhasePreflight, fleet.PhaseOrdering, "the order is stored and passed preflight"},
	{fleet.PhaseOrdering, fleet.PhasePendingDNS, "the DNS records were removed"},
	{fleet.PhaseOrdering, fleet.PhasePreflight, "preflight failed, or the CA rejected the order because of CAA"},
	{fleet.PhaseOrdering, fleet.PhaseValidating, "the challenge response is published"},
	{fleet.PhaseOrdering, fleet.PhaseDeploying, "the certificate was issued between two evaluations"},
	{fleet.PhaseValidating, fleet.PhasePendingDNS, "the DNS records were removed"},
	{fleet.PhaseValidating, fleet.PhasePreflight, "the CA rejected the order because of CAA"},
	{fleet.PhaseValidating, fleet.PhaseOrdering, "validation failed, or the leader changed"},
	{fleet.PhaseValidating, fleet.PhaseIssuing, "the CA validated the challenge"},
	{fleet.PhaseValidating, fleet.PhaseDeploying, "the certificate was issued between two evaluations"},
	{fleet.PhaseIssuing, fleet.PhasePendingDNS, "the DNS records were removed"},
	{fleet.PhaseIssuing, fleet.PhasePreflight, "the CA rejected the order because of CAA"},
	{fleet.PhaseIssuing, fleet.PhaseOrdering, "issuance failed, or the leader changed"},
	{fleet.PhaseIssuing, fleet.PhaseValidating, "the CA requires another challenge"},
	{fleet.PhaseIssuing, fleet.PhaseDeploying, "the certificate is stored"},

	{fleet.PhaseDeploying, fleet.PhaseActive, "a handshake verified the certificate"},
	{fleet.PhaseActive, fleet.PhaseRenewing, "a renewal order started"},
	{fleet.PhaseRenewing, fleet.PhaseActive, "a handshake verified the new certificate, or the order was abandoned"},
	{fleet.PhaseActive, fleet.PhaseMoved, "DNS points elsewhere"},
	{fleet.PhaseRenewing, fleet.PhaseMoved, "DNS points elsewhere"},
	{fleet.PhaseMoved, fleet.PhaseActive, "DNS points to the edge again"},
	{fleet.PhaseMoved, fleet.PhaseRenewing, "DNS points to the edge again during a renewal"},
	{fleet.PhaseMoved, fleet.PhaseDetached, "DNS has pointed elsewhere for a week"},
	{fleet.PhaseDetached, fleet.PhaseActive, "DNS points to the edge again"},
	{fleet.PhaseDetached, fleet.PhaseRenewing, "DNS points to the edge again during a renewal"},

	// Withdrawing the certificate restarts issuance.
	{fleet.PhaseDeploying, fleet.PhasePreflight, "the certificate was withdrawn"},
	{fleet.PhaseActive, fleet.PhasePreflight, "the certificate was withdrawn"},
	{fleet.PhaseRenewing, fleet.PhasePreflight, "the certificate was withdrawn"},
	{fleet.PhaseMoved, fleet.PhasePreflight, "the certificate was withdrawn"},
	{fleet.PhaseDetached, fleet.PhasePreflight, "the certificate was withdrawn"},

	// Allowed from every phase. The label's row in the state is the tombstone.
	{"", fleet.PhaseDeleting, "a user deleted the host"},
	{fleet.PhaseDeleting, fleet.PhaseTombstone, "all nodes removed the host; its label is never reused"},
}

// UnmanagedTransitions are the additional transitions of a host whose certificate is not ordered through ACME.
var UnmanagedTransitions = []Transition{
	{fleet.PhaseClaimed, fleet.PhaseDeploying, "a certificate was uploaded, or none is required"},
	{fleet.PhasePendingDNS, fleet.PhaseDeploying, "a certificate was uploaded, or none is required"},
	{fleet.PhasePreflight, fleet.PhaseDeploying, "a certificate was uploaded, or none is required"},
	{fleet.PhaseOrdering, fleet.PhaseDeploying, "a certificate was uploaded, or none is required"},
}

// isUnmanagedTransition reports whether a phase change is in UnmanagedTransitions.
func isUnmanagedTransition(from, to fleet.HostPhase) bool {
	return slices.ContainsFunc(UnmanagedTransitions, func(e Transition) bool { return e.From == from && e.To == to })
}

// CanTransition reports whether a host may change directly from one phase to another.
func CanTransition(from, to fleet.HostPhase) bool {
	return isUnmanagedTransition(from, to) || isStandardTransition(from, to)
}

func isStandardTransition(from, to fleet.HostPhase) bool {
	return slices.ContainsFunc(Transitions, func(e Transition) bool {
		fromAny := e.From == "" && from != fleet.PhaseDeleting && from != fleet.PhaseTombstone
		return e.To == to && (e.From == from || fromAny)
	})
}

// nextPhase returns the next phase on the shortest path between two phases, or from if there is no path.
func nextPhase(from, to fleet.HostPhase) fleet.HostPhase {
	if from == to || isStandardTransition(from, to) {
		return to
	}
	prev := map[fleet.HostPhase]fleet.HostPhase{from: from}
	for queue := []fleet.HostPhase{from}; len(queue) > 0; queue = queue[1:] {
		for _, e := range Transitions {
			if _, seen := prev[e.To]; e.From != queue[0] || seen {
				continue
			}
			prev[e.To] = e.From
			queue = append(queue, e.To)
		}
	}
	if _, reached := prev[to]; !reached {
		return from
	}
	for prev[to] != from {
		to = prev[to]
	}
	return to
}
