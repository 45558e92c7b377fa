package fsm_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func integration(id fleet.IntegrationID, tenant fleet.TenantID, put command.Put) command.IntegrationPut {
	return command.IntegrationPut{Put: put, Integration: fleet.IntegrationRecord{
		Integration: fleet.Integration{
			ID: id, Tenant: tenant, Kind: fleet.IntegrationWebhook, Target: "https://siem.example.com/…",
			Spec: fleet.IntegrationSpec{Format: fleet.FormatJSON}, Generation: 1,
		},
		Secret: fleet.Sealed{Key: "kek", Ciphertext: secretBytes},
	}}
}

func TestIntegrations(t *testing.T) {
	w := populated(t)
	w.mustApply(t, integration("siem", "acme", command.Put{Create: true}))
	w.mustApply(t, integration("siem", "beta", command.Put{Create: true})) // IDs are scoped to the tenant
	progress := func() fleet.IntegrationProgress {
		p, _ := w.state.Read().IntegrationProgress("acme", "siem")
		return p
	}
	if p := progress(); !p.From.Equal(noon) {
		t.Errorf("From = %s, want the creation time", p.From)
	}
	advance := func(seq uint64, at time.Time) {
		w.mustApply(t, command.IntegrationsProgress{Integrations: []fleet.IntegrationAdvance{
			{
				Tenant: "acme", ID: "siem", Sent: 1,
				Cursors:    []fleet.IntegrationCursor{{Node: "n1", Boot: "b", Seq: seq, Time: at}},
				Deliveries: []fleet.Delivery{{ID: fmt.Sprint(seq)}},
			},
			{Tenant: "acme", ID: "gone"},
		}})
	}
	for seq := range uint64(30) {
		advance(seq+1, noon)
	}
	advance(7, noon) // a cursor never moves backward
	if p := progress(); p.Cursor("n1", "b") != 30 || p.Cursor("n2", "b") != 0 || p.Sent != 31 ||
		len(p.Deliveries) != fleet.MaxDeliveries {
		t.Errorf("%+v", p)
	}
	if _, ok := w.state.Read().IntegrationProgress("acme", "gone"); ok {
		t.Error("progress was stored for an unknown integration")
	}
	replay := command.IntegrationReplay{
		Tenant: "acme", ID: "siem", Replay: fleet.IntegrationReplay{ID: "r1", Since: noon, Until: noon.Add(time.Hour)},
	}
	w.mustApply(t, replay)
	again := replay
	again.Replay.ID = "r2"
	if r := w.apply(t, again); !errors.Is(r.Err, fleet.ErrConflict) || !strings.Contains(r.Err.Message, "still running") {
		t.Errorf("%v", r.Err)
	}
	w.mustApply(t, command.IntegrationsProgress{
		Integrations: []fleet.IntegrationAdvance{
			{Tenant: "acme", ID: "siem", Replay: &fleet.ReplayProgress{ID: "r1", Done: true}},
		},
	})
	w.mustApply(t, again)
	w.mustApply(t, command.IntegrationDelete{Tenant: "acme", ID: "siem"})
	if r := w.apply(t, command.IntegrationDelete{Tenant: "acme", ID: "siem"}); !errors.Is(r.Err, fleet.ErrNotFound) ||
		!strings.Contains(r.Err.Message, "siem") {
		t.Errorf("%v", r.Err)
	}
	// beta's integration and progress
	if n := len(w.state.Read().AllIntegrations()) + len(w.state.Read().AllIntegrationProgress()); n != 2 {
		t.Errorf("got %d rows, want 2", n)
	}
}

func TestIntegrationPut_Invalid(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*command.IntegrationPut)
		want   error
	}{
		"unknown tenant": {func(b *command.IntegrationPut) { b.Integration.Tenant = "nobody" }, fleet.ErrNotFound},
		"missing ID":     {func(b *command.IntegrationPut) { b.Integration.ID = "" }, fleet.ErrInvalid},
		"unknown kind":   {func(b *command.IntegrationPut) { b.Integration.Kind = "pigeon" }, fleet.ErrInvalid},
		"format of another kind": {
			func(b *command.IntegrationPut) { b.Integration.Spec.Format = fleet.FormatOTLP }, fleet.ErrInvalid,
		},
		"lines without JSON": {func(b *command.IntegrationPut) {
			b.Integration.Spec.Format, b.Integration.Spec.NDJSON = fleet.FormatCEF, true
		}, fleet.ErrInvalid},
		"unknown attack type": {
			func(b *command.IntegrationPut) { b.Integration.Spec.Types = []fleet.AttackType{"x"} }, fleet.ErrInvalid,
		},
		"unknown severity": {
			func(b *command.IntegrationPut) { b.Integration.Spec.Severity = "bad" }, fleet.ErrInvalid,
		},
		"no secret": {
			func(b *command.IntegrationPut) { b.Integration.Secret.Ciphertext = nil }, fleet.ErrTooLarge,
		},
		"update unknown integration": {func(b *command.IntegrationPut) { b.Create = false }, fleet.ErrNotFound},
	} {
		w := populated(t)
		b := integration("siem", "acme", command.Put{Create: true})
		test.change(&b)
		if r := w.apply(t, b); !errors.Is(r.Err, test.want) {
			t.Errorf("%s: %v", name, r.Err)
		}
	}
	w := populated(t)
	for i := range fleet.MaxIntegrationsPerTenant {
		w.mustApply(t, integration(fleet.IntegrationID(fmt.Sprint("i", i)), "acme", command.Put{Create: true}))
	}
	if r := w.apply(t, integration("more", "acme", command.Put{Create: true})); !errors.Is(r.Err, fleet.ErrTooLarge) ||
		!strings.Contains(r.Err.Message, "limit") {
		t.Errorf("%v", r.Err)
	}
}
