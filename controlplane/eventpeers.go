package controlplane

import (
	"context"
	"net/url"
	"strconv"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// eventPeers fetches events from other members for repair.
type eventPeers struct{ m *member }

// Others returns the IDs of all other members.
func (p eventPeers) Others() (ids []fleet.MemberID) {
	for _, other := range p.m.state.Read().Members() {
		if other.ID != p.m.config.Member {
			ids = append(ids, other.ID)
		}
	}
	return ids
}

// Watermarks returns a page of a member's watermarks, one per node boot.
func (p eventPeers) Watermarks(ctx context.Context, id fleet.MemberID, after events.BootWatermark) ([]events.BootWatermark, error) {
	q := url.Values{}
	if after.Node != "" {
		q = url.Values{"node": {string(after.Node)}, "boot": {after.Boot}}
	}
	page, err := getFromPeer[apiv1.Page[events.BootWatermark]](ctx, p.m, id, "/v1/cluster/events/inventory", q)
	return page.Items, err
}

// Part returns the events of a span that a member stores.
func (p eventPeers) Part(ctx context.Context, id fleet.MemberID, s events.Span) (events.Part, error) {
	q := url.Values{"node": {string(s.Node)}, "boot": {s.Boot}, "from": {strconv.FormatUint(s.From, 10)}, "to": {strconv.FormatUint(s.To, 10)}}
	return getFromPeer[events.Part](ctx, p.m, id, "/v1/cluster/events/part", q)
}

func getFromPeer[T any](ctx context.Context, m *member, id fleet.MemberID, path string, q url.Values) (resp T, err error) {
	c, err := m.peer(id)
	if err != nil {
		return resp, err
	}
	defer c.Close()
	return client.Get[T](ctx, c, path, q)
}
