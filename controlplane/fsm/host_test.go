package fsm_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func updateHost(name fleet.HostName, tenantID fleet.TenantID, origins ...string) command.HostPut {
	return command.HostPut{Name: name, Tenant: tenantID, Spec: spec(origins...)}
}

func TestHosts(t *testing.T) {
	proven := []command.Body{prove("www.beta.example", "beta")}
	deleted := []command.Body{command.HostDelete{Name: "a.example.com", Tenant: "acme"}}
	observed := []command.Body{
		command.HostObserve{Name: "a.example.com", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive}},
	}
	allowed := func(p string) []command.Body {
		return []command.Body{with(tenant("acme"), func(b *command.TenantPut) {
			b.Create, b.Spec.AllowedOrigins = false, []netip.Prefix{netip.MustParsePrefix(p)}
		})}
	}
	runCases(t, []testCase{
		{
			name: "claim", when: host("new.example.com", "acme", "lz"), object: "host/new.example.com", tenant: "acme",
			then: func(t *testing.T, v *state.View) {
				h, _ := v.Host("new.example.com")
				l, _ := v.Label("lz")
				if h.Desired.Label != "lz" || l.Host != h.Name || h.Observed.Phase != fleet.PhaseClaimed ||
					h.Observed.Status != fleet.StatusPending || !h.Observed.Ownership.NextCheck.Equal(noon) {
					t.Errorf("%+v %+v", h, l)
				}
			},
		},
		{
			name: "another tenant's name", given: proven, when: host("www.beta.example", "acme", "lz"),
			wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "tenant beta",
		},
		{
			name: "parent of another tenant's name", given: proven, when: host("beta.example", "acme", "lz"),
			wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "www",
		},
		{
			name: "wildcard over another tenant's name", given: proven, when: host("*.beta.example", "acme", "lz"),
			wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "www",
		},
		{
			name: "wildcard over same tenant's names", when: host("*.beta.example", "beta", "lz"),
			object: "host/*.beta.example", tenant: "beta",
		},
		{
			name:  "base of another tenant's wildcard",
			given: []command.Body{host("*.x.example.org", "beta", "ly"), prove("*.x.example.org", "beta")},
			when:  host("x.example.org", "acme", "lz"), wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE",
		},
		{
			name: "wildcard in edge zone", when: host("*.edge.example.net", "acme", "lz"), wantErr: fleet.ErrInvalid,
			errContains: "edge zone",
		},
		{name: "wildcard in inner label", when: host("a.*.example.org", "acme", "lz"), wantErr: fleet.ErrInvalid},
		{
			name: "parent of same tenant's name", when: host("beta.example", "beta", "lz"), object: "host/beta.example",
			tenant: "beta",
		},
		{name: "suffix match only", when: host("ta.example", "acme", "lz"), object: "host/ta.example", tenant: "acme"},
		{
			name: "update another tenant's host", when: updateHost("www.beta.example", "acme", "https://203.0.113.1"),
			wantErr: fleet.ErrNotFound, errContains: "does not exist", errOmits: "tenant",
		},
		{
			name: "delete another tenant's host", when: command.HostDelete{Name: "www.beta.example", Tenant: "acme"},
			wantErr: fleet.ErrNotFound, errOmits: "beta's",
		},
		{
			name: "observe another tenant's host", when: command.HostObserve{Name: "www.beta.example", Tenant: "acme"},
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "duplicate", when: host("a.example.com", "acme", "lz"), wantErr: fleet.ErrConflict,
			errContains: "already exists",
		},
		{
			name: "unknown tenant", when: host("new.example.com", "gamma", "lz"), wantErr: fleet.ErrNotFound,
			errContains: "gamma",
		},
		{
			name: "label in use", when: host("new.example.com", "acme", "lb"), wantErr: fleet.ErrConflict,
			errContains: "issued before",
		},
		{
			name: "label of deleted host", given: deleted, when: host("new.example.com", "acme", "la"),
			wantErr: fleet.ErrConflict, errContains: "issued before",
		},
		{
			name: "label reused for same name", given: deleted, when: host("a.example.com", "acme", "la"),
			wantErr: fleet.ErrConflict, errContains: "issued before",
		},
		{
			name: "deleted name with new label", given: deleted, when: host("a.example.com", "beta", "lz"),
			object: "host/a.example.com", tenant: "beta", then: func(t *testing.T, v *state.View) {
				_, cert := v.Certificate("a.example.com")
				if cert || len(v.OrdersOf("a.example.com")) != 0 || len(v.Challenges()) != 0 {
					t.Error("new owner inherited a certificate, orders or challenges")
				}
			},
		},
		{name: "missing label", when: host("new.example.com", "acme", ""), wantErr: fleet.ErrInvalid, errContains: "label"},
		{
			name:  "update keeps label and status",
			given: observed, when: with(updateHost("a.example.com", "acme", "https://203.0.113.2"),
				func(b *command.HostPut) { b.Label = "ignored" }), object: "host/a.example.com", tenant: "acme",
			then: func(t *testing.T, v *state.View) {
				h, _ := v.Host("a.example.com")
				if _, taken := v.Label("ignored"); h.Desired.Label != "la" || h.Observed.Phase != fleet.PhaseActive ||
					h.Spec.Origins[0].URL != "https://203.0.113.2" || taken {
					t.Errorf("%+v", h)
				}
			},
		},
		{
			name: "update with stale revision", when: with(updateHost("a.example.com", "acme", "https://203.0.113.2"),
				func(b *command.HostPut) { b.IfRevision = 1 }), wantErr: fleet.ErrConflict,
			errContains: "modified concurrently",
		},
		{
			name: "delete with stale revision",
			when: command.HostDelete{Name: "a.example.com", Tenant: "acme", IfRevision: 1}, wantErr: fleet.ErrConflict,
		},
		{
			name: "name in edge zone", when: host("x.edge.example.net", "acme", "lz"), wantErr: fleet.ErrInvalid,
			errContains: "edge zone",
		},
		{
			name: "apex of edge zone", when: host("edge.example.net", "acme", "lz"), wantErr: fleet.ErrInvalid,
			errContains: "edge zone",
		},
		{name: "invalid name", when: host("not a name", "acme", "lz"), wantErr: fleet.ErrInvalid},
		{
			name: "IP address as name", when: host("192.0.2.1", "acme", "lz"), wantErr: fleet.ErrInvalid,
			errContains: "IP address",
		},
		{
			name:    "no origins",
			when:    with(host("new.example.com", "acme", "lz"), func(b *command.HostPut) { b.Spec.Origins = nil }),
			wantErr: fleet.ErrInvalid, errContains: "origins",
		},
		{name: "too many regions", when: with(host("new.example.com", "acme", "lz"), func(b *command.HostPut) {
			b.Spec.Regions = slices.Repeat([]fleet.RegionName{"eu"}, fleet.MaxRegionsPerHost+1)
		}), wantErr: fleet.ErrInvalid, errContains: "the limit is 64"},
		{
			name: "too many origins",
			when: with(host("new.example.com", "acme", "lz"), func(b *command.HostPut) {
				b.Spec.Origins = make([]fleet.Origin, 17)
			}), wantErr: fleet.ErrInvalid, errContains: "1 to 16",
		},
		{
			name:    "invalid mode",
			when:    with(host("new.example.com", "acme", "lz"), func(b *command.HostPut) { b.Spec.Mode = "x" }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "origin is a node address", when: updateHost("a.example.com", "acme", "https://198.51.100.1"),
			wantErr: fleet.ErrInvalid, errContains: "edge itself",
		},
		{
			name: "origin is a revoked node's address", given: []command.Body{command.NodeRevoke{ID: "n1"}},
			when: updateHost("a.example.com", "acme", "https://198.51.100.1"), object: "host/a.example.com", tenant: "acme",
		},
		{
			name: "origin in edge zone", when: updateHost("a.example.com", "acme", "https://lb.edge.example.net."),
			wantErr: fleet.ErrInvalid, errContains: "points back",
		},
		{
			name: "private origin", when: updateHost("a.example.com", "acme", "http://10.0.0.1"),
			wantErr: fleet.ErrInvalid, errContains: "--allow-origin 10.0.0.0/8",
		},
		{
			name: "IPv4-mapped private origin", when: updateHost("a.example.com", "acme", "http://[::ffff:10.0.0.1]"),
			wantErr: fleet.ErrInvalid, errContains: "not public",
		},
		{
			name: "allowlisted private origin", given: allowed("10.0.0.0/8"),
			when: updateHost("a.example.com", "acme", "http://10.0.0.1"), object: "host/a.example.com", tenant: "acme",
		},
		{
			name: "allowlist of another tenant", given: allowed("10.0.0.0/8"),
			when: updateHost("www.beta.example", "beta", "http://10.0.0.1"), wantErr: fleet.ErrInvalid,
		},
		{
			name: "metadata service despite allowlist", given: allowed("0.0.0.0/0"),
			when: updateHost("a.example.com", "acme", "http://169.254.169.254"), wantErr: fleet.ErrInvalid,
			errContains: "never allowed",
		},
		{
			name: "observation is not audited",
			when: command.HostObserve{
				Name: "a.example.com", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive},
			}, entries: -1, then: func(t *testing.T, v *state.View) {
				if h, _ := v.Host("a.example.com"); h.Observed.Phase != fleet.PhaseActive || h.Revision != 5 {
					t.Errorf("%+v", h)
				}
			},
		},
		{
			name: "observe unknown host", when: command.HostObserve{Name: "x.example.com", Tenant: "acme"},
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "delete keeps label", when: command.HostDelete{Name: "a.example.com", Tenant: "acme"},
			object: "host/a.example.com", tenant: "acme", then: func(t *testing.T, v *state.View) {
				if l, ok := v.Label("la"); !ok || l.Host != "a.example.com" {
					t.Error(l)
				}
			},
		},
	})
}

func TestApply_ChallengesOrdersAndCertificates(t *testing.T) {
	runCases(t, []testCase{
		{
			name: "challenge gets the host's tenant", when: challenge("www.beta.example", fleet.ChallengeDNS01, "t"),
			object: "challenge/www.beta.example", tenant: "beta", then: func(t *testing.T, v *state.View) {
				for _, c := range v.Challenges() {
					if c.Host == "www.beta.example" && (c.Tenant != "beta" || !c.CreatedAt.Equal(noon)) {
						t.Errorf("%+v", c)
					}
				}
			},
		},
		{
			name: "challenge for unknown host", when: challenge("x.example.com", fleet.ChallengeDNS01, "t"),
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "unknown challenge type", when: challenge("a.example.com", "email-reply-00", "t"),
			wantErr: fleet.ErrInvalid, errContains: "dns-01, http-01 or tls-alpn-01",
		},
		{
			name: "TLS-ALPN-01 challenge", when: challenge("a.example.com", fleet.ChallengeTLSALPN01, "t"),
			object: "challenge/a.example.com", tenant: "acme",
		},
		{
			name: "challenge without token", when: challenge("a.example.com", fleet.ChallengeHTTP01, ""),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "challenge response too long", when: with(challenge("a.example.com", fleet.ChallengeHTTP01, "t"),
				func(b *command.ChallengePut) { b.Challenge.Response = strings.Repeat("x", 513) }), wantErr: fleet.ErrInvalid,
		},
		{
			name: "challenge excludes nodes from DNS",
			when: with(challenge("a.example.com", fleet.ChallengeHTTP01, "t"), func(b *command.ChallengePut) {
				b.Challenge.Exclusion = &fleet.ChallengeExclusion{
					Nodes: []fleet.NodeID{"n1"}, Until: noon.Add(fleet.MaxChallengeExclusionTime),
				}
			}), object: "challenge/a.example.com", tenant: "acme",
		},
		{
			name: "exclusion too long",
			when: with(challenge("a.example.com", fleet.ChallengeHTTP01, "t"), func(b *command.ChallengePut) {
				b.Challenge.Exclusion = &fleet.ChallengeExclusion{
					Nodes: []fleet.NodeID{"n1"}, Until: noon.Add(fleet.MaxChallengeExclusionTime + time.Second),
				}
			}), wantErr: fleet.ErrInvalid, errContains: "at most 15m",
		},
		{
			name: "empty exclusion",
			when: with(challenge("a.example.com", fleet.ChallengeHTTP01, "t"), func(b *command.ChallengePut) {
				b.Challenge.Exclusion = &fleet.ChallengeExclusion{Until: noon}
			}), wantErr: fleet.ErrInvalid, errContains: "excludes 0 nodes",
		},
		{
			name:   "delete challenge",
			when:   command.ChallengeDelete{Host: "a.example.com", Via: fleet.ChallengeHTTP01, Token: "tok"},
			object: "challenge/a.example.com", tenant: "acme", then: func(t *testing.T, v *state.View) {
				if len(v.Challenges()) != 0 {
					t.Error(v.Challenges())
				}
			},
		},

		{
			name: "create order", when: order("ob", "www.beta.example", "beta", 1), object: "order/ob", tenant: "beta",
			then: func(t *testing.T, v *state.View) {
				if o, _ := v.Order("ob"); string(o.Key.Ciphertext) != string(secretBytes) || o.Revision == 0 {
					t.Errorf("%+v", o)
				}
			},
		},
		{
			name: "order for another tenant's host", when: order("ob", "www.beta.example", "acme", 1),
			wantErr: fleet.ErrNotFound, errOmits: "tenant beta",
		},
		{
			name: "order without ID", when: order("", "www.beta.example", "beta", 1), wantErr: fleet.ErrInvalid,
			errContains: "order",
		},
		{
			name: "second order for host", when: order("oa3", "a.example.com", "acme", 2), wantErr: fleet.ErrConflict,
			errContains: "in progress",
		},
		{name: "duplicate order ID", when: order("oa2", "a.example.com", "acme", 2), wantErr: fleet.ErrConflict},
		{name: "record failed attempt", when: with(order("oa2", "a.example.com", "acme", 2), func(b *command.OrderPut) {
			b.Create, b.Order.Attempts, b.Order.Problem = false, 1, "CA rejected the order"
		}), object: "order/oa2", tenant: "acme"},
		{
			name:    "update unknown order",
			when:    with(order("o9", "a.example.com", "acme", 2), func(b *command.OrderPut) { b.Create = false }),
			wantErr: fleet.ErrNotFound,
		},
		{
			name:    "change host of order",
			when:    with(order("oa2", "www.beta.example", "beta", 2), func(b *command.OrderPut) { b.Create = false }),
			wantErr: fleet.ErrConflict, errContains: "needs a new order",
		},
		{
			name: "change key of order",
			when: with(order("oa2", "a.example.com", "acme", 2), func(b *command.OrderPut) {
				b.Create, b.Order.SPKI = false, "other"
			}), wantErr: fleet.ErrConflict,
		},

		{
			name: "commit deletes order and uses its key",
			when: with(commit("oa2", "a.example.com", "acme", 2), func(b *command.CertificateCommit) {
				b.Certificate.Key = fleet.Sealed{Key: "forged"}
			}), object: "certificate/a.example.com", tenant: "acme", then: func(t *testing.T, v *state.View) {
				c, _ := v.Certificate("a.example.com")
				if c.Generation != 2 || string(c.Key.Ciphertext) != string(secretBytes) || c.Key.Key != "kek" ||
					len(v.OrdersOf("a.example.com")) != 0 {
					t.Errorf("%+v", c)
				}
			},
		},
		{
			name: "progress of finished order", when: command.OrderProgress{ID: "oa", Submitted: true},
			wantErr: fleet.ErrConflict, errContains: "not in progress",
		},
		{
			name:    "order URL too long",
			when:    command.OrderProgress{ID: "oa2", Submitted: true, URL: strings.Repeat("u", 1025)},
			wantErr: fleet.ErrTooLarge,
		},
		{
			name:    "renewal plan for wrong generation",
			when:    command.RenewalPlan{Host: "a.example.com", Generation: 9, Renewal: fleet.Renewal{At: noon}},
			wantErr: fleet.ErrStale,
		},
		{
			name: "renewal plan without time", given: []command.Body{commit("oa2", "a.example.com", "acme", 2)},
			when: command.RenewalPlan{Host: "a.example.com", Generation: 2}, wantErr: fleet.ErrInvalid,
			errContains: "needs a time",
		},
		{
			name: "commit without order", when: commit("oa", "a.example.com", "acme", 1), wantErr: fleet.ErrConflict,
			errContains: "not in progress",
		},
		{
			name: "commit for wrong host", when: commit("oa2", "www.beta.example", "beta", 2),
			wantErr: fleet.ErrConflict, errContains: "does not belong",
		},
		{
			name: "commit with wrong generation", when: commit("oa2", "a.example.com", "acme", 3),
			wantErr: fleet.ErrConflict, errContains: "does not belong",
		},
		{
			name: "commit with wrong key",
			when: with(commit("oa2", "a.example.com", "acme", 2), func(b *command.CertificateCommit) {
				b.Certificate.SPKI = "other"
			}), wantErr: fleet.ErrConflict, errContains: "does not belong",
		},
		{
			name:  "commit older generation",
			given: []command.Body{commit("oa2", "a.example.com", "acme", 2), order("oa3", "a.example.com", "acme", 1)},
			when:  commit("oa3", "a.example.com", "acme", 1), wantErr: fleet.ErrStale,
			errContains: "already has certificate generation 2",
		},
		{
			name:  "commit for deleted host",
			given: []command.Body{command.HostDelete{Name: "a.example.com", Tenant: "acme"}},
			when:  commit("oa2", "a.example.com", "acme", 2), wantErr: fleet.ErrConflict,
		},
	})
}

func TestHostRetire(t *testing.T) {
	const a = "a.example.com"
	retire := command.HostRetire{Name: a, Tenant: "acme"}
	retired := []command.Body{prove(a, "acme"), retire}
	deleted := []command.Body{retire, command.HostDelete{Name: a, Tenant: "acme"}}
	runCases(t, []testCase{
		{
			name: "keeps only the name", when: retire, object: "host/" + a, tenant: "acme",
			then: func(t *testing.T, v *state.View) {
				h, ok := v.Host(a)
				if !ok || !h.Deleting() || h.Observed.Phase != fleet.PhaseDeleting ||
					h.Observed.Status != fleet.StatusSuspended {
					t.Errorf("%+v", h)
				}
				_, cert := v.Certificate(a)
				if cert || len(v.OrdersOf(a)) != 0 || len(v.ChallengesOf(a, fleet.ChallengeDNS01)) != 0 ||
					len(v.ChallengesOf(a, fleet.ChallengeHTTP01)) != 0 {
					t.Error("certificate, order or challenge was not deleted")
				}
				if l, _ := v.Label("la"); l != (fleet.Label{Label: "la", Host: a, Tenant: "acme", DeletedAt: noon}) {
					t.Errorf("tombstone = %+v", l)
				}
				if ds := v.HostsDeleting(); len(ds) != 1 || ds[0].Name != a {
					t.Errorf("HostsDeleting = %+v", ds)
				}
			},
		},
		{
			name: "another tenant's host", when: command.HostRetire{Name: a, Tenant: "beta"},
			wantErr: fleet.ErrNotFound, errOmits: "acme",
		},
		{
			name: "stale revision", when: command.HostRetire{Name: a, Tenant: "acme", IfRevision: 1},
			wantErr: fleet.ErrConflict, errContains: "modified concurrently",
		},
		{name: "retire twice", given: retired, when: retire, wantErr: fleet.ErrConflict, errContains: "being deleted"},
		{
			name: "update while deleting", given: retired, when: updateHost(a, "acme", "https://203.0.113.1"),
			wantErr: fleet.ErrConflict, errContains: "being deleted",
		},
		{
			name: "claim by same tenant while deleting", given: retired, when: host(a, "acme", "lz"),
			wantErr: fleet.ErrConflict, errContains: "being deleted",
		},
		{
			name: "claim by another tenant while deleting", given: retired, when: host(a, "beta", "lz"),
			wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "acme",
		},
		{
			name: "claim of subdomain while deleting", given: retired, when: host("b."+a, "beta", "lz"),
			wantErr: fleet.ErrConflict, errContains: "CLAIMED_ELSEWHERE", errOmits: "acme",
		},
		{
			name: "stale observation", given: retired,
			when:    command.HostObserve{Name: a, Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive}},
			wantErr: fleet.ErrConflict,
		},
		{name: "new order", given: retired, when: order("oz", a, "acme", 9), wantErr: fleet.ErrConflict},
		{
			name: "commit of pending order", given: retired, when: commit("oa2", a, "acme", 2),
			wantErr: fleet.ErrConflict, errContains: "not in progress",
		},
		{
			name:  "challenge",
			given: retired, when: command.ChallengePut{
				Challenge: fleet.Challenge{Host: a, Type: fleet.ChallengeDNS01, Token: "t", Response: "r"},
			}, wantErr: fleet.ErrConflict,
		},
		{
			name: "blocks tenant deletion", given: retired, when: command.TenantDelete{ID: "acme"},
			wantErr: fleet.ErrConflict, errContains: "hosts",
		},
		{
			name: "name is free after deletion", given: deleted, when: host(a, "beta", "lz"),
			object: "host/" + a, tenant: "beta",
		},
		{
			name: "label stays reserved after deletion", given: deleted, when: host(a, "beta", "la"),
			wantErr: fleet.ErrConflict, errContains: "issued before",
		},
	})
}

func consulHost(origins ...string) command.HostPut {
	return updateHost("a.example.com", "acme", origins...)
}

// resolve returns a command that resolves one service of a host to the given instances.
func resolve(name fleet.HostName, tenantID fleet.TenantID, url string, instances ...string) command.OriginsResolve {
	r := fleet.ResolvedOrigin{URL: url, Condition: fleet.Condition{State: fleet.ConditionTrue, Since: noon}}
	for _, i := range instances {
		r.Instances = append(r.Instances, fleet.Origin{URL: i})
	}
	return command.OriginsResolve{
		Hosts: []fleet.HostOrigins{{Host: name, Tenant: tenantID, Services: []fleet.ResolvedOrigin{r}}},
	}
}

func instances(v *state.View) (out []string) {
	o, _ := v.HostOrigins("a.example.com")
	for _, s := range o.Services {
		for _, i := range s.Instances {
			out = append(out, i.URL)
		}
	}
	return out
}

func wantInstances(want ...string) func(*testing.T, *state.View) {
	return func(t *testing.T, v *state.View) {
		t.Helper()
		if diff := cmp.Diff(want, instances(v)); diff != "" {
			t.Error(diff)
		}
	}
}

func TestConsulOrigins(t *testing.T) {
	const a, web = "a.example.com", "consul://web?tag=blue"
	named := consulHost(web, "https://203.0.113.1")
	known := resolve(a, "acme", web, "http://203.0.113.7:8080")
	allowPrivate := with(tenant("acme"), func(b *command.TenantPut) {
		b.Create, b.Spec.AllowedOrigins = false, []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	})
	none := command.OriginsResolve{Hosts: []fleet.HostOrigins{{Host: a, Tenant: "acme"}}}
	many := make([]command.Body, 0, 16)
	for i := range 8 {
		var urls []string
		for j := range fleet.MaxOriginsPerHost {
			urls = append(urls, fmt.Sprintf("consul://s%d", 16*i+j))
		}
		many = append(many, with(host(fleet.HostName(fmt.Sprintf("m%d.example.org", i)), "acme",
			fmt.Sprintf("lm%d", i)), func(b *command.HostPut) { b.Spec = spec(urls...) }))
	}
	runCases(t, []testCase{
		{name: "service and server", when: named, object: "host/" + a, tenant: "acme"},
		{
			name: "invalid service", when: consulHost("consul://web:80"), wantErr: fleet.ErrInvalid,
			errContains: "consul://SERVICE",
		},
		{
			name: "server is still validated", when: consulHost(web, "https://10.0.0.1"), wantErr: fleet.ErrInvalid,
			errContains: "not public",
		},
		{name: "service limit reached", given: many[:7], when: many[7], object: "host/m7.example.org", tenant: "acme"},
		{name: "service limit exceeded", given: many, when: named, wantErr: fleet.ErrTooLarge, errContains: "128"},
		{
			name: "shared service counts once", given: many, when: consulHost("consul://s1?scheme=https"),
			object: "host/" + a, tenant: "acme",
		},

		{
			name: "store instances", given: []command.Body{named}, when: known, object: "origins/" + a, tenant: "acme",
			then: wantInstances("http://203.0.113.7:8080"),
		},
		{
			name: "unconfigured service is skipped", given: []command.Body{named, known},
			when: resolve(a, "acme", "consul://web", "http://203.0.113.8"), entries: -1,
			then: wantInstances("http://203.0.113.7:8080"),
		},
		{
			name: "deleted host is skipped", given: []command.Body{named, command.HostDelete{Name: a, Tenant: "acme"}},
			when: known, entries: -1, then: wantInstances(),
		},
		{
			name: "another tenant's host is skipped", given: []command.Body{named},
			when: resolve(a, "beta", web, "http://203.0.113.7"), entries: -1, then: wantInstances(),
		},
		{
			name: "private instance is skipped", given: []command.Body{named},
			when: resolve(a, "acme", web, "http://10.0.0.7"), entries: -1, then: wantInstances(),
		},
		{
			name: "allowlisted private instance", given: []command.Body{named, allowPrivate},
			when: resolve(a, "acme", web, "http://10.0.0.7"), object: "origins/" + a, tenant: "acme",
			then: wantInstances("http://10.0.0.7"),
		},
		{
			name: "metadata service is skipped", given: []command.Body{named, allowPrivate},
			when: resolve(a, "acme", web, "http://169.254.169.254"), entries: -1, then: wantInstances(),
		},
		{
			name: "node address is skipped", given: []command.Body{named},
			when: resolve(a, "acme", web, "http://198.51.100.1"), entries: -1, then: wantInstances(),
		},
		{
			name: "service as instance is skipped", given: []command.Body{named},
			when: resolve(a, "acme", web, "consul://web"), entries: -1, then: wantInstances(),
		},
		{
			name: "empty resolution deletes instances", given: []command.Body{named, known}, when: none,
			object: "origins/" + a, tenant: "acme", then: wantInstances(),
		},
		{name: "empty resolution without instances", when: none, entries: -1},
		{
			name: "deleted with the host", given: []command.Body{named, known},
			when: command.HostDelete{Name: a, Tenant: "acme"}, object: "host/" + a, tenant: "acme", then: wantInstances(),
		},
	})
}
