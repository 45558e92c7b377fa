package fleet

import (
	"fmt"
	"slices"
	"strconv"
	"time"
)

// Incident tracks an operational problem from detection to resolution.
type Incident struct {
	// ID is the identifier of the incident.
	ID string `json:"id"`
	IncidentSpec
	// DedupKey identifies the cause of an automatically opened incident. At most one incident per key is unresolved.
	DedupKey string `json:"dedup_key,omitempty"`
	// State is open, acknowledged, mitigated or resolved.
	State IncidentState `json:"state"`
	// History is the opening event followed by the last 20 (MaxIncidentEvents) state changes, oldest first.
	History []IncidentEvent `json:"history,omitempty"`
	Meta
}

// IncidentSpec describes the subject and scope of an incident.
type IncidentSpec struct {
	// Title is a summary of the problem in 1 to 200 bytes.
	Title string `json:"title"`
	// Severity is critical, high, medium or low.
	Severity FindingSeverity `json:"severity"`
	// Group is the affected node group. Empty means all groups.
	Group GroupName `json:"group,omitempty"`
	// Rollout is the rollout that caused the incident, if any.
	Rollout RolloutID `json:"rollout,omitempty"`
	// Nodes is the list of affected nodes.
	Nodes []NodeID `json:"nodes,omitempty"`
	// Tenants is the list of affected tenants, which can view the incident.
	Tenants []TenantID `json:"tenants,omitempty"`
	// HoldsRollouts reports whether non-emergency rollouts in the affected group are held until the incident is
	// resolved.
	HoldsRollouts bool `json:"holds_rollouts,omitempty"`
}

// IncidentEvent is a state change of an incident.
type IncidentEvent struct {
	// At is the time of the change.
	At time.Time `json:"at"`
	// Actor is the user or component that made the change. It is hidden from tenants.
	Actor string `json:"actor,omitempty"`
	// State is the new state.
	State IncidentState `json:"state"`
	// Reason is the explanation from the user or the rollout.
	Reason string `json:"reason,omitempty"`
}

// IncidentState is the state of an incident.
type IncidentState string

// Incident states.
const (
	IncidentOpen IncidentState = "open"
	// IncidentAcknowledged means that an operator is working on the incident.
	IncidentAcknowledged IncidentState = "acknowledged"
	// IncidentMitigated means that the impact has ended but the cause remains.
	IncidentMitigated IncidentState = "mitigated"
	// IncidentResolved is the terminal state.
	IncidentResolved IncidentState = "resolved"
)

// incidentTransitions maps each state to its allowed successors.
var incidentTransitions = map[IncidentState][]IncidentState{
	IncidentOpen:         {IncidentAcknowledged, IncidentMitigated, IncidentResolved},
	IncidentAcknowledged: {IncidentMitigated, IncidentResolved},
	IncidentMitigated:    {IncidentAcknowledged, IncidentResolved}, // acknowledged again if it recurs
	IncidentResolved:     {},
}

// Incident limits.
const (
	// MaxIncidents is the maximum number of stored incidents. The earliest resolved incident is evicted first.
	MaxIncidents = 500
	// Limits on an incident's history, its nodes and tenants (each), and its title in bytes.
	MaxIncidentEvents = 20
	MaxIncidentLinks  = 100
	MaxIncidentTitle  = 200
)

// Validate checks the invariants of s.
func (s IncidentSpec) Validate() error {
	if s.Title == "" || len(s.Title) > MaxIncidentTitle {
		return Invalid("title", "the title has %d bytes: describe the problem in 1 to %d bytes", len(s.Title),
			MaxIncidentTitle)
	}
	if len(s.Nodes) > MaxIncidentLinks || len(s.Tenants) > MaxIncidentLinks {
		return NewError(ErrTooLarge, "links",
			"%d nodes and %d tenants; the limit is %d each: specify the group instead", len(s.Nodes), len(s.Tenants),
			MaxIncidentLinks)
	}
	return s.Severity.Validate()
}

// Advance returns i with the state change e applied and tenants added. It returns ErrConflict for an invalid
// transition.
func (i Incident) Advance(e IncidentEvent, tenants ...TenantID) (Incident, error) {
	if _, ok := incidentTransitions[e.State]; !ok {
		return i, Invalid("state", "invalid incident state %q: use acknowledged, mitigated or resolved", string(e.State))
	}
	if !slices.Contains(incidentTransitions[i.State], e.State) {
		last := i.History[len(i.History)-1]
		return i, NewError(ErrConflict, "state", "incident %s is %s (since %s, by %s) and cannot become %s", i.ID,
			i.State, last.At.UTC().Format(time.RFC3339), last.Actor, e.State)
	}
	if e.State == IncidentResolved && e.Reason == "" {
		return i, Invalid("reason", "a reason is required to resolve incident %s: describe the cause and the fix", i.ID)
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

// IsResolved reports whether i is resolved.
func (i Incident) IsResolved() bool { return i.State == IncidentResolved }

// Summary returns i without its history.
func (i Incident) Summary() Incident {
	i.History = nil
	return i
}

// ForTenant returns i as visible to tenant t, without other tenants, actors or infrastructure details. It returns false
// if t is not affected.
func (i Incident) ForTenant(t TenantID) (Incident, bool) {
	if !slices.Contains(i.Tenants, t) {
		return Incident{}, false
	}
	i.Tenants, i.Nodes, i.Rollout, i.Group, i.DedupKey = []TenantID{t}, nil, "", "", ""
	i.History = slices.Clone(i.History)
	for n := range i.History {
		i.History[n].Actor = ""
	}
	return i, true
}

// incidentRuleSeverities maps incident severities to rule severities.
var incidentRuleSeverities = map[FindingSeverity]Severity{
	FindingCritical: "critical", FindingHigh: "error", FindingMedium: "warning", FindingLow: "notice",
}

// Notice returns the event that notifies the integrations of t about the latest change to i. The incident appears as
// the matched rule. The event ID is deterministic, so receivers can deduplicate it.
func (i Incident) Notice(t TenantID) Event {
	return Event{
		ID: EventID(fmt.Sprintf("%s:%s:%d", i.ID, t, i.Revision)), Time: i.UpdatedAt, Tenant: t, Type: AttackIncident,
		Rules: []MatchedRule{
			{ID: i.ID, Message: i.Title + " (" + string(i.State) + ")", Severity: string(incidentRuleSeverities[i.Severity])},
		},
	}
}

// Incident returns the incident to open for the state that r just entered: a failed release, a stuck rollback or
// unavailable nodes. ok is false for other states. It is also false if an operator halted the rollout, unless the
// rollout is of a patch plan. The ID is deterministic and changes with the rollout's epoch.
func (r NodeRollout) Incident() (id string, s IncidentSpec, ok bool) {
	s = IncidentSpec{Group: r.Group, Rollout: r.ID}
	failed := r.To.String() + " failed in group " + string(r.Group)
	switch {
	case r.State == NodeRolloutHalted && r.To.Kind == ReleaseOSPatch:
		s.Severity, s.Title = FindingHigh, failed+": no further nodes are patched"
	case r.State == NodeRolloutHalted && r.Cause != CauseOperator:
		s.Severity, s.Title = FindingHigh, failed+" and is being rolled back"
	case r.State == NodeRolloutPaused && r.Cause == CauseNodesLost:
		s.Severity, s.Title = FindingMedium, r.To.String()+" is paused in group "+string(r.Group)+
			": nodes are out of service or are not downloading it"
	case r.State == NodeRolloutStuck:
		s.Severity, s.Title = FindingCritical, failed+" and the rollback is stuck"
	default:
		return "", s, false
	}
	for _, t := range r.NodeUpdates {
		if (t.MayRunRelease() || t.Rollback || t.Reason != "") && len(s.Nodes) < MaxIncidentLinks {
			s.Nodes = append(s.Nodes, t.Node)
		}
	}
	return "in-" +
		DigestOf([]byte(string(r.ID) + "/" + string(r.State) + "/" + string(r.Cause) + "/" + strconv.FormatUint(r.Epoch,
			10))).Hex()[:16], s, true
}
