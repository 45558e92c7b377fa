package rollout

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Ring returns a group's release ring, which is the later of the vendor's and the customer's setting.
func Ring(v State, g fleet.GroupName) int {
	return max(v.Updates(g).Policy.Ring, v.UpdatePolicy(g).Ring)
}

// CheckPromotion returns ErrConflict unless r may be promoted from ring to the next. That requires r to be stable in
// one of the ring's groups, or the ring to have no vendor-managed nodes.
func CheckPromotion(v State, r fleet.ListedRelease, ring int) error {
	if ring >= fleet.LastRing {
		return fleet.NewError(fleet.ErrConflict, "version", "%s is already available to all rings", r)
	}
	var err error
	visited := map[fleet.GroupName]bool{}
	for _, n := range v.Nodes() {
		if visited[n.Spec.Group] || n.CheckAccess() != nil {
			continue
		}
		visited[n.Spec.Group] = true
		switch g, _ := v.Group(n.Spec.Group); {
		case g.AuthorizeUpdate(fleet.Vendor) != nil || Ring(v, g.Name) != ring:
		case slices.Contains(v.Updates(g.Name).Stable, r):
			return nil
		default:
			err = fleet.NewError(fleet.ErrConflict, "version", "no rollout of %s has succeeded in ring %d: run 'fleetctl rollout start %s --group %s' first", r, ring, r.Version, g.Name)
		}
	}
	return err
}
