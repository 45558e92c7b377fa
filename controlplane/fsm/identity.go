package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) nodeRotate(b *command.NodeRotate) (any, error) {
	before, err := p.activeNode(b.ID)
	if err != nil {
		return nil, err
	}
	if err := before.CheckAccess(); err != nil {
		return nil, err
	}
	n := before
	switch {
	case b.SPKI == before.Identity.SPKI:
		// The node holds the current key and is retrying after a lost response.
	case b.From == before.Identity.SPKI:
		n.Identity.SPKI = b.SPKI
		n.Renewal.Generation++
	default:
		return p.lockNode(before, "a machine with a copy of the identity requested a renewal with a superseded key")
	}
	n.Identity.NotAfter, n.Meta = b.NotAfter, p.meta(before.Meta)
	p.tx.PutNode(n)
	return n, p.audit(b, "node/"+string(n.ID), "", before, n)
}

func (p *processor) nodeLock(b *command.NodeLock) (any, error) {
	before, err := p.activeNode(b.ID)
	switch {
	case err != nil:
		return nil, err
	case b.Reason == "" || len(b.Reason) > fleet.MaxCommentLength:
		return nil, fleet.Invalid("reason", "a lock needs a reason of 1 to %d bytes", fleet.MaxCommentLength)
	case before.Lock != nil:
		return nil, fleet.NewError(fleet.ErrConflict, "node", "node %s is already locked: %s", b.ID, before.Lock.Reason)
	}
	return p.lockNode(before, b.Reason)
}

// lockNode locks a node. It is audited as node_lock regardless of which command detected the clone.
func (p *processor) lockNode(before fleet.Node, reason string) (any, error) {
	n := before
	n.Lock, n.Meta = &fleet.NodeLock{At: p.header.Time, Reason: reason}, p.meta(before.Meta)
	p.tx.PutNode(n)
	return n, p.audit(command.NodeLock{}, "node/"+string(n.ID), "", before, n)
}

func (p *processor) nodeUnlock(b *command.NodeUnlock) (any, error) {
	before, err := p.activeNode(b.ID)
	if err != nil {
		return nil, err
	}
	if before.Lock == nil {
		return nil, fleet.NewError(fleet.ErrConflict, "node", "node %s is not locked", b.ID)
	}
	n := before
	n.Lock, n.Meta = nil, p.meta(before.Meta)
	p.tx.PutNode(n)
	return n, p.audit(b, "node/"+string(n.ID), "", before, n)
}
