package state

import "github.com/edgefleet/edgefleet/fleet"

// RemovedMembers holds the tombstones of removed members.
const RemovedMembers Table = "removed_members"

// RemovedMember returns the tombstone of a removed member.
func (v *View) RemovedMember(id fleet.MemberID, join fleet.TokenID) (fleet.RemovedMember, bool) {
	return get[fleet.RemovedMember](v, RemovedMembers, indexID, fleet.RemovedKey(id, join))
}

// RemovedMembers lists the tombstones of removed members.
func (v *View) RemovedMembers() []fleet.RemovedMember {
	return list[fleet.RemovedMember](v, RemovedMembers, indexID)
}

// PutRemovedMember stores the tombstone of a removed member.
func (t *Tx) PutRemovedMember(m fleet.RemovedMember) { put(t, RemovedMembers, m) }
