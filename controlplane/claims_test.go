package controlplane_test

import (
	"errors"
	"sync"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// checkConcurrentClaims has two tenants claim overlapping names concurrently through different members. Both claims
// must be accepted and contested.
func (c *cluster) checkConcurrentClaims(t *testing.T) {
	t.Helper()
	tenant(t, c.client(), "north")
	tenant(t, c.client(), "south")
	for i, pair := range [][2]string{
		{"claims0.example", "www.claims0.example"},
		{"a.b.claims1.example", "claims1.example"},
		{"*.claims2.example", "www.claims2.example"},
		{"a.claims3.example", "*.claims3.example"},
		{"claims4.example", "CLAIMS4.example."},
		{"bücher.claims5.example", "a.xn--bcher-kva.claims5.example"},
		{"BÜCHER.claims6.example", "bücher.claims6.example."},
	} {
		var errs [2]error
		var added [2]apiv1.HostView
		var wg sync.WaitGroup
		for j, owner := range []string{"north", "south"} {
			wg.Go(func() {
				claim := apiv1.HostCreate{Name: pair[j], Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}}
				added[j], errs[j] = c.at((i+j)%len(c.members)).CreateHost(t.Context(), fleet.TenantID(owner), claim)
			})
		}
		wg.Wait()
		if err := errors.Join(errs[:]...); err != nil {
			t.Fatalf("%v: %v", pair, err)
		}
		for _, h := range added {
			got, err := c.client().GetHost(t.Context(), h.Tenant, h.Name)
			if err != nil || !got.Contested {
				t.Errorf("%s of %s: contested = %t (%v), want true", h.Name, h.Tenant, got.Contested, err)
			}
		}
	}
}
