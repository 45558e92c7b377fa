package hosts_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// claim adds a host for a tenant and returns the host or waiting claim.
func (m *machine) claim(t *testing.T, tenant fleet.TenantID, name fleet.HostName, label string) fleet.Host {
	t.Helper()
	m.host(t, tenant, name, label)
	h, _, _ := m.state.Read().TenantHost(tenant, name)
	return h
}

// waitFor blocks until ok is true for the current version of h, which is the zero Host once it is deleted.
func (m *machine) waitFor(t *testing.T, h fleet.Host, condition string, ok func(fleet.Host) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for {
		ws := m.state.Watch(state.Hosts, state.Claims)
		now, _, _ := m.state.Read().TenantHost(h.Tenant, h.Name)
		if ok(now) {
			return
		}
		if ws.WatchCtx(ctx) != nil {
			t.Fatalf("%s of %s is not %s: %+v", h.Name, h.Tenant, condition, now)
		}
	}
}

func isPendingDNS(h fleet.Host) bool { return h.Observed.Phase == fleet.PhasePendingDNS }

func isDeleted(h fleet.Host) bool { return h.Name == "" || h.Deleting() }

// The tenant that sets its DNS records gets the name and a certificate, regardless of which claim came first.
func TestClaim_ProofWins(t *testing.T) {
	w := newFixture(t)
	w.tenant(t, "squatter")
	w.background(w.loop(nil).Run)
	for _, tt := range []struct {
		name            string
		squatted, owned fleet.HostName
		ownerFirst      bool
	}{
		{"same", "a.example.com", "a.example.com", false},
		{"parent", "b.example.com", "api.b.example.com", false},
		{"child", "api.c.example.com", "c.example.com", false},
		{"wildcard", "*.d.example.com", "api.d.example.com", false},
		{"owner-first", "e.example.com", "e.example.com", true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var owner fleet.Host
			if tt.ownerFirst {
				owner = w.claim(t, "acme", tt.owned, "o-"+tt.name)
			}
			squatter := w.claim(t, "squatter", tt.squatted, "s-"+tt.name)
			if !tt.ownerFirst {
				owner = w.claim(t, "acme", tt.owned, "o-"+tt.name)
			}
			w.waitFor(t, owner, "checked", isPendingDNS)
			w.waitFor(t, squatter, "checked", isPendingDNS)
			w.setRecords(owner.Records(zone)...)
			w.waitFor(t, squatter, "evicted", isDeleted)
			if !tt.ownerFirst { // simulate the deletion loop after the nodes have dropped the host
				w.must(t, command.HostDelete{Name: squatter.Name, Tenant: squatter.Tenant})
			}
			w.wait(t, owner.Name, "active", isActive)
			if c, _ := w.state.Read().Certificate(owner.Name); c.Tenant != "acme" {
				t.Errorf("the certificate belongs to %q, want acme", c.Tenant)
			}
		})
	}
}

func TestClaim_Expires(t *testing.T) {
	w := newFixture(t)
	w.tenant(t, "beta")
	host, waiting := w.claim(t, "acme", "a.example.com", "l1"), w.claim(t, "beta", "a.example.com", "l2")
	late := w.claim(t, "acme", "b.example.com", "l3")
	// The claims were last checked long ago, and their next regular check is after the deadline.
	for _, h := range []fleet.Host{host, waiting, late} {
		h.Observed.Routing.NextCheck = h.Desired.ClaimExpiresAt.Add(24 * time.Hour)
		w.must(t, command.HostObserve{Name: h.Name, Tenant: h.Tenant, Observed: h.Observed})
	}
	w.setRecords(late.Records(zone)[0])
	w.mu.Lock()
	w.skew = fleet.ClaimLifetime
	w.mu.Unlock()
	w.background(w.loop(nil).Run)

	w.waitFor(t, host, "expired", isDeleted)
	w.waitFor(t, waiting, "expired", isDeleted)
	w.waitFor(t, late, "proven by the final check", func(h fleet.Host) bool { return !isDeleted(h) && !h.Unproven() })
	for _, tenant := range []fleet.TenantID{"acme", "beta"} {
		expired := false
		for _, e := range w.state.Read().AuditAfter(tenant, 0, 100) {
			expired = expired || e.Object == "host/a.example.com" && strings.Contains(e.Reason, "claim expired")
		}
		if !expired {
			t.Errorf("the audit log of %s has no entry for the expiry", tenant)
		}
	}
}
