package fleet

import (
	"fmt"
	"slices"
	"strconv"
	"time"
)

// Incident is something that went wrong, from when it was noticed until it is over and explained.
type Incident struct {
	ID string `json:"id"`
	IncidentSpec
	State IncidentState `json:"state"`
	// History says who did what and why, oldest first: how it was opened, and the last MaxIncidentEvents.
	History []IncidentEvent `json:"history,omitempty"`
	Meta
}

// IncidentSpec is what an incident is about.
type IncidentSpec struct {
	Title    string          `json:"title"`
	Severity FindingSeverity `json:"severity"`
	// Group is where it is; empty is everywhere.
	Group GroupName `json:"group,omitempty"`
	// Rollout is what led to it, Nodes and Tenants are whom it concerns. These tenants see it.
	Rollout RolloutID  `json:"rollout,omitempty"`
	Nodes   []NodeID   `json:"nodes,omitempty"`
	Tenants []TenantID `json:"tenants,omitempty"`
	// HoldsRollouts: until it is resolved no rollout goes on there, but for emergencies.
	HoldsRollouts bool `json:"holds_rollouts,omitempty"`
}

// IncidentEvent is one step of an incident.
type IncidentEvent struct {
	At    time.Time     `json:"at"`
	Actor string        `json:"by,omitempty"`
	State IncidentState `json:"state"`
	// Reason is what the person, or the rollout, said.
	Reason string `json:"reason,omitempty"`
}

// IncidentState is how far an incident is.
type IncidentState string

// The states of an incident.
const (
	IncidentOpen IncidentState = "open"
	// IncidentAcknowledged: somebody works on it.
	IncidentAcknowledged IncidentState = "acknowledged"
	// IncidentMitigated: nobody suffers from it any more, but its cause is still there.
	IncidentMitigated IncidentState = "mitigated"
	// IncidentResolved is the end.
	IncidentResolved IncidentState = "resolved"
)

// incidentTransitions are the states that may follow each state.
var incidentTransitions = map[IncidentState][]IncidentState{
	IncidentOpen:         {IncidentAcknowledged, IncidentMitigated, IncidentResolved},
	IncidentAcknowledged: {IncidentMitigated, IncidentResolved},
	IncidentMitigated:    {IncidentAcknowledged, IncidentResolved}, // back, if it begins again
	IncidentResolved:     {},
}

// Limits of incidents.
const (
	// MaxIncidents bounds those that are kept: the one that was resolved first goes first.
	MaxIncidents = 500
	// MaxIncidentEvents bounds the history of one, MaxIncidentLinks its nodes and its tenants, MaxIncidentTitle its title in bytes.
	MaxIncidentEvents = 20
	MaxIncidentLinks  = 100
	MaxIncidentTitle  = 200
)

// Validate checks the invariants of s.
func (s IncidentSpec) Validate() error {
	if s.Title == "" || len(s.Title) > MaxIncidentTitle {
		return Invalid("title", "the title has %d bytes: say in 1 to %d what is wrong", len(s.Title), MaxIncidentTitle)
	}
	if len(s.Nodes) > MaxIncidentLinks || len(s.Tenants) > MaxIncidentLinks {
		return NewError(ErrTooLarge, "links", "%d nodes and %d tenants; the limit is %d of each: name the group instead", len(s.Nodes), len(s.Tenants), MaxIncidentLinks)
	}
	return s.Severity.Validate()
}

// Advance is i after a step that concerns more tenants, maybe. A step that no incident may take is ErrConflict.
func (i Incident) Advance(e IncidentEvent, tenants ...TenantID) (Incident, error) {
	if _, ok := incidentTransitions[e.State]; !ok {
		return i, Invalid("state", "%q is not a state of incidents: use acknowledged, mitigated or resolved", string(e.State))
	}
	if !slices.Contains(incidentTransitions[i.State], e.State) {
		last := i.History[len(i.History)-1]
		return i, NewError(ErrConflict, "state", "incident %s is %s since %s by %s, which cannot become %s", i.ID, i.State, last.At.UTC().Format(time.RFC3339), last.Actor, e.State)
	}
	if e.State == IncidentResolved && e.Reason == "" {
		return i, Invalid("reason", "say with a reason what incident %s was, and what ended it", i.ID)
	}
	i.State = e.State
	i.History = append(slices.Clone(i.History), e)
	if over := len(i.History) - 1 - MaxIncidentEvents; over > 0 {
		i.History = slices.Delete(i.History, 1, 1+over)
	}
	i.Tenants = slices.Concat(i.Tenants, tenants)
	slices.Sort(i.Tenants)
	i.Tenants = slices.Compact(i.Tenants)
	return i, i.Validate()
}

// IsResolved reports whether i needs no more care.
func (i Incident) IsResolved() bool { return i.State == IncidentResolved }

// Summary is i without its history.
func (i Incident) Summary() Incident {
	i.History = nil
	return i
}

// ForTenant is i as one of its tenants may see it: without other tenants, the vendor's people and machines. False, if it does not concern
// the tenant.
func (i Incident) ForTenant(t TenantID) (Incident, bool) {
	if !slices.Contains(i.Tenants, t) {
		return Incident{}, false
	}
	i.Tenants, i.Nodes, i.Rollout, i.Group = []TenantID{t}, nil, "", ""
	i.History = slices.Clone(i.History)
	for n := range i.History {
		i.History[n].Actor = ""
	}
	return i, true
}

// incidentRuleSeverities are the severities that rules have for those of incidents.
var incidentRuleSeverities = map[FindingSeverity]Severity{FindingCritical: "critical", FindingHigh: "error", FindingMedium: "warning", FindingLow: "notice"}

// Notice is what a tenant's integrations are told of the last step of i: an event that has the incident as its rule. Its id is the same
// whoever tells it.
func (i Incident) Notice(t TenantID) Event {
	return Event{
		ID: EventID(fmt.Sprintf("%s:%s:%d", i.ID, t, i.Revision)), Time: i.UpdatedAt, Tenant: t, Type: AttackIncident,
		Rules: []MatchedRule{{ID: i.ID, Message: i.Title + " (" + string(i.State) + ")", Severity: string(incidentRuleSeverities[i.Severity])}},
	}
}

// Incident is what a rollout that has just come into its state tells people: that its release is bad or does not go back, or that no node can take it. False, if
// there is nothing to tell, or people had it halted. The id is the same whoever asks, and another one when people had it go on anew.
func (r NodeRollout) Incident() (id string, s IncidentSpec, ok bool) {
	s = IncidentSpec{Group: r.Group, Rollout: r.ID}
	failed := r.To.String() + " failed in group " + string(r.Group)
	switch {
	case r.State == NodeRolloutHalted && r.To.Kind == ReleaseOSPatch:
		s.Severity, s.Title = FindingHigh, failed+": no other host takes it"
	case r.State == NodeRolloutHalted && r.Cause != CauseOperator:
		s.Severity, s.Title = FindingHigh, failed+" and is taken back"
	case r.State == NodeRolloutPaused && r.Cause == CauseNodesLost:
		s.Severity, s.Title = FindingMedium, r.To.String()+" waits in group "+string(r.Group)+": nodes are out of service, or do not fetch it"
	case r.State == NodeRolloutStuck:
		s.Severity, s.Title = FindingCritical, failed+" and does not go back"
	default:
		return "", s, false
	}
	for _, t := range r.NodeUpdates {
		if (t.MayRunRelease() || t.Rollback || t.Reason != "") && len(s.Nodes) < MaxIncidentLinks {
			s.Nodes = append(s.Nodes, t.Node)
		}
	}
	return "in-" + DigestOf([]byte(string(r.ID) + "/" + string(r.State) + "/" + string(r.Cause) + "/" + strconv.FormatUint(r.Epoch, 10))).Hex()[:16], s, true
}
