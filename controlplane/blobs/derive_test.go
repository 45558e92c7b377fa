package blobs_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// A later claim neither takes an unproven host offline nor is served itself. The host is marked, so that nodes do not
// forward HTTP-01 validations to its origin.
func TestLibrary_MarksContestedHosts(t *testing.T) {
	for _, rival := range []fleet.HostName{
		"api.example.com", "example.com", "*.example.com", "v1.api.example.com", "*.api.example.com",
	} {
		t.Run(string(rival), func(t *testing.T) {
			f := newTestCluster(t)
			m := f.members[0]
			check := func(step string, group fleet.GroupName, tenant fleet.TenantID, name fleet.HostName, want bool) {
				t.Helper()
				if err := m.Refresh(m.state.Read()); err != nil {
					t.Fatal(err)
				}
				config, err := bundle.ReadTenant(tenant, m.Root(group, fleet.ManifestConfig), m.Blob)
				if err != nil {
					t.Fatal(err)
				}
				if got := strings.Contains(string(config), `"`+string(name)+`"`); got != want {
					t.Errorf("%s: %s is served for %s = %t, want %t", step, name, tenant, got, want)
				}
				if got := strings.Contains(string(config),
					`"contested":true`); got != (want && strings.HasPrefix(step, "contested")) {
					t.Errorf("%s: a host of %s is marked as contested = %t", step, tenant, got)
				}
			}
			check("uncontested", "default", "acme", "api.example.com", true)
			f.apply(host(rival, "beta", "l8"))
			check("contested", "default", "acme", "api.example.com", true)
			check("contested", "second", "beta", rival, false)
			f.apply(command.HostRetire{Name: rival, Tenant: "beta"})
			check("withdrawn", "default", "acme", "api.example.com", true)
			f.apply(host(rival, "beta", "l9"))
			check("contested again", "default", "acme", "api.example.com", true)
			f.apply(command.HostObserve{
				Name: "api.example.com", Tenant: "acme",
				Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}},
			})
			check("proven", "default", "acme", "api.example.com", true)
			check("proven", "second", "beta", rival, false)
		})
	}
}

func TestLibrary_OriginCertificates(t *testing.T) {
	const web = "consul://web?scheme=https"
	f := newTestCluster(t)
	put := func(h fleet.HostName, origin string) {
		t.Helper()
		c := fleet.OriginCert{Host: h, Tenant: "acme", Origin: origin, Generation: 1, SPKI: "spki", Chain: "chain"}
		sealed, err := f.kek.Seal([]byte(customerKey), keyring.OriginKeyAAD(c))
		if err != nil {
			t.Fatal(err)
		}
		f.apply(command.OriginCertPut{Certificate: fleet.OriginCertRecord{OriginCert: c, Key: sealed}})
	}
	put("www.example.com", "https://203.0.113.1")
	service := host("web.example.com", "acme", "l9")
	service.Spec.Origins = []fleet.Origin{{URL: web}}
	f.apply(service)
	put("web.example.com", web) // no instance is known yet
	f.refresh()
	config := f.members[0].Root("default", "config")

	bundle := leaf[fleet.CertsBundle](t, f.members[0], "default", "certs", "acme")
	if len(bundle.Origins) != 1 || bundle.Origins[0].Host != "www.example.com" || bundle.Origins[0].Chain != "chain" ||
		bundle.Origins[0].Servers != nil {
		t.Fatalf("%+v", bundle.Origins)
	}
	if diff := cmp.Diff(bundle, leaf[fleet.CertsBundle](t, f.members[1], "default", "certs", "acme")); diff != "" {
		t.Errorf("members derive different bytes: %s", diff)
	}
	group, err := f.members[0].keys.Group("default", f.members[0].state.Read().EpochKey("default"))
	if err != nil {
		t.Fatal(err)
	}
	b := bundle.Origins[0]
	if plain, err := group.Open(b.Key, keyring.OriginKeyAAD(fleet.OriginCert{
		Tenant: "acme", Host: b.Host, Origin: b.Origin, SPKI: b.SPKI, Generation: b.Generation,
	})); err != nil || string(plain) != customerKey {
		t.Errorf("%q %v", plain, err)
	}

	// The certificate is bundled once instances are known, and only for those that use TLS.
	f.apply(command.OriginsResolve{Hosts: []fleet.HostOrigins{{
		Host: "web.example.com", Tenant: "acme", Services: []fleet.ResolvedOrigin{{
			URL: web, Instances: []fleet.Origin{{URL: "https://203.0.113.7:8443"}, {URL: "http://203.0.113.8"}},
		}},
	}}})
	f.refresh()
	if f.members[0].Root("default", "config") == config {
		t.Error("the configuration did not get the instances")
	}
	origins := leaf[fleet.CertsBundle](t, f.members[0], "default", "certs", "acme").Origins
	if len(origins) != 2 || !cmp.Equal(origins[0].Servers, []string{"https://203.0.113.7:8443"}) {
		t.Errorf("%+v", origins)
	}
	f.apply(command.OriginCertDelete{Host: "www.example.com", Tenant: "acme", Origin: "https://203.0.113.1"})
	f.refresh()
	if left := leaf[fleet.CertsBundle](t, f.members[0], "default", "certs", "acme").Origins; len(left) != 1 {
		t.Errorf("%+v", left)
	}
}
