package fsm_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// prove returns an observation that the tenant's ownership record exists.
func prove(name fleet.HostName, tenantID fleet.TenantID) command.HostObserve {
	return command.HostObserve{
		Name: name, Tenant: tenantID, Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}},
	}
}

func TestClaims(t *testing.T) {
	parent := []command.Body{host("shop.example.org", "beta", "ly"), prove("shop.example.org", "beta")}
	wild := []command.Body{host("*.wild.example.org", "beta", "ly"), prove("*.wild.example.org", "beta")}
	rejected := func(name string, given []command.Body, tenantID fleet.HostName) testCase {
		return testCase{
			name: name, given: given, when: host(tenantID, "acme", "lz"), wantErr: fleet.ErrConflict,
			errContains: "CLAIMED_ELSEWHERE", errOmits: "beta",
		}
	}
	claimed := func(name string, given []command.Body, h fleet.HostName, tenantID fleet.TenantID) testCase {
		return testCase{
			name: name, given: given, when: host(h, tenantID, "lz"), object: "host/" + string(h), tenant: tenantID,
		}
	}
	shared := func(name string, given []command.Body, h fleet.HostName, label string) testCase {
		tc := claimed(name, given, h, "beta")
		tc.then = func(t *testing.T, v *state.View) {
			if got, _ := v.Host(h); got.Desired.Label != "lz" || got.Desired.DCV() != label {
				t.Errorf("%+v", got.Desired)
			}
		}
		return tc
	}
	runCases(t, []testCase{
		rejected("another tenant's name", parent, "shop.example.org"),
		rejected("subdomain of another tenant's name", parent, "www.shop.example.org"),
		rejected("deep subdomain of another tenant's name", parent, "a.b.c.shop.example.org"),
		rejected("wildcard below another tenant's name", parent, "*.shop.example.org"),
		rejected("wildcard over another tenant's name", parent, "*.example.org"),
		rejected("parent of another tenant's name", parent, "example.org"),
		rejected("name below another tenant's wildcard", wild, "www.wild.example.org"),
		rejected("deep name below another tenant's wildcard", wild, "a.b.wild.example.org"),
		rejected("wildcard below another tenant's wildcard", wild, "*.b.wild.example.org"),
		rejected("base of another tenant's wildcard", wild, "wild.example.org"),
		claimed("sibling of another tenant's name", parent, "www.example.org", "acme"),
		claimed("suffix match only", parent, "myshop.example.org", "acme"),
		claimed("subdomain of same tenant's name", parent, "www.shop.example.org", "beta"),
		claimed("name below same tenant's wildcard", wild, "www.wild.example.org", "beta"),
		shared("base shares DCV record with wildcard", wild, "wild.example.org", "ly"),
		shared("wildcard shares DCV record with base", parent, "*.shop.example.org", "ly"),
		shared("recreated name shares DCV record with wildcard", []command.Body{
			host("shop.example.org", "beta", "ly"), host("*.shop.example.org", "beta", "lx"),
			command.HostDelete{Name: "shop.example.org", Tenant: "beta"},
		}, "shop.example.org", "ly"),
		shared("no DCV sharing with deleting wildcard",
			append(slices.Clone(wild), command.HostRetire{Name: "*.wild.example.org", Tenant: "beta"}),
			"wild.example.org", "lz"),
		rejected("proof outlives its DNS record",
			append(slices.Clone(parent), command.HostObserve{Name: "shop.example.org", Tenant: "beta"}), "shop.example.org"),
		{
			name:  "claim with Consul origin",
			given: parent, when: with(host("www.shop.example.org", "acme", "lz"), func(b *command.HostPut) {
				b.Spec = spec("consul://web")
			}), wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE",
		},
	})
}

func TestClaims_Waiting(t *testing.T) {
	const name = "a.example.com" // acme's unproven host, which has a certificate
	waiting := []command.Body{host(name, "beta", "ly")}
	proven := append(slices.Clone(waiting), prove(name, "beta"))
	missing := func(tenantID fleet.TenantID) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if h, _, ok := v.TenantHost(tenantID, name); ok && !h.Deleting() {
				t.Errorf("%s still has %s", tenantID, name)
			}
		}
	}
	runCases(t, []testCase{
		{name: "has label and deadline", when: waiting[0], tenant: "beta", then: func(t *testing.T, v *state.View) {
			h, _, _ := v.TenantHost("beta", name)
			if want := (fleet.HostDesired{Label: "ly", ClaimExpiresAt: noon.Add(fleet.ClaimLifetime)}); h.Desired != want {
				t.Errorf("got %+v, want %+v", h.Desired, want)
			}
		}},
		{
			name: "no DCV sharing across tenants", when: host("*."+name, "beta", "ly"), tenant: "beta",
			then: func(t *testing.T, v *state.View) {
				if h, _, _ := v.TenantHost("beta", "*."+name); h.Desired.DCV() != "ly" {
					t.Errorf("DCV label = %s, want ly", h.Desired.DCV())
				}
			},
		},
		{
			name: "update does not affect the host", given: waiting,
			when: updateHost(name, "beta", "https://203.0.113.77"), tenant: "beta", then: func(t *testing.T, v *state.View) {
				if h, _ := v.Host(name); h.Tenant != "acme" || h.Spec.Origins[0].URL != "https://203.0.113.10" {
					t.Errorf("host = %+v, want acme's, unchanged", h)
				}
			},
		},
		{
			name: "deletion does not affect the certificate", given: waiting,
			when: command.HostRetire{Name: name, Tenant: "beta"}, tenant: "beta", then: func(t *testing.T, v *state.View) {
				missing("beta")(t, v)
				if _, ok := v.Certificate(name); !ok {
					t.Error("acme's certificate is gone")
				}
			},
		},
		{name: "order is rejected", given: waiting, when: order("ob", name, "beta", 9), wantErr: fleet.ErrNotFound},
		{
			name: "blocks tenant deletion", given: []command.Body{tenant("x"), host(name, "x", "ly")},
			when: command.TenantDelete{ID: "x"}, wantErr: fleet.ErrConflict,
		},
		{
			name: "proof evicts the host", given: waiting, when: prove(name, "beta"), operation: "host_retire",
			tenant: "acme", reason: "another account proved", then: missing("acme"),
		},
		{
			name: "evicted by the host's proof", given: waiting, when: prove(name, "acme"), operation: "host_retire",
			tenant: "beta", reason: "another account proved", then: missing("beta"),
		},
		{name: "late proof of the loser", given: proven, when: prove(name, "acme"), wantErr: fleet.ErrConflict},
		{
			name: "proven claim excludes others", given: proven, when: host("x."+name, "acme", "lz"),
			wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "beta",
		},
		{
			name: "promotion inherits nothing", given: proven, when: command.HostDelete{Name: name, Tenant: "acme"},
			tenant: "acme", then: func(t *testing.T, v *state.View) {
				if h, _ := v.Host(name); h.Tenant != "beta" || h.Desired.Label != "ly" || h.Unproven() {
					t.Errorf("host = %+v, want beta's, proven", h)
				}
				if _, ok := v.Certificate(name); ok || len(v.Challenges()) > 0 {
					t.Error("beta inherited a certificate or a challenge")
				}
			},
		},
	})
}

// Three tenants claim, prove and delete the names of a small tree in random order. A claim is rejected exactly when it
// overlaps a proven one, only a proof removes another tenant's claim, and hosts of different tenants never overlap.
func TestClaims_RandomHistories(t *testing.T) {
	names := []fleet.HostName{
		"t.example", "*.t.example", "a.t.example", "*.a.t.example", "b.t.example", "x.a.t.example", "y.x.a.t.example",
		"*.x.a.t.example", "at.example", "a.at.example",
	}
	for seed := range uint64(30) {
		w, d := newFixture().mustApply(t, clusterInit(), tenant("t1"), tenant("t2"), tenant("t3")), newGenerator(seed)
		model := map[claimKey]*claimState{}
		for n := range 80 {
			k := claimKey{pick(d, names...), pick[fleet.TenantID](d, "t1", "t2", "t3")}
			rivals := slices.DeleteFunc(slices.Collect(maps.Keys(model)), func(o claimKey) bool { return !k.conflicts(o) })
			retire := func(k claimKey) {
				if h, _, _ := w.state.Read().TenantHost(k.tenant, k.name); h.Deleting() {
					model[k].deleting = true
				} else {
					delete(model, k)
				}
			}
			switch c := model[k]; {
			case c == nil:
				excluded := slices.ContainsFunc(rivals, func(o claimKey) bool { return model[o].proven })
				r := w.apply(t, host(k.name, k.tenant, fmt.Sprint("claim", n)))
				if got := r.Err != nil; got != excluded {
					t.Fatalf("seed %d: claim %v: error %v, want rejected = %t", seed, k, r.Err, excluded)
				}
				if !excluded {
					model[k] = &claimState{}
				}
			case c.deleting:
				w.mustApply(t, command.HostDelete{Name: k.name, Tenant: k.tenant})
				delete(model, k)
			case d.IntN(3) == 0:
				w.mustApply(t, prove(k.name, k.tenant))
				c.proven = true
				for _, o := range rivals {
					retire(o)
				}
			default:
				w.mustApply(t, command.HostRetire{Name: k.name, Tenant: k.tenant})
				retire(k)
			}
			if problem := compareClaims(w.state.Read(), model); problem != "" {
				t.Fatalf("seed %d, step %d (%v): %s", seed, n, k, problem)
			}
		}
	}
}

type claimKey struct {
	name   fleet.HostName
	tenant fleet.TenantID
}

type claimState struct{ proven, deleting bool }

// conflicts reports whether k and o are overlapping names of different tenants.
func (k claimKey) conflicts(o claimKey) bool {
	a, b := "."+strings.TrimPrefix(string(k.name), "*."), "."+strings.TrimPrefix(string(o.name), "*.")
	return k.tenant != o.tenant && (strings.HasSuffix(a, b) || strings.HasSuffix(b, a))
}

// compareClaims describes the first difference between the state and the model, or returns "".
func compareClaims(v *state.View, model map[claimKey]*claimState) string {
	hosts, claims := slices.Collect(v.Hosts()), v.Claims()
	if got := len(hosts) + len(claims); got != len(model) {
		return fmt.Sprintf("got %d hosts and claims, want %d", got, len(model))
	}
	for k, want := range model {
		conflicts := func(h fleet.Host) bool { return k.conflicts(claimKey{h.Name, h.Tenant}) }
		h, waiting, ok := v.TenantHost(k.tenant, k.name)
		switch got := (claimState{!h.Unproven(), h.Deleting()}); {
		case !ok || got != *want:
			return fmt.Sprintf("%v: got %+v (exists: %t), want %+v", k, got, ok, *want)
		case waiting != slices.ContainsFunc(hosts, conflicts):
			return fmt.Sprintf("%v: waiting = %t, want true exactly if it overlaps another tenant's host", k, waiting)
		case !waiting && !h.Deleting() && v.Contested(h) != slices.ContainsFunc(claims, conflicts):
			return fmt.Sprintf("%v: contested = %t, want true exactly if it overlaps another tenant's claim",
				k, v.Contested(h))
		}
	}
	return ""
}
