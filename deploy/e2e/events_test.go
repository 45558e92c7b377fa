package e2e_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// attackers sends attacks through every node until stop is called.
type attackers struct {
	stop func()

	mu sync.Mutex
	// pages lists the pages of the attacks that were blocked.
	pages []string
}

func (d *loadedFleet) startAttacks() *attackers {
	ctx, cancel := context.WithCancel(d.t.Context())
	var done sync.WaitGroup
	a := &attackers{stop: func() { cancel(); done.Wait() }}
	for i, v := range d.clients {
		done.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				page := fmt.Sprintf("p%d-%05d", i, n)
				status, _, err := v.get(context.WithoutCancel(ctx), "https", attack(page))
				if err != nil || status != http.StatusForbidden {
					d.t.Errorf("%s returned %d for an attack: %v", v.edge, status, err)
					continue
				}
				a.mu.Lock()
				a.pages = append(a.pages, page)
				a.mu.Unlock()
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	return a
}

func (a *attackers) blockedPages() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.pages)
}

// awaitEvents waits until each member stores an event for every page, and checks for duplicates.
func (d *loadedFleet) awaitEvents(pages []string) {
	d.t.Helper()
	for _, m := range d.Members {
		memberClient, missing := d.client(d.t, d.TenantToken, m.API), pages
		ok := poller.Poll(func() bool {
			all, err := memberClient.ListEvents(d.t.Context(), d.Tenant, client.EventFilter{})
			if err != nil {
				return false
			}
			seen := map[string]int{}
			for _, e := range all {
				if seen[e.Path[1:]]++; seen[e.Path[1:]] > 1 && strings.HasPrefix(e.Path, "/p") {
					d.t.Errorf("%s has two events of %s", m.ID, e.Path)
				}
			}
			missing = slices.DeleteFunc(slices.Clone(pages), func(p string) bool { return seen[p] > 0 })
			return len(missing) == 0
		})
		if !ok {
			d.t.Fatalf("%s is missing %d of %d events: %.5q", m.ID, len(missing), len(pages), missing)
		}
	}
}

func TestEvents_SurviveMemberLoss(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: starts a fleet")
	}
	d := newLoadedFleet(t)
	a := d.startAttacks()
	for _, m := range d.Members {
		d.do("kill", m.ID)
		if m.ID != "m1" {
			for _, lost := range []string{"nats", "events"} {
				if err := os.RemoveAll(filepath.Join(d.data(m.ID), lost)); err != nil {
					t.Fatal(err)
				}
			}
		}
		d.do("start", m.ID)
		d.awaitEvents(a.blockedPages()) // until then an event may be on only two members, which must not both be wiped
	}
	a.stop()
	pages := a.blockedPages()
	if len(pages) < 100 {
		t.Fatalf("got %d attacks, want at least 100", len(pages))
	}
	d.awaitEvents(pages)
	var accounts []fleet.EventLedger
	eventually(t, "no events are spooled", func() bool {
		var err error
		accounts, err = d.tenant(t).ListEventLedgers(t.Context(), client.LedgerFilter{Tenant: d.Tenant})
		return err == nil && !slices.ContainsFunc(accounts, func(a fleet.EventLedger) bool { return a.Spooled > 0 })
	})
	stored := uint64(0)
	for _, a := range accounts {
		if stored += a.Stored; !a.Balanced || a.Detected != a.Stored || a.Surplus > 0 {
			t.Errorf("%+v", a)
		}
	}
	if stored < uint64(len(pages)) {
		t.Errorf("ledger has %d hits, want at least %d", stored, len(pages))
	}
	t.Logf("%d attacks, %d hits in the ledger", len(pages), stored)
	d.checkTraffic()
}
