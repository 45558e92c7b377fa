package rollout

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Ring is the one that a group is in: the later of the vendor's and its customer's.
func Ring(v State, g fleet.GroupName) int {
	return max(v.Updates(g).Policy.Ring, v.UpdatePolicy(g).Ring)
}

// Promotable is ErrConflict unless a release that is open to a ring may go on to the next: it is stable in one of the ring's groups, or the
// vendor has no nodes there.
func Promotable(v State, r fleet.ListedRelease, ring int) error {
	if ring >= fleet.LastRing {
		return fleet.NewError(fleet.ErrConflict, "version", "%s is open to all rings already", r)
	}
	var err error
	asked := map[fleet.GroupName]bool{}
	for _, n := range v.Nodes() {
		if asked[n.Spec.Group] || n.CheckAccess() != nil {
			continue
		}
		asked[n.Spec.Group] = true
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
