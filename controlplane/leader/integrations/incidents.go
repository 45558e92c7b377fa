package integrations

import (
	"context"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// IncidentOptions configures an IncidentLoop.
type IncidentOptions struct {
	State *state.Store
	// VendorTenant, if not empty, is notified of every incident.
	VendorTenant fleet.TenantID
	// Notify sends an event to the integrations of its tenant.
	Notify    func(context.Context, fleet.Event)
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

// incidentResendWindow is the maximum age of an update that a new leader resends, in case the previous leader failed
// before sending it.
const incidentResendWindow = 10 * time.Minute

// IncidentLoop sends incident notices to the integrations of the affected tenants and of the vendor's tenant.
//
// It stores nothing. A new leader resends recent notices with the same IDs, so receivers can deduplicate them. Every
// member also exports the number of unacknowledged incidents for alerting.
type IncidentLoop struct{ o IncidentOptions }

// NewIncidentLoop returns an IncidentLoop and registers its gauge.
func NewIncidentLoop(o IncidentOptions) *IncidentLoop {
	l := &IncidentLoop{o}
	o.Telemetry.Gauge("edgefleet_incidents", l.countOpen)
	return l
}

// countOpen counts the unacknowledged incidents by severity.
func (l *IncidentLoop) countOpen() (out []observability.Sample) {
	n := map[fleet.FindingSeverity]float64{}
	for _, i := range l.o.State.Read().Incidents() {
		if i.State == fleet.IncidentOpen {
			n[i.Severity]++
		}
	}
	for _, s := range fleet.FindingSeverities {
		out = append(out, observability.Sample{
			Value: n[s], Attrs: []attribute.KeyValue{attribute.String("severity", string(s))},
		})
	}
	return out
}

// Run runs the loop until ctx is canceled.
func (l *IncidentLoop) Run(ctx context.Context) error {
	since, sent := l.o.Now().Add(-incidentResendWindow), map[fleet.EventID]bool{}
	for ctx.Err() == nil {
		changed := l.o.State.Watch(state.Incidents)
		next := map[fleet.EventID]bool{}
		for _, i := range l.o.State.Read().Incidents() {
			if i.UpdatedAt.Before(since) {
				continue
			}
			tenants := i.Tenants
			if l.o.VendorTenant != "" && !slices.Contains(tenants, l.o.VendorTenant) {
				tenants = append(slices.Clone(tenants), l.o.VendorTenant)
			}
			for _, t := range tenants {
				e := i.Notice(t)
				if next[e.ID] = true; !sent[e.ID] {
					l.o.Notify(ctx, e)
				}
			}
		}
		sent = next
		_ = changed.WatchCtx(ctx) // the loop condition checks ctx
	}
	return nil
}
