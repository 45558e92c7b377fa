package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// registerEventPeers registers the operations that members use to repair their event stores.
func (a *API) registerEventPeers() {
	handle(a, op("events-inventory", http.MethodGet, "/v1/cluster/events/inventory", "List this member's event watermarks per node and boot", membersOnly, fleet.PermMember, fleet.DutyCloud).locally(), a.eventWatermarks)
	handle(a, op("events-part", http.MethodGet, "/v1/cluster/events/part", "Fetch a range of events by node, boot and sequence number", membersOnly, fleet.PermMember, fleet.DutyCloud).locally(), a.eventRange)
}

// WatermarkQuery is the position after which a page of watermarks starts.
type WatermarkQuery struct {
	Node string `query:"node" maxLength:"63" doc:"Node ID of the last item on the previous page."`
	Boot string `query:"boot" maxLength:"63" doc:"Boot ID of the last item on the previous page."`
}

func (a *API) eventWatermarks(ctx context.Context, in *WatermarkQuery) (*Body[client.Page[events.Held]], error) {
	page, err := a.o.Events.Held(ctx, events.Held{Node: fleet.NodeID(in.Node), Boot: in.Boot})
	return &Body[client.Page[events.Held]]{Body: client.Page[events.Held]{Items: page}}, err
}

// EventRangeQuery selects a range of events.
type EventRangeQuery struct {
	Node string `query:"node" required:"true" maxLength:"63" doc:"Node ID."`
	Boot string `query:"boot" required:"true" maxLength:"63" doc:"Boot ID of the node."`
	From uint64 `query:"from" required:"true" minimum:"1" doc:"First sequence number."`
	To   uint64 `query:"to" required:"true" minimum:"1" doc:"Last sequence number. The response may end earlier."`
}

func (a *API) eventRange(ctx context.Context, in *EventRangeQuery) (*Body[events.Part], error) {
	part, err := a.o.Events.Part(ctx, events.Span{Node: fleet.NodeID(in.Node), Boot: in.Boot, From: in.From, To: in.To})
	return &Body[events.Part]{Body: part}, err
}
