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

// exclusive is a claim as the API makes it.
func exclusive(name fleet.HostName, of fleet.TenantID, label string) command.HostPut {
	return with(host(name, of, label), func(b *command.HostPut) { b.Exclusive = true })
}

// prove is the observation that a tenant's DNS record is set.
func prove(name fleet.HostName, of fleet.TenantID) command.HostObserve {
	return command.HostObserve{Name: name, Tenant: of, Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}}}
}

func TestClaims(t *testing.T) {
	parent := []command.Body{host("shop.example.org", "beta", "ly"), prove("shop.example.org", "beta")}
	wild := []command.Body{host("*.wild.example.org", "beta", "ly"), prove("*.wild.example.org", "beta")}
	refused := func(name string, given []command.Body, of fleet.HostName) testCase {
		return testCase{name: name, given: given, when: exclusive(of, "acme", "lz"), refused: fleet.ErrConflict, says: "CLAIMED_ELSEWHERE", unsaid: "beta"}
	}
	claimed := func(name string, given []command.Body, h fleet.HostName, of fleet.TenantID) testCase {
		return testCase{name: name, given: given, when: exclusive(h, of, "lz"), object: "host/" + string(h), of: of}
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
	run(t, []testCase{
		refused("another tenant's name is refused", parent, "shop.example.org"),
		refused("a name below another tenant's is refused", parent, "www.shop.example.org"),
		refused("a name far below another tenant's is refused", parent, "a.b.c.shop.example.org"),
		refused("a wildcard below another tenant's name is refused", parent, "*.shop.example.org"),
		refused("a wildcard over another tenant's name is refused", parent, "*.example.org"),
		refused("a name above another tenant's is refused", parent, "example.org"),
		refused("a name below another tenant's wildcard is refused", wild, "www.wild.example.org"),
		refused("a name far below another tenant's wildcard is refused", wild, "a.b.wild.example.org"),
		refused("a wildcard below another tenant's wildcard is refused", wild, "*.b.wild.example.org"),
		refused("the base of another tenant's wildcard is refused", wild, "wild.example.org"),
		claimed("a name beside another tenant's is claimed", parent, "www.example.org", "acme"),
		claimed("a name that only ends like another tenant's is claimed", parent, "myshop.example.org", "acme"),
		claimed("a name below one's own is claimed", parent, "www.shop.example.org", "beta"),
		claimed("a name below one's own wildcard is claimed", wild, "www.wild.example.org", "beta"),
		shared("the base of one's own wildcard is claimed, with the wildcard's certificate record", wild, "wild.example.org", "ly"),
		shared("a wildcard over one's own name shares its certificate record", parent, "*.shop.example.org", "ly"),
		shared("a name that comes back has the certificate record of the wildcard that stayed", []command.Body{
			exclusive("shop.example.org", "beta", "ly"), exclusive("*.shop.example.org", "beta", "lx"), command.HostDelete{Name: "shop.example.org", Tenant: "beta"},
		}, "shop.example.org", "ly"),
		shared("a name has a record of its own when its wildcard is being deleted", append(slices.Clone(wild), command.HostRetire{Name: "*.wild.example.org", Tenant: "beta"}), "wild.example.org", "lz"),
		refused("proof outlasts its DNS record", append(slices.Clone(parent), command.HostObserve{Name: "shop.example.org", Tenant: "beta"}), "shop.example.org"),
		{name: "one with a Consul service is refused alike", given: parent, when: command.HostPutConsul{HostPut: with(exclusive("www.shop.example.org", "acme", "lz"), func(b *command.HostPut) { b.Spec = spec("consul://web") })}, refused: fleet.ErrConflict, says: "CLAIMED_ELSEWHERE"},
	})
}

func TestClaims_Waiting(t *testing.T) {
	const name = "a.example.com" // acme's unproven host, which has a certificate
	waiting := []command.Body{exclusive(name, "beta", "ly")}
	proven := append(slices.Clone(waiting), prove(name, "beta"))
	missing := func(of fleet.TenantID) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			if h, _, ok := v.TenantHost(of, name); ok && !h.Deleting() {
				t.Errorf("%s still has %s", of, name)
			}
		}
	}
	run(t, []testCase{
		{name: "a claim has its own label and deadline", when: waiting[0], of: "beta", then: func(t *testing.T, v *state.View) {
			h, _, _ := v.TenantHost("beta", name)
			if want := (fleet.HostDesired{Label: "ly", ClaimExpiresAt: noon.Add(fleet.ClaimLifetime)}); h.Desired != want {
				t.Errorf("got %+v, want %+v", h.Desired, want)
			}
		}},
		{name: "it never shares another tenant's certificate record", when: exclusive("*."+name, "beta", "ly"), of: "beta", then: func(t *testing.T, v *state.View) {
			if h, _, _ := v.TenantHost("beta", "*."+name); h.Desired.DCV() != "ly" {
				t.Errorf("DCV label = %s, want ly", h.Desired.DCV())
			}
		}},
		{name: "an update leaves the host alone", given: waiting, when: change(name, "beta", "https://203.0.113.77"), of: "beta", then: func(t *testing.T, v *state.View) {
			if h, _ := v.Host(name); h.Tenant != "acme" || h.Spec.Origins[0].URL != "https://203.0.113.10" {
				t.Errorf("host = %+v, want acme's, unchanged", h)
			}
		}},
		{name: "a deletion leaves the certificate alone", given: waiting, when: command.HostRetire{Name: name, Tenant: "beta"}, of: "beta", then: func(t *testing.T, v *state.View) {
			missing("beta")(t, v)
			if _, ok := v.Certificate(name); !ok {
				t.Error("acme's certificate is gone")
			}
		}},
		{name: "it gets no order", given: waiting, when: order("ob", name, "beta", 9), refused: fleet.ErrNotFound},
		{name: "it keeps its tenant", given: []command.Body{tenant("x"), exclusive(name, "x", "ly")}, when: command.TenantDelete{ID: "x"}, refused: fleet.ErrConflict},
		{name: "its proof evicts the host", given: waiting, when: prove(name, "beta"), leaves: "host_retire", of: "acme", reason: "another account proved", then: missing("acme")},
		{name: "the host's proof evicts it", given: waiting, when: prove(name, "acme"), leaves: "host_retire", of: "beta", reason: "another account proved", then: missing("beta")},
		{name: "a late proof of the loser is rejected", given: proven, when: prove(name, "acme"), refused: fleet.ErrConflict},
		{name: "once proven it excludes others", given: proven, when: exclusive("x."+name, "acme", "lz"), refused: fleet.ErrConflict, says: "CLAIMED_ELSEWHERE", unsaid: "beta"},
		{name: "it becomes the host and inherits nothing", given: proven, when: command.HostDelete{Name: name, Tenant: "acme"}, of: "acme", then: func(t *testing.T, v *state.View) {
			if h, _ := v.Host(name); h.Tenant != "beta" || h.Desired.Label != "ly" || h.Unproven() {
				t.Errorf("host = %+v, want beta's, proven", h)
			}
			if _, ok := v.Certificate(name); ok || len(v.Challenges()) > 0 {
				t.Error("beta inherited a certificate or a challenge")
			}
		}},
	})
}

// Three tenants claim, prove and delete the names of a small tree in random order. A claim is rejected exactly when it
// overlaps a proven one, only a proof removes another tenant's claim, and hosts of different tenants never overlap.
func TestClaims_RandomHistories(t *testing.T) {
	names := []fleet.HostName{
		"t.example", "*.t.example", "a.t.example", "*.a.t.example", "b.t.example", "x.a.t.example", "y.x.a.t.example", "*.x.a.t.example", "at.example", "a.at.example",
	}
	for seed := range uint64(30) {
		w, d := empty().must(t, clusterInit(), tenant("t1"), tenant("t2"), tenant("t3")), newDice(seed)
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
				r := w.apply(t, exclusive(k.name, k.tenant, fmt.Sprint("claim", n)))
				if got := r.Err != nil; got != excluded {
					t.Fatalf("seed %d: claim %v: error %v, want rejected = %t", seed, k, r.Err, excluded)
				}
				if !excluded {
					model[k] = &claimState{}
				}
			case c.deleting:
				w.must(t, command.HostDelete{Name: k.name, Tenant: k.tenant})
				delete(model, k)
			case d.IntN(3) == 0:
				w.must(t, prove(k.name, k.tenant))
				c.proven = true
				for _, o := range rivals {
					retire(o)
				}
			default:
				w.must(t, command.HostRetire{Name: k.name, Tenant: k.tenant})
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
			return fmt.Sprintf("%v: contested = %t, want true exactly if it overlaps another tenant's claim", k, v.Contested(h))
		}
	}
	return ""
}
