package fsm_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (d generator) zone() command.Body {
	if d.IntN(2) == 0 {
		return d.releases()
	}
	if d.IntN(2) == 0 {
		return command.RegionPut{
			Name: pick[fleet.RegionName](d, "eu", "us", "Bad"), Withdraw: d.IntN(2) == 0, Force: d.IntN(2) == 0,
			IfRevision: d.put().IfRevision,
		}
	}
	return command.DNSSetsPut{
		Sets:    []fleet.DNSSet{dnsSet(d.group(), pick[fleet.RegionName](d, "eu", "us"))},
		Removed: []string{pick(d, "default", "default/us")},
	}
}

func dnsSet(g fleet.GroupName, regions ...fleet.RegionName) fleet.DNSSet {
	return fleet.DNSSet{Key: fleet.DNSSetKey(g, regions), Group: g, Regions: regions, Nodes: []fleet.NodeID{"n1"}}
}

func serving(id fleet.NodeID) command.NodeReport {
	return command.NodeReport{ID: id, Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true}}
}

func TestRegionPut(t *testing.T) {
	inUS := command.NodePut{ID: "n2", Spec: with(nodeSpec("198.51.100.2"), func(s *fleet.NodeSpec) { s.Region = "us" })}
	two := []command.Body{
		enroll("j2", "n2", "198.51.100.2"), inUS,
		command.NodesReport{Reports: []command.NodeReport{serving("n1"), serving("n2")}},
	}
	withdraw := command.RegionPut{Name: "eu", Withdraw: true}
	wantRegion := func(withdrawn, forced bool) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			r, _ := v.Region("eu")
			if (r.Withdrawn != nil) != withdrawn ||
				withdrawn && (r.Withdrawn.Forced != forced || r.Withdrawn.Reason != "test" || !r.Withdrawn.At.Equal(noon)) {
				t.Errorf("%+v", r.Withdrawn)
			}
			if got := len(v.Withdrawn()); (got == 1) != withdrawn {
				t.Errorf("got %d withdrawn regions", got)
			}
		}
	}
	runCases(t, []testCase{
		{name: "withdraw", given: two, when: withdraw, object: "region/eu", then: wantRegion(true, false)},
		{
			name: "last region", given: two[2:], when: withdraw, wantErr: fleet.ErrConflict,
			errContains: "no healthy node of group default is left",
		},
		{
			name: "other regions withdrawn", given: append(two, command.RegionPut{Name: "us", Withdraw: true}),
			when: withdraw, wantErr: fleet.ErrConflict, errContains: "force",
		},
		{
			name: "other nodes cordoned",
			given: append(two, command.NodePut{
				ID: "n2", Spec: with(inUS.Spec, func(s *fleet.NodeSpec) { s.Cordoned = true }),
			}), when: withdraw, wantErr: fleet.ErrConflict,
		},
		{name: "other nodes down", given: two[:2], when: withdraw, wantErr: fleet.ErrConflict},
		{
			name:  "hosts restricted to the region",
			given: append(two, command.DNSSetsPut{Sets: []fleet.DNSSet{dnsSet("default", "eu")}}), when: withdraw,
			wantErr: fleet.ErrConflict, errContains: "bound to eu",
		},
		{
			name:  "hosts with another region",
			given: append(two, command.DNSSetsPut{Sets: []fleet.DNSSet{dnsSet("default", "eu", "us")}}), when: withdraw,
			object: "region/eu",
		},
		{
			name: "force", when: command.RegionPut{Name: "eu", Withdraw: true, Force: true}, object: "region/eu",
			then: wantRegion(true, true),
		},
		{
			name: "region without nodes", when: command.RegionPut{Name: "mars", Withdraw: true},
			wantErr: fleet.ErrNotFound, errContains: "no node is in region mars",
		},
		{name: "invalid name", when: command.RegionPut{Name: "Bad", Withdraw: true}, wantErr: fleet.ErrInvalid},
		{
			name: "restore", given: append(two, withdraw), when: command.RegionPut{Name: "eu"}, object: "region/eu",
			then: wantRegion(false, false),
		},
		{
			name: "restore twice", given: append(two, withdraw, command.RegionPut{Name: "eu"}),
			when: command.RegionPut{Name: "eu"}, wantErr: fleet.ErrConflict, errContains: "is not withdrawn",
		},
		{
			name: "restore without withdrawal", when: command.RegionPut{Name: "eu"}, wantErr: fleet.ErrConflict,
			errContains: "is not withdrawn",
		},
		{
			name: "stale revision", given: append(two, withdraw), when: command.RegionPut{Name: "eu", IfRevision: 1},
			wantErr: fleet.ErrChanged,
		},
	})
}

func TestDNSSetsPut(t *testing.T) {
	set := dnsSet("default", "eu")
	wantKeys := func(want ...string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			var got []string
			for _, s := range v.DNSSets() {
				got = append(got, s.Key)
			}
			if d := cmp.Diff(want, got); d != "" {
				t.Error(d)
			}
		}
	}
	runCases(t, []testCase{
		{name: "put", when: command.DNSSetsPut{Sets: []fleet.DNSSet{set}}, entries: -1, then: wantKeys("default/eu")},
		{
			name: "stale revision is skipped", given: []command.Body{command.DNSSetsPut{Sets: []fleet.DNSSet{set}}},
			when:    command.DNSSetsPut{Sets: []fleet.DNSSet{with(set, func(s *fleet.DNSSet) { s.Nodes = nil })}},
			entries: -1, then: func(t *testing.T, v *state.View) {
				if s, _ := v.DNSSet("default/eu"); len(s.Nodes) != 1 {
					t.Errorf("%+v", s)
				}
			},
		},
		{
			name: "delete", given: []command.Body{command.DNSSetsPut{Sets: []fleet.DNSSet{set, dnsSet("default")}}},
			when: command.DNSSetsPut{Removed: []string{"default/eu"}}, entries: -1, then: wantKeys("default"),
		},
		{
			name: "mismatched key",
			when: command.DNSSetsPut{
				Sets: []fleet.DNSSet{set, with(set, func(s *fleet.DNSSet) { s.Key = "default/us" })},
			}, wantErr: fleet.ErrInvalid,
		},
	})
}

func TestDNSSetsPut_Limit(t *testing.T) {
	w := populated(t)
	var sets []fleet.DNSSet
	for i := range fleet.MaxDNSSets + 5 {
		sets = append(sets, dnsSet("default", fleet.RegionName(fmt.Sprintf("r%d", i))))
	}
	w.mustApply(t, command.DNSSetsPut{Sets: sets})
	if got := len(w.state.Read().DNSSets()); got != fleet.MaxDNSSets {
		t.Errorf("got %d record sets, want %d", got, fleet.MaxDNSSets)
	}
}

func TestNodePut_Weight(t *testing.T) {
	withWeight := func(w int) command.Body {
		return command.NodePut{ID: "n1", Spec: with(nodeSpec("198.51.100.1"), func(s *fleet.NodeSpec) { s.Weight = w })}
	}
	runCases(t, []testCase{
		{name: "maximum", when: withWeight(100), object: "node/n1"},
		{name: "too large", when: withWeight(101), wantErr: fleet.ErrInvalid, errContains: "1 to 100"},
		{name: "negative", when: withWeight(-1), wantErr: fleet.ErrInvalid},
	})
}
