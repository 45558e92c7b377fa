package storetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

// testSuspects covers a repeated payload, many distinct payloads, and hits outside the window.
func testSuspects(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	var evs []fleet.Event
	add := func(address string, kind fleet.AttackType, age time.Duration, payload string) {
		ev := Event("n1", "b1", uint64(len(evs)+1), "acme", age)
		ev.ClientIP, ev.Type, ev.Payloads = address, kind, []string{payload}
		evs = append(evs, ev)
	}
	for i := range 5 {
		add("192.0.2.1", fleet.AttackSQLi, time.Minute, "the same")
		add("192.0.2.2", []fleet.AttackType{fleet.AttackSQLi, fleet.AttackXSS}[i%2], time.Minute, fmt.Sprint("payload ", i))
		add("192.0.2.3", fleet.AttackSQLi, 2*time.Hour, fmt.Sprint("payload ", i))
		add("192.0.2.4", fleet.AttackBlockedSource, time.Minute, "")
		add("192.0.2.44", fleet.AttackInfoLeak, time.Minute, "")
	}
	must(t, s.Put(t.Context(), evs))
	for name, tt := range map[string]struct {
		spec fleet.TriggerSpec
		want []fleet.Suspect
	}{
		"different payloads": {fleet.TriggerSpec{Count: fleet.CountPayloads, Threshold: 3}, []fleet.Suspect{{Address: "192.0.2.2", Count: 5}}},
		"attack types":       {fleet.TriggerSpec{Count: fleet.CountTypes, Threshold: 2}, []fleet.Suspect{{Address: "192.0.2.2", Count: 2}}},
		"hits of one type":   {fleet.TriggerSpec{Count: fleet.CountHits, Threshold: 4, AttackTypes: []fleet.AttackType{fleet.AttackSQLi}}, []fleet.Suspect{{Address: "192.0.2.1", Count: 5}}},
		"of another host":    {fleet.TriggerSpec{Count: fleet.CountHits, Threshold: 1, Hosts: []fleet.HostName{"other.example.com"}}, nil},
	} {
		tt.spec.WindowSeconds = 3600
		got, err := s.Suspects(t.Context(), "acme", tt.spec, Now)
		must(t, err)
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}
