package controlplane

import (
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestDNSConfig_Validate(t *testing.T) {
	good := DNS{Bake: time.Second}
	for _, tc := range []struct {
		name  string
		d     DNS
		field string
	}{
		{"minimal", good, ""},
		{"no bake", DNS{}, "dns.bake"},
		{"multiline CAA value", DNS{Bake: time.Second, CAA: []string{"a\nb"}}, "dns.caa"},
		{
			"secondary without key",
			DNS{Bake: time.Second, Secondaries: []Secondary{{Address: "192.0.2.1:53"}}},
			"dns.secondaries.tsig_key_file",
		},
		{
			"secondary without port",
			DNS{Bake: time.Second, Secondaries: []Secondary{{Address: "192.0.2.1", TSIGKeyFile: "/k"}}},
			"dns.secondaries.address",
		},
		{
			"secondary with invalid name",
			DNS{Bake: time.Second, Secondaries: []Secondary{{Address: "192.0.2.1:53", TSIGKeyFile: "/k", Name: "x"}}},
			"dns.secondaries.name",
		},
		{"too many secondaries", DNS{Bake: time.Second, Secondaries: make([]Secondary, 17)}, "dns.secondaries"},
		{
			"push without key",
			DNS{Bake: time.Second, Push: Push{Server: "192.0.2.1:53", Interval: time.Minute}},
			"dns.push.tsig_key_file",
		},
		{
			"push to a hostname",
			DNS{Bake: time.Second, Push: Push{Server: "ns.example:53", TSIGKeyFile: "/k", Interval: time.Minute}},
			"dns.push.server",
		},
		{
			"push interval too short",
			DNS{Bake: time.Second, Push: Push{Server: "192.0.2.1:53", TSIGKeyFile: "/k", Interval: time.Millisecond}},
			"dns.push.interval",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := tc.d.validate()
			got := ""
			if err != nil {
				got = fleet.AsError(err).Field
			}
			if got != tc.field {
				t.Errorf("field %q, want %q: %v", got, tc.field, err)
			}
		})
	}
}

func TestDNSConfig_PublishesOnlyNamedSecondaries(t *testing.T) {
	got := DNS{Secondaries: []Secondary{{Name: "ns.example.net"}, {}}}.nameServers()
	if want := []fleet.HostName{"ns.example.net"}; !slices.Equal(got, want) {
		t.Errorf("nameServers() = %q, want %q", got, want)
	}
}
