package command

import "github.com/edgefleet/edgefleet/fleet"

// LeaderTransfer records a leadership transfer in the audit log and has no other effect. If To is empty, Raft chooses
// the new leader.
type LeaderTransfer struct {
	From fleet.MemberID `json:"from"`
	To   fleet.MemberID `json:"to,omitempty"`
}

// Type implements Body.
func (LeaderTransfer) Type() Type { return TypeLeaderTransfer }

// MemberRetire permanently removes a member. Its certificates are rejected afterward.
type MemberRetire struct {
	ID fleet.MemberID `json:"id"`
}

// Type implements Body.
func (MemberRetire) Type() Type { return TypeMemberRetire }
