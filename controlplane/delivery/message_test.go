package delivery_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestMessage_Notices(t *testing.T) {
	trigger := fleet.Trigger{ID: "t1", Tenant: "acme", Spec: fleet.TriggerSpec{Count: fleet.CountHits, WindowSeconds: 60}}
	notice := func(last byte) fleet.Event {
		return trigger.Notice(fleet.Suspect{Address: fmt.Sprintf("192.0.2.%d", last), Count: 3}, fleet.Event{}, noon)
	}
	got := delivery.Message(delivery.Batch{Events: []fleet.Event{notice(1)}})
	if want := "Edgefleet: trigger t1, 192.0.2.1: 3 hits within 1m0s"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	incident := fleet.Incident{ID: "in-1", IncidentSpec: fleet.IncidentSpec{Title: "the shop is slow", Severity: fleet.FindingHigh}, State: fleet.IncidentOpen}
	got = delivery.Message(delivery.Batch{Events: []fleet.Event{incident.Notice("acme")}})
	if want := "Edgefleet: incident in-1: the shop is slow (open)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	b := delivery.Batch{Events: []fleet.Event{delivery.Sample("acme", noon)}}
	for i := range 7 {
		b.Events = append(b.Events, notice(byte(i)))
	}
	got = delivery.Message(b)
	if !strings.Contains(got, "192.0.2.4: 3 hits within 1m0s\nand 2 more notices\n1 malicious requests") {
		t.Errorf("%q", got)
	}
}
