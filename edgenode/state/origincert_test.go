package state_test

import (
	"crypto/x509"
	"encoding/pem"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// originCert creates a bundle entry for an origin client certificate of api.example.com, encrypted for epoch.
func (c *control) originCert(
	tenant fleet.TenantID, origin string, generation, epoch uint64, servers ...string,
) fleet.BundleOriginCert {
	c.t.Helper()
	const host = "api.example.com"
	cert := c.certificate(tenant, host, generation, epoch)
	der, err := c.groupKey(epoch).Open(cert.Key, keyring.CertKeyAAD(tenant, host, cert.SPKI, generation))
	if err != nil {
		c.t.Fatal(err)
	}
	out := fleet.BundleOriginCert{
		Host: host, Origin: origin, Servers: servers, Generation: generation, SPKI: cert.SPKI, Chain: cert.Chain,
	}
	out.Key, err = c.groupKey(epoch).Seal(der,
		keyring.OriginKeyAAD(fleet.OriginCert{
			Tenant: tenant, Host: host, Origin: origin, SPKI: cert.SPKI, Generation: generation,
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

const originURL = "https://203.0.113.10"

// originSerial returns the serial number of the client certificate for the host's origin, or 0.
func originSerial(e edge) int64 {
	h := e.Snapshot().Hosts["api.example.com"]
	cert := h.OriginCerts.Lookup(h.Origins[0])
	if cert == nil {
		return 0
	}
	return cert.Leaf.SerialNumber.Int64()
}

func TestOriginCerts_Lifecycle(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	one := c.originCert("acme", originURL, 1, 5)
	certsManifest := func(generation uint64, certs ...fleet.BundleOriginCert) fleet.SignedManifest {
		return c.manifest(fleet.ManifestCerts, generation, oneTenant(fleet.CertsBundle{Tenant: "acme", Origins: certs}))
	}
	c.apply(e, c.envelope(5), c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "api.example.com"))),
		certsManifest(1, one))
	if originSerial(e) != 1 || originSerial(c.open(dir)) != 1 {
		t.Fatalf("serial = %d, after a restart %d, want 1", originSerial(e), originSerial(c.open(dir)))
	}
	before := e.Snapshot().Hosts["api.example.com"].OriginCerts

	// A new epoch re-encrypts the same certificate.
	der, err := c.groupKey(5).Open(one.Key, keyring.OriginKeyAAD(fleet.OriginCert{
		Tenant: "acme", Host: one.Host, Origin: one.Origin, SPKI: one.SPKI, Generation: 1,
	}))
	if err != nil {
		t.Fatal(err)
	}
	again := one
	again.Key, err = c.groupKey(6).Seal(der,
		keyring.OriginKeyAAD(fleet.OriginCert{
			Tenant: "acme", Host: one.Host, Origin: one.Origin, SPKI: one.SPKI, Generation: 1,
		}))
	if err != nil {
		t.Fatal(err)
	}
	c.apply(e, c.envelope(6), certsManifest(2, again))
	if now := e.Snapshot().Hosts["api.example.com"].OriginCerts; !now.Equal(before) {
		t.Error("re-encryption changed the certificate identity, which would drop connections")
	}
	c.apply(e, c.envelope(6), certsManifest(3, c.originCert("acme", originURL, 2, 6)))
	if now := e.Snapshot().Hosts["api.example.com"].OriginCerts; now.Equal(before) || originSerial(e) != 2 {
		t.Errorf("replaced certificate: serial = %d, want 2", originSerial(e))
	}
	c.apply(e, c.envelope(6), certsManifest(4, c.originCert("acme", "consul://web", 3, 6, "https://203.0.113.9", originURL)))
	if originSerial(e) != 3 {
		t.Errorf("service instance: serial = %d, want 3", originSerial(e))
	}
	c.apply(e, c.envelope(6), certsManifest(5))
	if originSerial(e) != 0 {
		t.Error("removed certificate is still presented")
	}
}

func TestOriginCerts_RejectsInvalid(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	c.apply(e, c.envelope(5), c.manifest(fleet.ManifestConfig, 1, oneTenant(hosts("acme", "api.example.com"))))
	good := func(change func(*fleet.BundleOriginCert)) fleet.BundleOriginCert {
		b := c.originCert("acme", originURL, 1, 5)
		change(&b)
		return b
	}
	plain, _ := pem.Decode([]byte(good(func(*fleet.BundleOriginCert) {}).Chain))
	if _, err := x509.ParseCertificate(plain.Bytes); err != nil {
		t.Fatal(err)
	}
	generation := uint64(0)
	for name, b := range map[string]fleet.BundleOriginCert{
		"another tenant's key": c.originCert("beta", originURL, 1, 5),
		"another origin's key": good(func(b *fleet.BundleOriginCert) { b.Origin = "https://203.0.113.99" }),
		"wrong generation":     good(func(b *fleet.BundleOriginCert) { b.Generation = 2 }),
		"another chain": good(func(b *fleet.BundleOriginCert) {
			b.Chain = c.certificate("acme", "api.example.com", 1, 5).Chain
		}),
		"oversized chain": good(func(b *fleet.BundleOriginCert) {
			b.Chain += strings.Repeat(" ", fleet.MaxOriginChainBytes)
		}),
		"invalid server URL": good(func(b *fleet.BundleOriginCert) { b.Servers = []string{"none"} }),
		"invalid hostname":   good(func(b *fleet.BundleOriginCert) { b.Host = "-" }),
	} {
		t.Run(name, func(t *testing.T) {
			generation++
			c.apply(e, c.envelope(5), c.manifest(fleet.ManifestCerts, generation,
				oneTenant(fleet.CertsBundle{Tenant: "acme", Origins: []fleet.BundleOriginCert{b}})))
			if rejected := e.Rejected(); len(rejected) != 1 || rejected[0].Reason == "" || originSerial(e) != 0 {
				t.Errorf("%+v, serial = %d", rejected, originSerial(e))
			}
		})
	}
}
