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
		Integration: fleet.Integration{ID: id, Tenant: tenant, Kind: fleet.IntegrationWebhook, Target: "https://siem.example.com/…", Spec: fleet.IntegrationSpec{Format: fleet.FormatJSON}, Generation: 1},
		Secret:      fleet.Sealed{Key: "kek", Ciphertext: secretBytes},
	}}
}

func TestIntegrations(t *testing.T) {
	w := city(t)
	w.must(t, integration("siem", "acme", command.Put{Create: true}))
	w.must(t, integration("siem", "beta", command.Put{Create: true})) // names are each tenant's own
	progress := func() fleet.IntegrationProgress {
		p, _ := w.state.Read().IntegrationProgress("acme", "siem")
		return p
	}
	if p := progress(); !p.From.Equal(noon) {
		t.Errorf("it begins at %s", p.From)
	}
	advance := func(seq uint64, at time.Time) {
		w.must(t, command.IntegrationsProgress{Integrations: []fleet.IntegrationAdvance{
			{Tenant: "acme", ID: "siem", Sent: 1, Cursors: []fleet.IntegrationCursor{{Node: "n1", Boot: "b", Seq: seq, Time: at}}, Deliveries: []fleet.Delivery{{ID: fmt.Sprint(seq)}}},
			{Tenant: "acme", ID: "gone"},
		}})
	}
	for seq := range uint64(30) {
		advance(seq+1, noon)
	}
	advance(7, noon) // a mark never goes back
	if p := progress(); p.Cursor("n1", "b") != 30 || p.Cursor("n2", "b") != 0 || p.Sent != 31 || len(p.Deliveries) != fleet.MaxDeliveries {
		t.Errorf("%+v", p)
	}
	if _, ok := w.state.Read().IntegrationProgress("acme", "gone"); ok {
		t.Error("progress without an integration")
	}
	replay := command.IntegrationReplay{Tenant: "acme", ID: "siem", Replay: fleet.IntegrationReplay{ID: "r1", Since: noon, Until: noon.Add(time.Hour)}}
	w.must(t, replay)
	again := replay
	again.Replay.ID = "r2"
	if r := w.apply(t, again); !errors.Is(r.Err, fleet.ErrConflict) || !strings.Contains(r.Err.Message, "not over") {
		t.Errorf("%v", r.Err)
	}
	w.must(t, command.IntegrationsProgress{Integrations: []fleet.IntegrationAdvance{{Tenant: "acme", ID: "siem", Replay: &fleet.ReplayProgress{ID: "r1", Done: true}}}})
	w.must(t, again)
	w.must(t, command.IntegrationDelete{Tenant: "acme", ID: "siem"})
	if r := w.apply(t, command.IntegrationDelete{Tenant: "acme", ID: "siem"}); !errors.Is(r.Err, fleet.ErrNotFound) || !strings.Contains(r.Err.Message, "siem") {
		t.Errorf("%v", r.Err)
	}
	if n := len(w.state.Read().AllIntegrations()) + len(w.state.Read().AllIntegrationProgress()); n != 2 { // beta's
		t.Errorf("%d rows are left", n)
	}
}

func TestIntegrationsThatAreRefused(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*command.IntegrationPut)
		want   error
	}{
		"an unknown tenant":        {func(b *command.IntegrationPut) { b.Integration.Tenant = "nobody" }, fleet.ErrNotFound},
		"no name":                  {func(b *command.IntegrationPut) { b.Integration.ID = "" }, fleet.ErrInvalid},
		"no kind":                  {func(b *command.IntegrationPut) { b.Integration.Kind = "pigeon" }, fleet.ErrInvalid},
		"a format of another kind": {func(b *command.IntegrationPut) { b.Integration.Spec.Format = fleet.FormatOTLP }, fleet.ErrInvalid},
		"lines of what is no JSON": {func(b *command.IntegrationPut) {
			b.Integration.Spec.Format, b.Integration.Spec.Lines = fleet.FormatCEF, true
		}, fleet.ErrInvalid},
		"an attack type that is none":   {func(b *command.IntegrationPut) { b.Integration.Spec.Types = []fleet.AttackType{"x"} }, fleet.ErrInvalid},
		"a severity that is none":       {func(b *command.IntegrationPut) { b.Integration.Spec.Severity = "bad" }, fleet.ErrInvalid},
		"no secret":                     {func(b *command.IntegrationPut) { b.Integration.Secret.Ciphertext = nil }, fleet.ErrTooLarge},
		"a change of what is not there": {func(b *command.IntegrationPut) { b.Create = false }, fleet.ErrNotFound},
	} {
		w := city(t)
		b := integration("siem", "acme", command.Put{Create: true})
		test.change(&b)
		if r := w.apply(t, b); !errors.Is(r.Err, test.want) {
			t.Errorf("%s: %v", name, r.Err)
		}
	}
	w := city(t)
	for i := range fleet.MaxIntegrationsPerTenant {
		w.must(t, integration(fleet.IntegrationID(fmt.Sprint("i", i)), "acme", command.Put{Create: true}))
	}
	if r := w.apply(t, integration("more", "acme", command.Put{Create: true})); !errors.Is(r.Err, fleet.ErrTooLarge) || !strings.Contains(r.Err.Message, "limit") {
		t.Errorf("%v", r.Err)
	}
}
