package fsm

import (
	"cmp"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) approvalPut(b *command.ApprovalPut) (any, error) {
	a := b.Approval
	if err := a.Validate(); err != nil {
		return nil, err
	}
	if _, ok := p.tx.Approval(a.ID); ok {
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s already exists", a.ID)
	}
	pending := 0
	for _, o := range p.tx.Approvals() {
		if o.IsOpen(p.header.Time) {
			pending++
		}
	}
	if pending >= fleet.MaxPendingApprovals {
		return nil, fleet.NewError(fleet.ErrRateLimited, "approval", "the limit of %d pending approvals is reached: approve or deny some first", pending)
	}
	p.evictApprovals()
	a.State, a.Meta = fleet.ApprovalPending, p.meta(fleet.Meta{})
	p.tx.PutApproval(a)
	return a, p.audit(b, "approval/"+string(a.ID), "", nil, a)
}

// evictApprovals makes room for a new approval by deleting the oldest finished or expired approvals.
func (p *processor) evictApprovals() {
	all := p.tx.Approvals()
	finished := slices.DeleteFunc(slices.Clone(all), func(a fleet.Approval) bool {
		return p.header.Time.Before(a.ExpiresAt) && (a.State == fleet.ApprovalPending || a.State == fleet.ApprovalApproved)
	})
	slices.SortFunc(finished, func(a, b fleet.Approval) int { return cmp.Compare(a.Revision, b.Revision) })
	for i := 0; i < len(finished) && len(all)-i >= fleet.MaxApprovals; i++ {
		p.tx.DeleteApproval(finished[i].ID)
	}
}

func (p *processor) approvalDecide(b *command.ApprovalDecide) (any, error) {
	before, ok := p.tx.Approval(b.ID)
	switch {
	case !ok:
		return nil, fleet.NewError(fleet.ErrNotFound, "approval", "approval %s does not exist", b.ID)
	case before.State != fleet.ApprovalPending:
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s is already %s", b.ID, before.State)
	case !before.IsOpen(p.header.Time):
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s has expired: repeat the request", b.ID)
	case b.Approve && (b.By == "" || b.By == before.Requester):
		return nil, fleet.NewError(fleet.ErrDenied, "approval", "approval %s must be granted by a user other than the requester %s", b.ID, before.Requester)
	case b.Approve && p.shareIntroducer(b.By, before.Requester):
		return nil, fleet.NewError(fleet.ErrDenied, "approval", "approval %s needs an independent approver: %s and %s count as one, because one of them, or the same "+
			"third user, created the other's first token while two-person approval was enabled (see 'fleetctl "+
			"user show')", b.ID, b.By, before.Requester)
	}
	a := before
	a.State, a.Approver, a.DecidedAt, a.Meta = fleet.ApprovalDenied, b.By, p.header.Time, p.meta(before.Meta)
	if b.Approve {
		a.State = fleet.ApprovalApproved
	}
	p.tx.PutApproval(a)
	return a, p.audit(b, "approval/"+string(a.ID), "", before, a)
}

// shareIntroducer reports whether two users could be the same person. The creator of a user's first token could have
// kept it.
func (p *processor) shareIntroducer(a, b fleet.UserID) bool {
	chain := p.introducers(a)
	return slices.ContainsFunc(p.introducers(b), func(id fleet.UserID) bool { return slices.Contains(chain, id) })
}

// introducers returns id followed by the chain of users who introduced it.
func (p *processor) introducers(id fleet.UserID) []fleet.UserID {
	var all []fleet.UserID
	for id != "" && !slices.Contains(all, id) {
		all = append(all, id)
		u, _ := p.tx.User(id)
		id = u.IntroducedBy
	}
	return all
}

// consumeApproval marks the command's approval as executed in the same transaction, so that it can be used only once.
// Later commands of the same request may use it too.
func (p *processor) consumeApproval() error {
	id := p.header.Approval
	if id == "" {
		return nil
	}
	a, ok := p.tx.Approval(id)
	switch {
	case ok && a.State == fleet.ApprovalExecuted && a.RequestID == p.header.RequestID:
		return nil
	case !ok || a.State != fleet.ApprovalApproved || a.Requester != p.header.User || a.Approver != p.header.ApprovedBy:
		return fleet.NewError(fleet.ErrConflict, "approval", "approval %s cannot be executed: its state is %s", id, a.State)
	case !p.header.Time.Before(a.ExpiresAt):
		return fleet.NewError(fleet.ErrConflict, "approval", "approval %s has expired: repeat the request", id)
	}
	a.State, a.RequestID, a.Meta = fleet.ApprovalExecuted, p.header.RequestID, p.meta(a.Meta)
	p.tx.PutApproval(a)
	return nil
}

func (p *processor) approvalFinish(b *command.ApprovalFinish) (any, error) {
	before, ok := p.tx.Approval(b.ID)
	switch {
	case !ok:
		return nil, fleet.NewError(fleet.ErrNotFound, "approval", "approval %s does not exist", b.ID)
	case before.State != fleet.ApprovalApproved:
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "approval %s is already %s", b.ID, before.State)
	}
	a := before
	a.State, a.RequestID, a.Detail, a.Meta = fleet.ApprovalExecuted, p.header.RequestID, b.Detail, p.meta(before.Meta)
	if b.Failed {
		a.State = fleet.ApprovalFailed
	}
	p.tx.PutApproval(a)
	return a, p.audit(b, "approval/"+string(a.ID), "", before, a)
}
