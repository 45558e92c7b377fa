package fsm_test

import (
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func originCert(h fleet.HostName, t fleet.TenantID, origin string, generation uint64) fleet.OriginCertRecord {
	return fleet.OriginCertRecord{OriginCert: fleet.OriginCert{Host: h, Tenant: t, Origin: origin, Generation: generation, SPKI: "spki", Chain: "chain"}, Key: encryptedSecret()}
}

func TestOriginCerts(t *testing.T) {
	const a, origin, object = "a.example.com", "https://203.0.113.10", "origin_certificate/a.example.com"
	put := func(generation uint64) command.OriginCertPut {
		return command.OriginCertPut{Certificate: originCert(a, "acme", origin, generation)}
	}
	changed := func(change func(*fleet.OriginCertRecord)) command.OriginCertPut {
		return with(put(1), func(b *command.OriginCertPut) { change(&b.Certificate) })
	}
	wantGenerations := func(generations ...uint64) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			got := v.OriginCertsOf(a)
			if len(got) != len(generations) || len(got) > 0 && got[0].Generation != generations[0] {
				t.Errorf("got %+v, want generations %v", got, generations)
			}
		}
	}
	full := []command.Body{
		updateHost(a, "acme", origin),
	}
	for i := range fleet.MaxTenantOriginCertBytes / fleet.MaxOriginChainBytes {
		if i%fleet.MaxOriginsPerHost == 0 {
			name := fleet.HostName("f" + strings.Repeat("x", i/fleet.MaxOriginsPerHost) + ".example.org")
			urls := make([]string, fleet.MaxOriginsPerHost)
			for j := range urls {
				urls[j] = "https://203.0.113.10:" + string(rune('1'+j/10)) + string(rune('0'+j%10))
			}
			full = append(full, with(host(name, "acme", "lf"+strings.Repeat("x", i/fleet.MaxOriginsPerHost)), func(b *command.HostPut) { b.Spec = spec(urls...) }))
		}
		c := originCert(full[len(full)-1-i%fleet.MaxOriginsPerHost].(command.HostPut).Name, "acme", "https://203.0.113.10:"+string(rune('1'+i%fleet.MaxOriginsPerHost/10))+string(rune('0'+i%fleet.MaxOriginsPerHost%10)), 1)
		c.Chain = strings.Repeat("c", fleet.MaxOriginChainBytes)
		full = append(full, command.OriginCertPut{Certificate: c})
	}
	runCases(t, []testCase{
		{name: "create", when: put(1), object: object, tenant: "acme", then: wantGenerations(1)},
		{name: "replace", given: []command.Body{put(1)}, when: put(2), object: object, tenant: "acme", then: wantGenerations(2)},
		{name: "stale generation", given: []command.Body{put(1)}, when: put(1), wantErr: fleet.ErrChanged, errContains: "generation 1"},
		{name: "unknown origin", when: changed(func(c *fleet.OriginCertRecord) { c.Origin = "https://203.0.113.99" }), wantErr: fleet.ErrNotFound, errContains: "has no origin"},
		{name: "origin without TLS", given: []command.Body{updateHost(a, "acme", "http://203.0.113.10")}, when: changed(func(c *fleet.OriginCertRecord) { c.Origin = "http://203.0.113.10" }), wantErr: fleet.ErrInvalid, errContains: "use https"},
		{name: "Consul origin", given: []command.Body{consulHost("consul://web")}, when: changed(func(c *fleet.OriginCertRecord) { c.Origin = "consul://web" }), object: object, tenant: "acme", then: wantGenerations(1)},
		{name: "another tenant's host", when: changed(func(c *fleet.OriginCertRecord) { c.Tenant = "beta" }), wantErr: fleet.ErrNotFound},
		{name: "unknown host", when: changed(func(c *fleet.OriginCertRecord) { c.Host = "none.example.com" }), wantErr: fleet.ErrNotFound},
		{name: "chain too long", when: changed(func(c *fleet.OriginCertRecord) { c.Chain = strings.Repeat("c", fleet.MaxOriginChainBytes+1) }), wantErr: fleet.ErrTooLarge},
		{name: "key too long", when: changed(func(c *fleet.OriginCertRecord) { c.Key.Ciphertext = make([]byte, fleet.MaxOriginKeyBytes+1) }), wantErr: fleet.ErrTooLarge},
		{name: "missing key", when: changed(func(c *fleet.OriginCertRecord) { c.Key.Ciphertext = nil }), wantErr: fleet.ErrTooLarge},
		{name: "tenant limit", given: full, when: put(1), wantErr: fleet.ErrTooLarge, errContains: "limit is"},
		{name: "delete", given: []command.Body{put(1)}, when: command.OriginCertDelete{Host: a, Tenant: "acme", Origin: origin}, object: object, tenant: "acme", then: wantGenerations()},
		{name: "delete by another tenant", given: []command.Body{put(1)}, when: command.OriginCertDelete{Host: a, Tenant: "beta", Origin: origin}, wantErr: fleet.ErrNotFound},
		{name: "delete missing certificate", when: command.OriginCertDelete{Host: a, Tenant: "acme", Origin: origin}, wantErr: fleet.ErrNotFound},
		{name: "kept with its origin", given: []command.Body{put(1)}, when: updateHost(a, "acme", origin, "https://203.0.113.11"), object: "host/" + a, tenant: "acme", then: wantGenerations(1)},
		{name: "deleted with its origin", given: []command.Body{put(1)}, when: updateHost(a, "acme", "https://203.0.113.11"), object: "host/" + a, tenant: "acme", then: wantGenerations()},
		{name: "deleted with its host", given: []command.Body{put(1)}, when: command.HostDelete{Name: a, Tenant: "acme"}, object: "host/" + a, tenant: "acme", then: wantGenerations()},
	})
}
