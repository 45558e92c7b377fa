// Package triggers implements the leader loop that evaluates the tenants' triggers. When the events of a client address
// reach a threshold, the loop temporarily adds the address to the graylist or denylist and sends a notification.
//
// List entries are stored in the replicated state. Events come from this member's store, and no action is taken while
// it is unreadable. Allowlisted addresses are never listed, and each trigger has a limit on its entries.
package triggers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// interval is the trigger evaluation period.
const interval = 15 * time.Second

// Loop evaluates triggers.
type Loop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Suspects returns the addresses whose stored events reach a trigger's threshold.
	Suspects func(context.Context, fleet.TenantID, fleet.TriggerSpec, time.Time) ([]fleet.Suspect, error)
	// Listed returns the list that an address is on, considering all entries and feeds of a tenant.
	Listed func(fleet.TenantID, netip.Addr) (fleet.IPList, error)
	// Notify, if not nil, notifies the tenant's integrations at least once per address.
	Notify func(context.Context, fleet.Trigger, fleet.Suspect)
	Logger *slog.Logger
	Now    func() time.Time

	// notified holds, for notify-only triggers, the time until which each address is not reported again.
	notified map[fleet.TriggerID]map[string]time.Time
}

// Run runs the loop until ctx is canceled or quorum is lost. Other errors are logged.
func (l *Loop) Run(ctx context.Context) error {
	l.notified = map[fleet.TriggerID]map[string]time.Time{}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		for _, t := range l.State.Read().Triggers() {
			if err := l.evaluate(ctx, t); err != nil && ctx.Err() == nil {
				if errors.Is(err, fleet.ErrUnavailable) {
					return err
				}
				l.Logger.WarnContext(ctx, "failed to evaluate trigger", "trigger", t.ID, "tenant", t.Tenant, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (l *Loop) evaluate(ctx context.Context, t fleet.Trigger) error {
	now := l.Now()
	suspects, err := l.Suspects(ctx, t.Tenant, t.Spec, now)
	if err != nil || len(suspects) == 0 {
		return err
	}
	if t.Spec.List == "" {
		l.notifyOnce(ctx, t, suspects, now)
		return nil
	}
	capacity := t.Spec.Entries()
	current := map[string]bool{}
	for _, e := range l.State.Read().ListEntriesOf(t.Tenant) {
		if e.Expired(now) {
			continue
		}
		current[e.Target] = true
		if e.Trigger == t.ID {
			capacity--
		}
	}
	b := command.ListsChange{Tenant: t.Tenant, Trigger: t.ID}
	var put []fleet.Suspect
	for _, s := range suspects {
		a, err := netip.ParseAddr(s.Address)
		if err != nil || current[fleet.PrefixTarget(netip.PrefixFrom(a, a.BitLen()))] || len(put) == fleet.MaxListChange {
			continue
		}
		if on, err := l.Listed(t.Tenant, a); err != nil || on == fleet.ListAllow || on == t.Spec.List ||
			on == fleet.ListDeny {
			continue // allowlisted or already listed
		}
		if len(put) >= capacity {
			l.Logger.WarnContext(ctx, "trigger reached its entry limit", "trigger", t.ID, "tenant", t.Tenant, "limit",
				t.Spec.Entries())
			break
		}
		put = append(put, s)
		b.Put = append(b.Put, command.ListPut{
			Target: a.String(), List: t.Spec.List, ExpiresAt: now.Add(t.Spec.TTL()).UTC().Truncate(time.Second),
			Reason: fmt.Sprintf("trigger %s: %d %s within %s", t.ID, s.Count, t.Spec.Count, t.Spec.Window()),
		})
	}
	if len(put) == 0 {
		return nil
	}
	if _, err := l.Proposer.Propose(ctx, leader.Header("triggers", now), b); err != nil {
		return fmt.Errorf("apply trigger %s: %w", t.ID, err)
	}
	if t.Spec.Notify && l.Notify != nil {
		for _, s := range put {
			l.Notify(ctx, t, s)
		}
	}
	return nil
}

// notifyOnce sends one notification per address and trigger window.
func (l *Loop) notifyOnce(ctx context.Context, t fleet.Trigger, suspects []fleet.Suspect, now time.Time) {
	before, next := l.notified[t.ID], map[string]time.Time{}
	for _, s := range suspects {
		if until := before[s.Address]; now.Before(until) {
			next[s.Address] = until
			continue
		}
		next[s.Address] = now.Add(t.Spec.Window())
		if l.Notify != nil {
			l.Notify(ctx, t, s)
		}
	}
	l.notified[t.ID] = next
}
