package fsm_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func consulHost(origins ...string) command.HostPutConsul {
	return command.HostPutConsul{HostPut: updateHost("a.example.com", "acme", origins...)}
}

// resolve returns a command that resolves one service of a host to the given instances.
func resolve(name fleet.HostName, tenantID fleet.TenantID, url string, instances ...string) command.OriginsResolve {
	r := fleet.ResolvedOrigin{URL: url, Condition: fleet.Condition{State: fleet.ConditionTrue, Since: noon}}
	for _, i := range instances {
		r.Instances = append(r.Instances, fleet.Origin{URL: i})
	}
	return command.OriginsResolve{Hosts: []fleet.HostOrigins{{Host: name, Tenant: tenantID, Services: []fleet.ResolvedOrigin{r}}}}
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
		many = append(many, command.HostPutConsul{HostPut: with(host(fleet.HostName(fmt.Sprintf("m%d.example.org", i)), "acme", fmt.Sprintf("lm%d", i)), func(b *command.HostPut) { b.Spec = spec(urls...) })})
	}
	runCases(t, []testCase{
		{name: "service and server", when: named, object: "host/" + a, tenant: "acme"},
		{name: "HostPut rejects services", when: updateHost(a, "acme", web), wantErr: fleet.ErrInvalid, errContains: "http or https"},
		{name: "invalid service", when: consulHost("consul://web:80"), wantErr: fleet.ErrInvalid, errContains: "consul://SERVICE"},
		{name: "server is still validated", when: consulHost(web, "https://10.0.0.1"), wantErr: fleet.ErrInvalid, errContains: "not public"},
		{name: "service limit reached", given: many[:7], when: many[7], object: "host/m7.example.org", tenant: "acme"},
		{name: "service limit exceeded", given: many, when: named, wantErr: fleet.ErrTooLarge, errContains: "128"},
		{name: "shared service counts once", given: many, when: consulHost("consul://s1?scheme=https"), object: "host/" + a, tenant: "acme"},

		{name: "store instances", given: []command.Body{named}, when: known, object: "origins/" + a, tenant: "acme", then: wantInstances("http://203.0.113.7:8080")},
		{name: "unconfigured service is skipped", given: []command.Body{named, known}, when: resolve(a, "acme", "consul://web", "http://203.0.113.8"), entries: -1, then: wantInstances("http://203.0.113.7:8080")},
		{name: "deleted host is skipped", given: []command.Body{named, command.HostDelete{Name: a, Tenant: "acme"}}, when: known, entries: -1, then: wantInstances()},
		{name: "another tenant's host is skipped", given: []command.Body{named}, when: resolve(a, "beta", web, "http://203.0.113.7"), entries: -1, then: wantInstances()},
		{name: "private instance is skipped", given: []command.Body{named}, when: resolve(a, "acme", web, "http://10.0.0.7"), entries: -1, then: wantInstances()},
		{name: "allowlisted private instance", given: []command.Body{named, allowPrivate}, when: resolve(a, "acme", web, "http://10.0.0.7"), object: "origins/" + a, tenant: "acme", then: wantInstances("http://10.0.0.7")},
		{name: "metadata service is skipped", given: []command.Body{named, allowPrivate}, when: resolve(a, "acme", web, "http://169.254.169.254"), entries: -1, then: wantInstances()},
		{name: "node address is skipped", given: []command.Body{named}, when: resolve(a, "acme", web, "http://198.51.100.1"), entries: -1, then: wantInstances()},
		{name: "service as instance is skipped", given: []command.Body{named}, when: resolve(a, "acme", web, "consul://web"), entries: -1, then: wantInstances()},
		{name: "empty resolution deletes instances", given: []command.Body{named, known}, when: none, object: "origins/" + a, tenant: "acme", then: wantInstances()},
		{name: "empty resolution without instances", when: none, entries: -1},
		{name: "deleted with the host", given: []command.Body{named, known}, when: command.HostDelete{Name: a, Tenant: "acme"}, object: "host/" + a, tenant: "acme", then: wantInstances()},
	})
}
