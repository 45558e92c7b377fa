package api_test

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// selfSigned returns a self-signed PEM certificate.
func selfSigned(t *testing.T, isCA bool) string {
	t.Helper()
	key, err := mtls.NewKey()
	must(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: isCA, BasicConstraintsValid: true}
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
	origins := []fleet.Origin{{URL: "https://203.0.113.1", ServerName: "o.example.net", CA: ca}, {URL: "h2c://203.0.113.1:50051"}}
	var h client.HostView
	acme.call("POST", hosts, client.HostCreate{Name: "www.acme.example", Origins: origins, TLS: &tls, Forwarding: &forwarding}).want(201).into(&h)
	want := fleet.HostSpec{Origins: origins, Mode: fleet.ModeMonitoring, TLS: tls, Forwarding: forwarding}
	if diff := cmp.Diff(want, h.Spec); diff != "" {
		t.Error(diff)
	}
	none := fleet.HostTLS{}
	acme.with("If-Match", "*").call("PATCH", path, client.HostUpdate{TLS: &none}).want(200)
	var after client.HostView
	acme.call("GET", path, nil).want(200).into(&after)
	if after.Spec.TLS != none || !after.Spec.Forwarding.Equal(forwarding) {
		t.Errorf("%+v", after.Spec)
	}
	for name, change := range map[string]client.HostUpdate{
		"client CA is not a CA":         {TLS: &fleet.HostTLS{ClientAuth: fleet.ClientAuthRequired, ClientCA: selfSigned(t, false)}},
		"origin CA is not a CA":         {Origins: &[]fleet.Origin{{URL: "https://203.0.113.1", CA: selfSigned(t, false)}}},
		"client CA without client auth": {TLS: &fleet.HostTLS{ClientCA: ca}},
		"health check without path":     {Forwarding: &fleet.Forwarding{Health: fleet.HealthCheck{IntervalSeconds: 5}}},
		"an upgrade to h2c":             {Forwarding: &fleet.Forwarding{UpgradeProtocols: []string{"H2C"}}},
		"a negative body size":          {Forwarding: &fleet.Forwarding{MaxBodyBytes: -1}},
		"a private origin":              {Origins: &[]fleet.Origin{{URL: "h2c://10.0.0.1"}}},
		"link-local origin via NAT64":   {Origins: &[]fleet.Origin{{URL: "h2c://[64:ff9b::a9fe:a9fe]"}}},
	} {
		if a := acme.with("If-Match", "*").call("PATCH", path, change); a.status != 422 {
			t.Errorf("%s: %d", name, a.status)
		}
	}
}
