package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// nodeReleasesPut stores metadata that the proposer has verified. Verifying it here could let members of different
// versions reach different results and diverge.
func (p *processor) nodeReleasesPut(b *command.NodeReleasesPut) (any, error) {
	before, exists := p.tx.NodeReleases()
	if err := checkPreconditions(command.Put{Create: b.IfRevision == 0, IfRevision: b.IfRevision}, exists, before.Meta, "the list of releases"); err != nil {
		return nil, err
	}
	if b.Published.ID != updates.PublishedID {
		return nil, fleet.Invalid("id", "%q is not the list of releases", b.Published.ID)
	}
	next := b.Published
	next.Meta = p.meta(before.Meta)
	p.tx.PutNodeReleases(next)
	return next.Summary(), p.audit(b, "node_releases", "", orNil(before.Summary(), exists), next.Summary())
}
