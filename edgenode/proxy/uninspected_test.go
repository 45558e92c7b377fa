package proxy_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestUninspected_CountsPerHostAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, host, start := &proxy.Proxy{}, &state.Host{Name: "a.example.com", Tenant: "acme"}, time.Now()
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { proxy.CountUninspected(p, host, true) })
		}
		wg.Wait()
		time.Sleep(time.Minute)
		proxy.CountUninspected(p, host, false)

		time.Sleep(time.Hour)
		counts := fleet.Uninspected{Forwarded: 1, Rejected: 10, Since: start, Last: start.Add(time.Minute)}
		want := []fleet.HostUninspected{{Host: host.Name, Tenant: host.Tenant, Uninspected: counts}}
		if diff := cmp.Diff(want, p.Uninspected()); diff != "" {
			t.Errorf("totals (-want +got):\n%s", diff)
		}
		time.Sleep(time.Second)
		if got := p.Uninspected(); len(got) != 0 {
			t.Errorf("after an idle hour: got %v, want none", got)
		}
	})
}

// A tenant with many overloaded hosts must not keep another tenant's host out of the reports.
func TestUninspected_RotatesThroughAllHostsOfAFullTable(t *testing.T) {
	const limit = 1 << 14
	p := &proxy.Proxy{}
	for i := range limit + 1 {
		proxy.CountUninspected(p, &state.Host{Name: fleet.HostName(fmt.Sprintf("h%d.example.com", i)), Tenant: "acme"}, false)
	}
	seen := map[fleet.HostName]bool{}
	for range limit/fleet.MaxUninspected + 1 {
		report := fleet.Report{Node: "n1", Uninspected: p.Uninspected()}
		if err := report.Validate(); err != nil {
			t.Fatal(err)
		}
		for _, total := range report.Uninspected {
			seen[total.Host] = true
		}
	}
	if len(seen) != limit {
		t.Errorf("reported hosts: got %d, want %d", len(seen), limit)
	}
}
