package peers

import (
	"context"
	"net/url"
	"strconv"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// AuditSegment downloads an audit segment from another member.
func (p *Peers) AuditSegment(ctx context.Context, s fleet.AuditSegment) ([]byte, error) {
	return p.Fetch(ctx, "/v1/cluster/audit/segments/"+string(s.Digest))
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
	resp, err := client.Get[apiv1.StoredAuditSegments](ctx, c, "/v1/cluster/audit/inventory", nil)
	for _, d := range resp.Digests {
		stored[d] = true
	}
	return stored, err
}

// Watermarks returns a page of a member's watermarks, one per node boot.
func (p *Peers) Watermarks(ctx context.Context, id fleet.MemberID, after events.BootWatermark) ([]events.BootWatermark, error) {
	q := url.Values{}
	if after.Node != "" {
		q = url.Values{"node": {string(after.Node)}, "boot": {after.Boot}}
	}
	page, err := getFromPeer[apiv1.Page[events.BootWatermark]](ctx, p, id, "/v1/cluster/events/inventory", q)
	return page.Items, err
}

// Part returns the events of a span that a member stores.
func (p *Peers) Part(ctx context.Context, id fleet.MemberID, s events.Span) (events.Part, error) {
	q := url.Values{"node": {string(s.Node)}, "boot": {s.Boot}, "from": {strconv.FormatUint(s.From, 10)}, "to": {strconv.FormatUint(s.To, 10)}}
	return getFromPeer[events.Part](ctx, p, id, "/v1/cluster/events/part", q)
}

func getFromPeer[T any](ctx context.Context, p *Peers, id fleet.MemberID, path string, q url.Values) (resp T, err error) {
	c, err := p.Client(id)
	if err != nil {
		return resp, err
	}
	defer c.Close()
	return client.Get[T](ctx, c, path, q)
}
