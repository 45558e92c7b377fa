package rollout

import (
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// State is what a snapshot is taken from: one view of the replicated state.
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

// Take is what the state knows of a rollout, and of its group's nodes. Listed is what the signed list has under a version, or the name
// of a patch plan: nothing, if it does not have it.
func Take(v State, r fleet.NodeRollout, listed func(version string) fleet.Digest) Snapshot {
	s := Snapshot{Rollout: r, Listed: listed(r.To.Version)}
	s.Group, _ = v.Group(r.Group)
	turns := make(map[fleet.NodeID]bool, len(r.Updates))
	for _, t := range r.Updates {
		turns[t.Node] = true
	}
	s.Nodes = slices.DeleteFunc(v.Nodes(), func(n fleet.Node) bool { return n.Spec.Group != r.Group && !turns[n.ID] })
	if r.To.Kind == fleet.ReleaseKillSwitch { // which nothing holds
		s.Root, s.Listed, s.Stable = fleet.DigestOf(v.SwitchRollouts()[r.Group].SwitchBundle().Encode()), r.To.Digest, r.Switches.RollbackRelease()
		return s
	}
	s.Freezes = slices.DeleteFunc(append(alarms(v, r), v.Freezes()...), func(f fleet.Freeze) bool {
		// The vendor does not hold what is not its own.
		return r.Owner == fleet.Client && f.Owner != fleet.Client || r.Emergency && f.AllowEmergency
	})
	terms := v.UpdatePolicy(r.Group)
	if s.Freezes = append(s.Freezes, terms.Freeze()); !r.Emergency {
		s.Windows = terms.Windows
	}
	for _, o := range v.NodeRollouts() {
		// One that has not begun is in the way of later ones of its kind only: programs may wait for a pin that lets others pass.
		if o.SharesLane(r) && o.ID != r.ID && o.IsBusy() && (!o.State.IsPending() || r.State.IsPending() && o.To.Kind == r.To.Kind && o.Precedes(r)) {
			s.Busy = true
		}
	}
	if r.To.Kind == fleet.ReleaseRuleset {
		b, _ := v.ManagedBundle(s.Group)
		s.Root, s.Listed = fleet.DigestOf(b.Encode()), v.ListedRuleset(r.To.Version).Digest
		s.Stable = v.ListedRuleset(s.Group.Rules().RollbackVersion(r.To.Version))
		return s
	}
	if r.To.Kind == fleet.ReleaseHostPatch {
		return s // there is no way back
	}
	s.Stable = v.Updates(r.Group).RollbackTarget(r.To, listed)
	if s.Stable.Version == "" { // nothing has gone this way yet: what they all ran before was good enough
		if from := commonFrom(r); from != "" && from != r.To.Version && listed(from) != "" {
			s.Stable = fleet.ListedRelease{Version: from, Digest: listed(from)}
		}
	}
	return s
}

// alarms are what became known against r, as freezes that end with their causes: a critical finding of its release that nobody overruled, the
// release's failure in another group, and a rollback that got stuck in its group after r was asked for. What fails on a client's nodes holds nobody else.
func alarms(v State, r fleet.NodeRollout) (all []fleet.Freeze) {
	add := func(id, reason string, since time.Time) {
		all = append(all, fleet.Freeze{ID: id, Owner: fleet.Vendor, Reason: reason, Expires: since.Add(fleet.MaxFreeze)})
	}
	for _, f := range v.ReleaseFindings() {
		if f.Blocks(r.To) && !slices.Contains(r.IgnoredFindings, f.Name) {
			add(f.Name, f.String()+" is open; it ends with 'fleetctl release finding close'", f.CreatedAt)
		}
	}
	incidents := v.Incidents()
	for _, o := range v.NodeRollouts() {
		elsewhere := o.Group != r.Group && o.To == r.To && slices.Contains(failures, o.State) && o.Cause != fleet.CauseHeldTooLong && o.Cause != fleet.CauseOperator
		stuck := o.SharesLane(r) && o.ID != r.ID && o.State == fleet.NodeRolloutStuck && r.CreatedAt.Before(o.Since)
		if o.Owner == fleet.Client || !elsewhere && !stuck {
			continue
		}
		for _, i := range incidents {
			if i.Rollout == o.ID && i.State != fleet.IncidentResolved {
				add(i.ID, i.Title+"; it ends with 'fleetctl incident resolve'", i.CreatedAt)
			}
		}
	}
	return all
}

var failures = []fleet.NodeRolloutState{fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck, fleet.NodeRolloutFailed}

// commonFrom is what all nodes ran before; empty if they ran different releases.
func commonFrom(r fleet.NodeRollout) string {
	if len(r.Updates) == 0 || slices.ContainsFunc(r.Updates, func(t fleet.NodeUpdate) bool { return t.From != r.Updates[0].From }) {
		return ""
	}
	return r.Updates[0].From
}
