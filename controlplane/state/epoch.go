package state

import "github.com/edgefleet/edgefleet/fleet"

// Epochs holds the current key epoch of each node group that has been rekeyed.
const Epochs Table = "epochs"

// Epoch returns the current key epoch of a group. The first epoch is implicit and never stored.
func (v *View) Epoch(g fleet.GroupName) fleet.GroupEpoch {
	if e, ok := get[fleet.GroupEpoch](v, Epochs, indexID, string(g)); ok {
		return e
	}
	group, _ := v.Group(g)
	return fleet.GroupEpoch{Group: g, Number: 1, Since: group.CreatedAt, Cause: fleet.EpochFirst}
}

// EpochKey returns the epoch value from which a group's keys are derived.
func (v *View) EpochKey(g fleet.GroupName) uint64 {
	c, _ := v.Cluster()
	return v.Epoch(g).Key(c.Incarnation)
}

// PutEpoch stores the key epoch of a group.
func (t *Tx) PutEpoch(e fleet.GroupEpoch) { put(t, Epochs, e) }
