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
		if err := p.evictFinding(all); err != nil {
			return nil, err
		}
	}
	f.Meta = p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", orNil(before, ok), f)
}

// evictFinding makes room for a new finding by deleting the finding that was closed first.
func (p *processor) evictFinding(all []fleet.ReleaseFinding) error {
	var oldest *fleet.ReleaseFinding
	for _, f := range all {
		if !f.IsOpen() && (oldest == nil || f.ClosedAt.Before(oldest.ClosedAt)) {
			oldest = &f
		}
	}
	if oldest == nil {
		return fleet.NewError(fleet.ErrTooLarge, "finding", "the limit of %d open findings is reached: close some first", len(all))
	}
	p.tx.DeleteReleaseFinding(oldest.ID)
	return nil
}

func (p *processor) releaseFindingClose(b *command.ReleaseFindingClose) (any, error) {
	before, ok := p.tx.ReleaseFinding(b.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "finding", "finding %.128s does not exist: see 'fleetctl release finding list'", b.ID)
	}
	if p.header.Reason == "" {
		return nil, fleet.Invalid("reason", "a reason is required to close %s", before)
	}
	f := before
	f.ClosedAt, f.CloseReason, f.Meta = p.header.Time, p.header.Reason, p.meta(before.Meta)
	p.tx.PutReleaseFinding(f)
	return f, p.audit(b, "release_finding/"+f.ID, "", before, f)
}
