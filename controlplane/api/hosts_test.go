package api_test

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func claimOf(name string) apiv1.HostCreate {
	return apiv1.HostCreate{Name: name, Origins: []fleet.Origin{{URL: "https://203.0.113.9"}}}
}

// prove marks a tenant's ownership of a host as proven.
func (f *fixture) prove(tenant fleet.TenantID, name fleet.HostName) {
	f.t.Helper()
	f.propose(command.HostObserve{
		Name: name, Tenant: tenant, Observed: fleet.HostObserved{Ownership: fleet.Condition{State: fleet.ConditionTrue}},
	})
}

func TestHostCreate_RejectsOverlappingNames(t *testing.T) {
	f := open(t, 1)
	red, blue := f.at(0, f.tenant("red", "")), f.at(0, f.tenant("blue", ""))
	red.call("POST", "/v1/tenants/red/hosts", claimOf("shop.example.com")).want(201)
	f.prove("red", "shop.example.com")
	for _, name := range []string{
		"shop.example.com", "SHOP.Example.com", "shop.example.com.", "api.shop.example.com", "a.b.shop.example.com",
		"API.SHOP.EXAMPLE.COM.", "example.com", "ａpi.shop.example.com",
	} {
		a := blue.call("POST", "/v1/tenants/blue/hosts", claimOf(name)).want(409)
		if !strings.Contains(a.Detail, "CLAIMED_ELSEWHERE") || strings.Contains(a.Detail, "red") {
			t.Errorf("%s: %s", name, a.Detail)
		}
	}
	for _, name := range []string{"*.example.com", "*.shop.example.com"} {
		if a := blue.call("POST", "/v1/tenants/blue/hosts", claimOf(name)).want(409); !strings.Contains(a.Detail,
			"CLAIMED_ELSEWHERE") {
			t.Errorf("%s: %s", name, a.Detail)
		}
	}
	red.call("POST", "/v1/tenants/red/hosts", claimOf("*.wild.example.com")).want(201)
	f.prove("red", "*.wild.example.com")
	blue.call("POST", "/v1/tenants/blue/hosts", claimOf("api.wild.example.com")).want(409)
	for _, name := range []string{"api.shop.example.com", "example.com", "*.shop.example.com"} {
		red.call("POST", "/v1/tenants/red/hosts", claimOf(name)).want(201)
	}
	blue.call("POST", "/v1/tenants/blue/hosts", claimOf("myshop.example.org")).want(201)
}

func TestHostCreate_RejectsReservedNames(t *testing.T) {
	f := open(t, 1)
	red := f.at(0, f.tenant("red", ""))
	for _, name := range []string{"vendor.example", "login.vendor.example", "*.vendor.example"} {
		if a := red.call("POST", "/v1/tenants/red/hosts", claimOf(name)).want(422); !strings.Contains(a.Detail,
			"operator of this edge") {
			t.Errorf("%s: %s", name, a.Detail)
		}
	}
	red.call("POST", "/v1/tenants/red/hosts", claimOf("notvendor.example")).want(201)
	f.at(0, f.operator).call("POST", "/v1/tenants/red/hosts", claimOf("www.vendor.example")).want(201)
}

func TestHostCreate_OneOfTwoConcurrentClaimsWaits(t *testing.T) {
	f := open(t, 3)
	red, blue := f.at(1, f.tenant("red", "")), f.at(2, f.tenant("blue", ""))
	for i := range 10 {
		parent := fmt.Sprintf("p%d.example.com", i)
		var claiming sync.WaitGroup
		statuses := make([]int, 2)
		claiming.Go(func() { statuses[0] = red.call("POST", "/v1/tenants/red/hosts", claimOf(parent)).status })
		claiming.Go(func() { statuses[1] = blue.call("POST", "/v1/tenants/blue/hosts", claimOf("api."+parent)).status })
		claiming.Wait()
		if statuses[0] != 201 || statuses[1] != 201 {
			t.Errorf("%s: got %v, want 201 twice", parent, statuses)
		}
		if got := len(f.members[0].state.Read().Claims()); got != i+1 {
			t.Errorf("%s: got %d waiting claims, want %d", parent, got, i+1)
		}
	}
}

// An unproven claim excludes no other tenant. Each claimant gets its own records and sees only its own host.
func TestHostCreate_UnprovenClaimsOverlap(t *testing.T) {
	f := open(t, 1)
	red, blue := f.at(0, f.tenant("red", "")), f.at(0, f.tenant("blue", ""))
	for i, pair := range [][2]string{
		{"", ""}, {"", "api."}, {"api.", ""}, {"*.", "api."}, {"api.", "*."}, {"*.", "*."}, {"", "*."}, {"*.", ""},
	} {
		first, second := fmt.Sprintf("%sv%d.example.com", pair[0], i), fmt.Sprintf("%sv%d.example.com", pair[1], i)
		var other, created, shown apiv1.HostView
		red.call("POST", "/v1/tenants/red/hosts", claimOf(first)).want(201).into(&other)
		blue.call("POST", "/v1/tenants/blue/hosts", claimOf(second)).want(201).into(&created)
		if created.Records[0].Value == other.Records[0].Value {
			t.Errorf("%s and %s share the record %s", first, second, other.Records[0].Value)
		}
		blue.call("GET", "/v1/tenants/blue/hosts/"+second, nil).want(200).into(&shown)
		if shown.Tenant != "blue" || shown.Desired.Label != created.Desired.Label {
			t.Errorf("%s: got tenant %s and label %s, want blue and %s", second, shown.Tenant, shown.Desired.Label,
				created.Desired.Label)
		}
	}
}

func TestHost_WaitingClaim(t *testing.T) {
	f := open(t, 1)
	red, blue := f.at(0, f.tenant("red", "")), f.at(0, f.tenant("blue", ""))
	const name, hosts = "b.example.com", "/v1/tenants/blue/hosts"
	red.call("POST", "/v1/tenants/red/hosts", claimOf(name)).want(201)
	for _, n := range []string{"a.example.com", name, "c.example.com"} {
		blue.call("POST", hosts, claimOf(n)).want(201)
	}
	blue.call("POST", hosts, claimOf(name)).want(409)
	blue.call("PATCH", hosts+"/"+name, `{"mode":"block"}`).want(200)
	blue.call("POST", hosts+"/"+name+"/check", nil).want(200)

	for tenant, caller := range map[string]testClient{"red": red, "blue": blue} {
		var h apiv1.HostView
		caller.call("GET", "/v1/tenants/"+tenant+"/hosts/"+name, nil).want(200).into(&h)
		if !h.Contested {
			t.Errorf("%s: the host is not shown as contested", tenant)
		}
		if got := h.Desired.ClaimExpiresAt.Sub(h.CreatedAt); got != fleet.ClaimLifetime {
			t.Errorf("%s: the claim expires after %s, want %s", tenant, got, fleet.ClaimLifetime)
		}
	}

	var listed []string
	for cursor := ""; len(listed) == 0 || cursor != ""; {
		var p apiv1.Page[fleet.Host]
		blue.call("GET", hosts+"?limit=1&cursor="+cursor, nil).want(200).into(&p)
		listed, cursor = append(listed, string(p.Items[0].Name)), p.Next
	}
	if got, want := strings.Join(listed, " "), "a.example.com b.example.com c.example.com"; got != want {
		t.Errorf("listed %s, want %s", got, want)
	}

	// The data stored under the name belongs to red.
	for _, path := range []string{"/certificate", "/origins"} {
		if got := blue.call("GET", hosts+"/"+name+path, nil).want(409); !strings.Contains(got.Detail, "prove ownership") {
			t.Errorf("%s: got %q, want the next step", path, got.Detail)
		}
	}

	f.pointing.Store(true) // a waiting claim has no traffic, regardless of DNS
	if got := blue.call("DELETE", hosts+"/"+name, nil); got.status >= 300 {
		t.Errorf("delete: got %d %s, want success", got.status, got.Detail)
	}
	blue.call("GET", hosts+"/"+name, nil).want(404)
	red.call("GET", "/v1/tenants/red/hosts/"+name, nil).want(200)
}

// selfSigned returns a self-signed PEM certificate.
func selfSigned(t *testing.T, isCA bool) string {
	t.Helper()
	key, err := mtls.NewKey()
	must(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: isCA, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func TestHost_TLSAndForwarding(t *testing.T) {
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	ca := selfSigned(t, true)
	const hosts, path = "/v1/tenants/acme/hosts", "/v1/tenants/acme/hosts/www.acme.example"
	tls := fleet.HostTLS{MinVersion: "1.3", HSTS: fleet.HSTS{MaxAge: 60}, ClientAuth: fleet.ClientAuthRequired, ClientCA: ca}
	forwarding := fleet.Forwarding{Affinity: fleet.AffinityClientIP, Health: fleet.HealthCheck{Path: "/healthz"}}
	forwarding.MaxBodyBytes, forwarding.UpgradeProtocols, forwarding.PreservePath = 5<<30, []string{"SPDY/3.1"}, true
	origins := []fleet.Origin{
		{URL: "https://203.0.113.1", ServerName: "o.example.net", CA: ca}, {URL: "h2c://203.0.113.1:50051"},
	}
	var h apiv1.HostView
	acme.call("POST", hosts, apiv1.HostCreate{
		Name: "www.acme.example", Origins: origins, TLS: &tls, Forwarding: &forwarding,
	}).want(201).into(&h)
	want := fleet.HostSpec{Origins: origins, Mode: fleet.ModeMonitoring, TLS: tls, Forwarding: forwarding}
	if diff := cmp.Diff(want, h.Spec); diff != "" {
		t.Error(diff)
	}
	none := fleet.HostTLS{}
	acme.with("If-Match", "*").call("PATCH", path, apiv1.HostUpdate{TLS: &none}).want(200)
	var after apiv1.HostView
	acme.call("GET", path, nil).want(200).into(&after)
	if after.Spec.TLS != none || !after.Spec.Forwarding.Equal(forwarding) {
		t.Errorf("%+v", after.Spec)
	}
	for name, change := range map[string]apiv1.HostUpdate{
		"client CA is not a CA": {
			TLS: &fleet.HostTLS{ClientAuth: fleet.ClientAuthRequired, ClientCA: selfSigned(t, false)},
		},
		"origin CA is not a CA":         {Origins: &[]fleet.Origin{{URL: "https://203.0.113.1", CA: selfSigned(t, false)}}},
		"client CA without client auth": {TLS: &fleet.HostTLS{ClientCA: ca}},
		"health check without path":     {Forwarding: &fleet.Forwarding{Health: fleet.HealthCheck{IntervalSeconds: 5}}},
		"upgrade to h2c":                {Forwarding: &fleet.Forwarding{UpgradeProtocols: []string{"H2C"}}},
		"negative body size":            {Forwarding: &fleet.Forwarding{MaxBodyBytes: -1}},
		"private origin":                {Origins: &[]fleet.Origin{{URL: "h2c://10.0.0.1"}}},
		"link-local origin via NAT64":   {Origins: &[]fleet.Origin{{URL: "h2c://[64:ff9b::a9fe:a9fe]"}}},
	} {
		if a := acme.with("If-Match", "*").call("PATCH", path, change); a.status != 422 {
			t.Errorf("%s: %d", name, a.status)
		}
	}
}

func TestHostShow_Uninspected(t *testing.T) {
	const path = "/v1/tenants/acme/hosts/www.acme.example"
	f := open(t, 1)
	acme := f.at(0, f.tenant("acme", fleet.SecurityEdge))
	var host apiv1.HostView
	create := apiv1.HostCreate{Name: "www.acme.example", Origins: []fleet.Origin{{URL: "https://203.0.113.1"}}}
	acme.call("POST", "/v1/tenants/acme/hosts", create).want(201).into(&host)
	if host.Uninspected != nil {
		t.Errorf("without overload: got %+v, want nil", host.Uninspected)
	}

	now := time.Now().UTC().Truncate(time.Second)
	for _, tc := range []struct {
		mode      fleet.Mode
		timeout   fleet.FailAction
		forwarded uint64
		advice    string
	}{
		{fleet.ModeMonitoring, fleet.FailClose, 3, "events may be missing"},
		{fleet.ModeBlock, fleet.FailOpen, 3, "fleetctl host set www.acme.example --fail timeout=close"},
		{fleet.ModeBlock, fleet.FailClose, 3, "attacks may have reached the origin while"},
		{fleet.ModeBlock, fleet.FailClose, 0, "rate limit rule"},
	} {
		f.uninspected = fleet.Uninspected{Forwarded: tc.forwarded, Rejected: 5, Since: now.Add(-time.Minute), Last: now}
		acme.call("PATCH", path, apiv1.HostUpdate{
			Mode: &tc.mode, FailPolicy: &fleet.FailPolicy{Timeout: tc.timeout},
		}).want(200)
		acme.call("GET", path, nil).want(200).into(&host)
		if got := host.Uninspected; got == nil || got.Uninspected != f.uninspected ||
			!strings.Contains(got.Advice, tc.advice) {
			t.Errorf("mode %s, timeout=%s: got %+v, want %+v with advice %q", tc.mode, tc.timeout, got,
				f.uninspected, tc.advice)
		}
	}
}
