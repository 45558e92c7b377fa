package rollout

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// State is a consistent view of the replicated state.
type State interface {
	Group(name fleet.GroupName) (fleet.Group, bool)
	Nodes() []fleet.Node
	NodeRollouts() []fleet.NodeRollout
	Updates(g fleet.GroupName) fleet.GroupUpdates
	NodesOf(g fleet.GroupName) []fleet.Node
	CanaryPolicy(g fleet.GroupName) (fleet.CanaryPolicy, bool)
	Switches(g fleet.GroupName) []fleet.BundleSwitch
	SwitchRollouts() map[fleet.GroupName]fleet.NodeRollout
	Freezes() []fleet.Freeze
	Incidents() []fleet.Incident
	ReleaseFindings() []fleet.ReleaseFinding
	UpdatePolicy(g fleet.GroupName) fleet.UpdatePolicy
	ListedRuleset(version string) fleet.ListedRelease
	ManagedBundle(g fleet.Group) (fleet.ManagedBundle, bool)
}

// NewSnapshot builds the Snapshot of r from v. listed returns the digest of a version or patch plan name in the signed
// release list, or "" if it is not listed.
func NewSnapshot(v State, r fleet.NodeRollout, listed func(version string) fleet.Digest) Snapshot {
	s := Snapshot{Rollout: r, Listed: listed(r.To.Version)}
	s.Group, _ = v.Group(r.Group)
	inRollout := make(map[fleet.NodeID]bool, len(r.NodeUpdates))
	for _, t := range r.NodeUpdates {
		inRollout[t.Node] = true
	}
	s.Nodes = slices.DeleteFunc(v.Nodes(), func(n fleet.Node) bool { return n.Spec.Group != r.Group && !inRollout[n.ID] })
	kind := PolicyFor(r.To.Kind)
	if kind.resolve != nil {
		kind.resolve(v, &s, listed)
	}
	if kind.ignoresBlockers {
		return s
	}
	s.Freezes = slices.DeleteFunc(append(implicitFreezes(v, r), v.Freezes()...), func(f fleet.Freeze) bool {
		// Vendor freezes do not apply to customer-initiated rollouts.
		return r.Owner == fleet.Client && f.Owner != fleet.Client || r.Emergency && f.AllowEmergency
	})
	policy := v.UpdatePolicy(r.Group)
	if s.Freezes = append(s.Freezes, policy.Freeze()); !r.Emergency {
		s.Windows = policy.Windows
	}
	for _, o := range v.NodeRollouts() {
		// A pending rollout blocks only later rollouts of the same kind. A tenant's pin holds back only binary
		// releases, and a binary release that waits for that reason must not block the other kinds.
		if o.SharesLane(r) && o.ID != r.ID && o.IsBusy() && (!o.State.IsPending() ||
			r.State.IsPending() && o.To.Kind == r.To.Kind && o.Precedes(r)) {
			s.Busy = true
		}
	}
	return s
}

// resolveBinary selects the group's stable release as the rollback target.
func resolveBinary(v State, s *Snapshot, listed func(string) fleet.Digest) {
	r := s.Rollout
	s.Stable = v.Updates(r.Group).RollbackTarget(r.To, listed)
	if s.Stable.Version == "" { // no rollout has succeeded yet, so use the release that all nodes ran before
		if from := commonFrom(r); from != "" && from != r.To.Version && listed(from) != "" {
			s.Stable = fleet.ListedRelease{Version: from, Digest: listed(from)}
		}
	}
}

// resolveRuleset selects the group's managed bundle and its previous managed rules.
func resolveRuleset(v State, s *Snapshot, _ func(string) fleet.Digest) {
	version := s.Rollout.To.Version
	b, _ := v.ManagedBundle(s.Group)
	s.Root, s.Listed = fleet.DigestOf(b.Encode()), v.ListedRuleset(version).Digest
	s.Stable = v.ListedRuleset(s.Group.Rules().RollbackVersion(version))
}

// resolveSwitches selects the group's kill switch bundle and its previous switches. Kill switches cannot be withdrawn,
// so they always count as listed.
func resolveSwitches(v State, s *Snapshot, _ func(string) fleet.Digest) {
	r := s.Rollout
	s.Root = fleet.DigestOf(v.SwitchRollouts()[r.Group].SwitchBundle().Encode())
	s.Listed, s.Stable = r.To.Digest, r.Switches.RollbackRelease()
}

// implicitFreezes returns freezes that last as long as their cause:
//   - an open critical finding in the release that r does not ignore
//   - an unresolved failure of the release in another group
//   - an unresolved rollback in r's group that got stuck after r was created
//
// Failures of customer-initiated rollouts do not hold other rollouts.
func implicitFreezes(v State, r fleet.NodeRollout) (all []fleet.Freeze) {
	add := func(id, reason string, since time.Time) {
		all = append(all, fleet.Freeze{ID: id, Owner: fleet.Vendor, Reason: reason, Expires: since.Add(fleet.MaxFreeze)})
	}
	for _, f := range v.ReleaseFindings() {
		if f.Blocks(r.To) && !slices.Contains(r.IgnoredFindings, f.Name) {
			add(f.Name, f.String()+" is open; close it with 'fleetctl release finding close'", f.CreatedAt)
		}
	}
	incidents := v.Incidents()
	for _, o := range v.NodeRollouts() {
		elsewhere := o.Group != r.Group && o.To == r.To && slices.Contains(failureStates, o.State) &&
			o.Cause != fleet.CauseHoldTimeout && o.Cause != fleet.CauseOperator
		stuck := o.SharesLane(r) && o.ID != r.ID && o.State == fleet.NodeRolloutStuck && r.CreatedAt.Before(o.Since)
		if o.Owner == fleet.Client || !elsewhere && !stuck {
			continue
		}
		for _, i := range incidents {
			if i.Rollout == o.ID && i.State != fleet.IncidentResolved {
				add(i.ID, i.Title+"; resolve it with 'fleetctl incident resolve'", i.CreatedAt)
			}
		}
	}
	return all
}

var failureStates = []fleet.NodeRolloutState{
	fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck,
	fleet.NodeRolloutFailed,
}

// commonFrom returns the release that all nodes ran before the rollout, or "" if they differ.
func commonFrom(r fleet.NodeRollout) string {
	if len(r.NodeUpdates) == 0 ||
		slices.ContainsFunc(r.NodeUpdates, func(t fleet.NodeUpdate) bool { return t.From != r.NodeUpdates[0].From }) {
		return ""
	}
	return r.NodeUpdates[0].From
}
