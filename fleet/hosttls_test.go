package fleet_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
)

// certificate returns a self-signed PEM certificate and its key.
func certificate(t *testing.T, isCA bool) (cert, key string) {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) //nolint:forbidigo // test key generation
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC), IsCA: isCA,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, k.Public(), k) //nolint:forbidigo // test certificate generation
	if err != nil {
		t.Fatal(err)
	}
	kder, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		t.Fatal(err)
	}
	encode := func(kind string, b []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: b}))
	}
	return encode("CERTIFICATE", der), encode("PRIVATE KEY", kder)
}

func TestHostTLS_Validate(t *testing.T) {
	ca, key := certificate(t, true)
	leaf, _ := certificate(t, false)
	auth := func(a fleet.ClientAuth, ca string) fleet.HostTLS { return fleet.HostTLS{ClientAuth: a, ClientCA: ca} }
	hsts := func(age int, sub, preload bool) fleet.HostTLS {
		return fleet.HostTLS{HSTS: fleet.HSTS{MaxAge: age, IncludeSubdomains: sub, Preload: preload}}
	}
	const year = 365 * 24 * 3600
	for _, tc := range []struct {
		name    string
		tls     fleet.HostTLS
		wantErr string // empty if valid
	}{
		{"defaults", fleet.HostTLS{}, ""},
		{"TLS 1.2", fleet.HostTLS{MinVersion: "1.2"}, ""},
		{"TLS 1.3", fleet.HostTLS{MinVersion: "1.3"}, ""},
		{"TLS 1.1", fleet.HostTLS{MinVersion: "1.1"}, "use 1.2 or 1.3"},
		{"HSTS for a day", hsts(86400, false, false), ""},
		{"HSTS maximum", hsts(2*year, true, true), ""},
		{"HSTS above the maximum", hsts(2*year+1, false, false), "two years"},
		{"HSTS negative", hsts(-1, false, false), "two years"},
		{"HSTS subdomains without max-age", hsts(0, true, false), "max-age"},
		{"HSTS preload with a short max-age", hsts(86400, true, true), "preload needs"},
		{"HSTS preload without subdomains", hsts(year, false, true), "preload needs"},
		{"client auth required", auth(fleet.ClientAuthRequired, ca), ""},
		{"client auth optional", auth(fleet.ClientAuthOptional, ca+"\n"+ca), ""},
		{"client auth without a CA", auth(fleet.ClientAuthRequired, ""), "needs a CA"},
		{"CA without client auth", auth(fleet.ClientAuthNone, ca), "client certificates are not requested"},
		{"unknown client auth", auth("always", ca), `"always"`},
		{"CA is not PEM", auth(fleet.ClientAuthRequired, "hello"), "PEM"},
		{"CA with trailing data", auth(fleet.ClientAuthRequired, ca+"hello"), "PEM"},
		{"blank CA", auth(fleet.ClientAuthRequired, " \n"), "0 CA certificates"},
		{"CA with a private key", auth(fleet.ClientAuthRequired, ca+key), "private key"},
		{
			"too many CA certificates", auth(fleet.ClientAuthRequired, strings.Repeat(ca, fleet.MaxCACertificates+1)),
			"CA certificates",
		},
		{"oversized CA bundle", auth(fleet.ClientAuthRequired, strings.Repeat(" ", fleet.MaxCABytes)+ca), "the limit is"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := host()
			h.Spec.TLS = tc.tls
			err := h.Validate()
			if (err == nil) != (tc.wantErr == "") || err != nil && !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("got %v, want %q", err, tc.wantErr)
			}
			if err != nil && strings.Contains(err.Error(), key[40:60]) {
				t.Errorf("the error leaks the key: %v", err)
			}
		})
	}
	for name, text := range map[string]string{
		"leaf certificate":      leaf,
		"malformed certificate": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("hello")})),
	} {
		if err := auth(fleet.ClientAuthRequired, text).Validate(); err != nil {
			t.Errorf("%s: Validate must not parse X.509, got %v", name, err)
		}
		if err := (fleet.HostSpec{TLS: auth(fleet.ClientAuthRequired, text)}).CheckCAs(); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
		if err := (fleet.HostSpec{Origins: []fleet.Origin{{CA: ca}, {CA: text}}}).CheckCAs(); !errors.Is(err,
			fleet.ErrInvalid) {
			t.Errorf("%s as origin CA: got %v, want ErrInvalid", name, err)
		}
	}
	if err := (fleet.HostSpec{
		TLS: auth(fleet.ClientAuthRequired, ca), Origins: []fleet.Origin{{}, {CA: ca}},
	}).CheckCAs(); err != nil {
		t.Error(err)
	}
}

func TestForwarding_Validate(t *testing.T) {
	ca, _ := certificate(t, true)
	check := func(c fleet.HealthCheck) fleet.HostSpec {
		return fleet.HostSpec{Forwarding: fleet.Forwarding{Health: c}}
	}
	upgrades := func(protocols ...string) fleet.HostSpec {
		return fleet.HostSpec{Forwarding: fleet.Forwarding{UpgradeProtocols: protocols}}
	}
	origin := func(o fleet.Origin) fleet.HostSpec { return fleet.HostSpec{Origins: []fleet.Origin{o}} }
	for _, tc := range []struct {
		name    string
		spec    fleet.HostSpec
		wantErr string
	}{
		{"round robin", fleet.HostSpec{}, ""},
		{"affinity", fleet.HostSpec{Forwarding: fleet.Forwarding{Affinity: fleet.AffinityClientIP}}, ""},
		{"unknown affinity", fleet.HostSpec{Forwarding: fleet.Forwarding{Affinity: "cookie"}}, "client_ip"},
		{
			"limits", fleet.HostSpec{
				Forwarding: fleet.Forwarding{ConnectSeconds: 60, ResponseSeconds: 600, MaxConnections: 10_000},
			}, "",
		},
		{"timeout too long", fleet.HostSpec{Forwarding: fleet.Forwarding{ConnectSeconds: 61}}, "connect_seconds"},
		{"negative timeout", fleet.HostSpec{Forwarding: fleet.Forwarding{ResponseSeconds: -1}}, "out of range"},
		{"largest body", fleet.HostSpec{Forwarding: fleet.Forwarding{MaxBodyBytes: 1 << 40}}, ""},
		{"body too large", fleet.HostSpec{Forwarding: fleet.Forwarding{MaxBodyBytes: 1<<40 + 1}}, "at most 1 TiB"},
		{"negative body size", fleet.HostSpec{Forwarding: fleet.Forwarding{MaxBodyBytes: -1}}, "out of range"},
		{"upgrades", upgrades("tailscale-control-protocol", "SPDY/3.1", "tcp"), ""},
		{"upgrade to h2c", upgrades("tcp", "H2C"), "never allowed"},
		{"upgrade to a version of h2c", upgrades("h2c/1"), "never allowed"},
		{"upgrade to a draft of h2c", upgrades("h2c-14"), "never allowed"},
		{"upgrade to HTTP/2.0", upgrades("HTTP/2.0"), "never allowed"},
		{"upgrade to TLS", upgrades("TLS/1.2"), "never allowed"},
		{"list in one upgrade", upgrades("tcp, h2c"), "not a protocol name"},
		{"empty upgrade", upgrades(""), "not a protocol name"},
		{"too many upgrades", upgrades(strings.Fields(strings.Repeat("tcp ", 17))...), "maximum of 16"},
		{"health check", check(fleet.HealthCheck{Path: "/healthz?full=1", IntervalSeconds: 1, Unhealthy: 20}), ""},
		{"health check without a path", check(fleet.HealthCheck{IntervalSeconds: 1}), "path"},
		{"health check path with two slashes", check(fleet.HealthCheck{Path: "//evil.example"}), ""},
		{"health check with a URL", check(fleet.HealthCheck{Path: "http://evil.example"}), "invalid path"},
		{"health check with request splitting", check(fleet.HealthCheck{Path: "/ HTTP/1.1\r\nHost: x"}), "invalid path"},
		{"health check path too long", check(fleet.HealthCheck{Path: "/" + strings.Repeat("a", 1024)}), "invalid path"},
		{"health check interval too long", check(fleet.HealthCheck{Path: "/", IntervalSeconds: 3601}), "interval"},
		{"server name and CA", origin(fleet.Origin{URL: "https://203.0.113.1", ServerName: "o.example.net", CA: ca}), ""},
		{
			"server name for a Consul service",
			origin(fleet.Origin{URL: "consul://web?scheme=https", ServerName: "o.example.net"}), "",
		},
		{
			"server name without TLS", origin(fleet.Origin{URL: "http://203.0.113.1", ServerName: "o.example.net"}),
			"does not use TLS",
		},
		{"CA without TLS", origin(fleet.Origin{URL: "h2c://203.0.113.1", CA: ca}), "does not use TLS"},
		{
			"wildcard server name", origin(fleet.Origin{URL: "https://203.0.113.1", ServerName: "*.example.net"}),
			"invalid TLS server name",
		},
		{"origin CA is not PEM", origin(fleet.Origin{URL: "https://203.0.113.1", CA: "hello"}), "PEM"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			h := host()
			h.Spec.Forwarding = tc.spec.Forwarding
			if tc.spec.Origins != nil {
				h.Spec.Origins = tc.spec.Origins
			}
			if err := h.Validate(); (err == nil) != (tc.wantErr == "") ||
				err != nil && !strings.Contains(err.Error(), tc.wantErr) {
				t.Errorf("got %v, want %q", err, tc.wantErr)
			}
		})
	}
}

func TestHostSpec_OmitsDefaults(t *testing.T) {
	b, err := json.Marshal(host().Spec)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(`{"origins":[{"url":"https://203.0.113.10"}],"mode":"block"}`, string(b)); diff != "" {
		t.Error(diff)
	}
}
