package triggers

import (
	"context"
	"log/slog"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// EventStore queries the stored attack events.
type EventStore interface {
	Query(ctx context.Context, q events.Query) (events.Page, error)
}

// Notifier reports fired triggers.
type Notifier struct {
	Events EventStore
	// Send delivers a notice to a tenant's integrations. It is nil on a member without the KEK.
	Send   func(context.Context, fleet.Event)
	Logger *slog.Logger
	Now    func() time.Time
}

// Notify logs a fired trigger and notifies the tenant. The notice is based on the client's latest event.
func (n *Notifier) Notify(ctx context.Context, t fleet.Trigger, s fleet.Suspect) {
	n.Logger.InfoContext(ctx, "trigger fired", "trigger", t.ID, "tenant", t.Tenant, "counted", string(t.Spec.Count),
		"count", s.Count)
	if n.Send == nil {
		return
	}
	now := n.Now()
	var last fleet.Event
	page, err := n.Events.Query(ctx, events.Query{Tenant: t.Tenant, Client: s.Address, Limit: 1})
	switch {
	case err != nil:
		n.Logger.WarnContext(ctx, "failed to read the latest event for a trigger, sending the notice without it",
			"trigger", t.ID, "err", err)
	case len(page.Events) > 0:
		last = page.Events[0]
	}
	n.Send(ctx, t.Notice(s, last, now))
}
