package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) releaseFindingPut(b *command.ReleaseFindingPut) (any, error) {
	f := b.Finding
	f.ID = fleet.FindingID(f.Release, f.Name)
	if err := f.Validate(); err != nil {
		return nil, err
	}
	before, ok := p.tx.ReleaseFinding(f.ID)
	if all := p.tx.ReleaseFindings(); !ok && len(all) >= fleet.MaxFindings {
		if err := p.forgetFinding(all); err != nil {
			return nil, err
		}
	}
	f.Meta = p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", orNil(before, ok), f)
}

// forgetFinding makes room for one more: the one that was closed first goes.
func (p *processor) forgetFinding(all []fleet.ReleaseFinding) error {
	var oldest *fleet.ReleaseFinding
	for _, f := range all {
		if !f.IsOpen() && (oldest == nil || f.ClosedAt.Before(oldest.ClosedAt)) {
			oldest = &f
		}
	}
	if oldest == nil {
		return fleet.NewError(fleet.ErrTooLarge, "finding", "%d findings are open, which is the limit: close some", len(all))
	}
	p.tx.DeleteReleaseFinding(oldest.ID)
	return nil
}

func (p *processor) releaseFindingClose(b *command.ReleaseFindingClose) (any, error) {
	before, ok := p.tx.ReleaseFinding(b.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "finding", "there is no finding %.128s: see 'fleetctl release finding list'", b.ID)
	}
	if p.header.Reason == "" {
		return nil, fleet.Invalid("reason", "say with a reason why %s needs no more care", before)
	}
	f := before
	f.ClosedAt, f.CloseReason, f.Meta = p.header.Time, p.header.Reason, p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", before, f)
}
