package peers

import (
	"context"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// AuditSegment downloads an audit segment from the first other member that has it.
func (p *Peers) AuditSegment(ctx context.Context, s fleet.AuditSegment) (b []byte, err error) {
	err = fleet.NewError(fleet.ErrNotFound, "digest", "there is no other member")
	for _, id := range p.Others() {
		err = p.call(id, func(c client.Internal) (err error) {
			b, err = c.GetAuditSegment(ctx, s.Digest)
			return err
		})
		if err == nil {
			return b, nil
		}
	}
	return nil, err
}

// Audit reports which audit segments the members store.
type Audit struct {
	Peers *Peers
	// Local returns the segments that this member stores.
	Local func() []fleet.Digest
}

// Inventory returns the audit segments that a member stores on disk, among those that still have entries in the
// state.
func (a Audit) Inventory(ctx context.Context, id fleet.MemberID) (map[fleet.Digest]bool, error) {
	stored := map[fleet.Digest]bool{}
	if id == a.Peers.opts.Member {
		for _, d := range a.Local() {
			stored[d] = true
		}
		return stored, nil
	}
	c, err := a.Peers.Client(id)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	resp, err := c.Internal().ListAuditSegments(ctx)
	for _, d := range resp.Digests {
		stored[d] = true
	}
	return stored, err
}

// Watermarks returns a page of a member's watermarks, one per node boot.
func (p *Peers) Watermarks(
	ctx context.Context, id fleet.MemberID, after events.BootWatermark,
) ([]events.BootWatermark, error) {
	var page apiv1.Page[events.BootWatermark]
	err := p.call(id, func(c client.Internal) error { return c.ListEventWatermarks(ctx, after.Node, after.Boot, &page) })
	return page.Items, err
}

// Part returns the events of a span that a member stores.
func (p *Peers) Part(ctx context.Context, id fleet.MemberID, s events.Span) (events.Part, error) {
	var part events.Part
	err := p.call(id, func(c client.Internal) error { return c.GetEventRange(ctx, s.Node, s.Boot, s.From, s.To, &part) })
	return part, err
}

// call runs f with a client for a member.
func (p *Peers) call(id fleet.MemberID, f func(client.Internal) error) error {
	c, err := p.Client(id)
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c.Internal())
}
