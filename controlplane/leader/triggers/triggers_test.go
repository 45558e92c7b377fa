package triggers_test

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/triggers"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// fixture applies proposals to a real state machine.
type fixture struct {
	*fsmtest.Log
	t     *testing.T
	state *state.Store
}

func (f *fixture) mustPropose(bs ...command.Body) {
	f.t.Helper()
	for _, b := range bs {
		if _, err := f.Propose(f.t.Context(),
			command.Header{Time: time.Now(), Actor: fleet.Actor{Name: "op", Party: fleet.Vendor}}, b); err != nil {
			f.t.Fatalf("%s: %v", b.Type(), err)
		}
	}
}

// graylist returns the unexpired addresses on the graylist.
func (f *fixture) graylist() string {
	var list []string
	for _, e := range f.state.Read().ListEntriesOf("acme") {
		if e.List == fleet.ListGray && !e.Expired(time.Now()) {
			list = append(list, e.Target)
		}
	}
	return strings.Join(list, " ")
}

func newFixture(t *testing.T, spec fleet.TriggerSpec) *fixture {
	t.Helper()
	s := state.New()
	f := &fixture{t: t, state: s, Log: fsmtest.NewLog(s)}
	tx := s.Write()
	tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Form: fleet.SecurityEdge, Group: "default"}})
	tx.Commit()
	f.mustPropose(
		command.TriggerPut{Put: command.Put{Create: true}, ID: "t", Tenant: "acme", Spec: spec},
		command.ListsChange{Tenant: "acme", Put: []command.ListPut{{Target: "192.0.2.1", List: fleet.ListAllow}}},
	)
	return f
}

func TestLoop_LimitAndAllowlist(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, fleet.TriggerSpec{
			Count: fleet.CountPayloads, Threshold: 3, WindowSeconds: 3600, List: fleet.ListGray, TTLSeconds: 3600,
			MaxEntries: 2, Notify: true,
		})
		suspects := []fleet.Suspect{
			{Address: "192.0.2.1", Count: 9},
			{Address: "192.0.2.2", Count: 5},
			{Address: "no address", Count: 5},
			{Address: "192.0.2.3", Count: 4},
			{Address: "192.0.2.4", Count: 3},
		}
		var failing error
		var mu sync.Mutex
		var notified []string
		l := &triggers.Loop{
			State: f.state, Proposer: f, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
			Suspects: func(context.Context, fleet.TenantID, fleet.TriggerSpec, time.Time) ([]fleet.Suspect, error) {
				mu.Lock()
				defer mu.Unlock()
				return suspects, failing
			},
			Listed: func(_ fleet.TenantID, a netip.Addr) (fleet.IPList, error) {
				e, _ := f.state.Read().ListEntry("acme", a.String())
				return e.List, nil
			},
			Notify: func(_ context.Context, _ fleet.Trigger, s fleet.Suspect) { notified = append(notified, s.Address) },
		}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- l.Run(ctx) }()
		synctest.Wait()
		if got := f.graylist(); got != "192.0.2.2 192.0.2.3" || len(notified) != 2 {
			t.Errorf("graylist = %q, notified = %v", got, notified)
		}
		e, _ := f.state.Read().ListEntry("acme", "192.0.2.2")
		if e.CreatedBy != "leader/triggers" || e.Trigger != "t" || !strings.Contains(e.Reason, "5 payloads") ||
			time.Until(e.ExpiresAt) > time.Hour {
			t.Errorf("entry %+v", e)
		}
		index := f.LastIndex()
		time.Sleep(time.Minute)
		synctest.Wait()
		if f.LastIndex() != index || len(notified) != 2 {
			t.Error("trigger fired again for listed addresses")
		}
		mu.Lock()
		suspects, failing = nil, errors.New("store unavailable")
		mu.Unlock()
		time.Sleep(time.Hour)
		synctest.Wait()
		if got := f.graylist(); got != "" {
			t.Errorf("graylist after expiry = %q, want empty", got)
		}
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestLoop_NotifiesOncePerWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, fleet.TriggerSpec{Count: fleet.CountHits, Threshold: 3, WindowSeconds: 600, Notify: true})
		notified := 0
		l := &triggers.Loop{
			State: f.state, Proposer: f, Logger: slog.New(slog.DiscardHandler), Now: time.Now,
			Suspects: func(context.Context, fleet.TenantID, fleet.TriggerSpec, time.Time) ([]fleet.Suspect, error) {
				return []fleet.Suspect{{Address: "192.0.2.2", Count: 5}}, nil
			},
			Notify: func(context.Context, fleet.Trigger, fleet.Suspect) { notified++ },
		}
		ctx, stop := context.WithTimeout(t.Context(), 15*time.Minute)
		defer stop()
		if err := l.Run(ctx); err != nil {
			t.Error(err)
		}
		if notified != 2 { // once per window
			t.Errorf("got %d notifications, want 2", notified)
		}
	})
}
