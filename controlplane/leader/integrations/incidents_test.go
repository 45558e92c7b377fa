package integrations_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// noticeRecorder records incident notices.
type noticeRecorder struct {
	mu      sync.Mutex
	notices []string
}

func (p *noticeRecorder) notify(_ context.Context, e fleet.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.notices = append(p.notices, string(e.Tenant)+": "+e.Rules[0].Message)
}

// wantNotices checks the notices received since the last call.
func (p *noticeRecorder) wantNotices(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	slices.Sort(p.notices)
	if diff := cmp.Diff(want, p.notices); diff != "" {
		t.Error(diff)
	}
	p.notices = nil
}

func TestIncidentLoop_NotifiesOncePerUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, p := state.New(), &noticeRecorder{}
		l := integrations.NewIncidentLoop(integrations.IncidentOptions{
			State: s, VendorTenant: "ops", Notify: p.notify, Telemetry: observability.Discard(), Now: time.Now,
		})
		lead := func() (stop func()) {
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- l.Run(ctx) }()
			return func() {
				cancel()
				if err := <-done; err != nil {
					t.Error(err)
				}
			}
		}
		revision := uint64(0)
		put := func(id, title string, at fleet.IncidentState, tenants ...fleet.TenantID) {
			revision++
			tx := s.Write()
			tx.PutIncident(fleet.Incident{
				ID: id, State: at,
				IncidentSpec: fleet.IncidentSpec{Title: title, Severity: fleet.FindingHigh, Tenants: tenants},
				Meta:         fleet.Meta{Revision: revision, UpdatedAt: time.Now()},
			})
			tx.Commit()
		}

		put("in-1", "long ago", fleet.IncidentOpen, "acme")
		time.Sleep(time.Hour)
		stop := lead()
		p.wantNotices(t)
		put("in-2", "slow", fleet.IncidentOpen, "acme")
		p.wantNotices(t, "acme: slow (open)", "ops: slow (open)")
		put("in-3", "internal only", fleet.IncidentOpen, "ops")
		p.wantNotices(t, "ops: internal only (open)")
		put("in-2", "slow", fleet.IncidentResolved, "acme", "shop")
		p.wantNotices(t, "acme: slow (resolved)", "ops: slow (resolved)", "shop: slow (resolved)")
		stop()

		// The previous leader may not have sent this notice.
		time.Sleep(time.Hour)
		put("in-4", "lost", fleet.IncidentOpen)
		time.Sleep(time.Minute)
		stop = lead()
		p.wantNotices(t, "ops: lost (open)")
		stop()
	})
}
