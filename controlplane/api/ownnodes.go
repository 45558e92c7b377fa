package api

import (
	"context"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// catalog returns the current release catalog.
func (a *API) catalog() fleet.Catalog {
	p, _ := a.view().NodeReleases()
	return fleet.Catalog{Listed: p.Releases(), Available: p.Available, Findings: a.view().ReleaseFindings(), Plans: p.Plans()}
}

// ownsGroup reports whether the token's tenant owns the group's nodes.
func (a *API) ownsGroup(t fleet.Token, name fleet.GroupName) bool {
	g, _ := a.view().Group(name)
	return g.Owner != "" && g.Owner == t.Tenant
}

// nodeUpgrade starts a rollout to exactly the nodes that their owner lists.
func (a *API) nodeUpgrade(ctx context.Context, in *Input[client.NodeUpgrade]) (*Body[fleet.NodeRollout], error) {
	q, t := in.Body, callerOf(ctx).token
	var group fleet.GroupName
	var platform string
	for i, id := range q.Nodes {
		n, err := a.node(string(id))
		if err != nil || t.Party() == fleet.Client && !a.ownsGroup(t, n.Spec.Group) {
			return nil, fleet.NewError(fleet.ErrNotFound, "nodes", "node %.64s does not exist or is managed by the vendor: see 'fleetctl node list'", id)
		}
		if i > 0 && n.Spec.Group != group {
			return nil, fleet.Invalid("nodes", "node %s is in group %s but %s is in %s: upgrade each group separately", q.Nodes[0], group, id, n.Spec.Group)
		}
		if group = n.Spec.Group; n.Observed.Supervisor != nil {
			platform = n.Observed.Supervisor.Platform
		}
	}
	if err := a.authorizeGroup(ctx, fleet.DutyNodeUpdate, group); err != nil {
		return nil, err
	}
	if t.Party() == fleet.Vendor {
		return nil, fleet.NewError(fleet.ErrConflict, "nodes", "the vendor updates group %s in waves: use 'fleetctl rollout start RELEASE --group %[1]s'", group)
	}
	if q.Ruleset && (q.Release == "" || slices.ContainsFunc(a.view().NodesOf(group), func(n fleet.Node) bool { return !slices.Contains(q.Nodes, n.ID) })) {
		return nil, fleet.Invalid("ruleset", "all nodes of group %s run the same managed rules release: specify its version and list every node", group)
	}
	if q.Release == "" {
		if q.Release = a.catalog().Newest(platform); q.Release == "" {
			return nil, fleet.NewError(fleet.ErrNotFound, "release", "there is no release for node %s yet", q.Nodes[0])
		}
	}
	p, err := a.plan(ctx, client.RolloutRequest{Group: group, Release: q.Release, Ruleset: q.Ruleset}, q)
	if err != nil {
		return nil, err
	}
	if len(p.Skipped) > 0 && !q.Ruleset { // an unavailable node gets the rules later with its group
		return nil, fleet.NewError(fleet.ErrConflict, "nodes", "node %s cannot take release %s: %s", p.Skipped[0].Node, q.Release, p.Skipped[0].Reason)
	}
	return a.startRollout(ctx, p, command.NodeRolloutStart{Supersede: q.Supersede, IgnoreFindings: q.IgnoreFindings})
}
