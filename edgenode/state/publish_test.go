package state_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestPublish_ReusesUnchangedCertificates(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	old, stays := c.certificate("acme", "old.example.com", 1, 5), c.certificate("acme", "stays.example.com", 1, 5)
	certs := func(generation uint64, certs ...fleet.BundleCert) fleet.SignedManifest {
		return c.manifest(fleet.ManifestCerts, generation, oneTenant(fleet.CertsBundle{Tenant: "acme", Certificates: certs}))
	}
	c.apply(e, c.envelope(5), certs(1, old, stays))
	oldFirst, _ := e.table.Lookup("old.example.com")
	staysFirst, _ := e.table.Lookup("stays.example.com")
	c.apply(e, nil, certs(2, c.certificate("acme", "old.example.com", 2, 5), stays))
	oldNow, _ := e.table.Lookup("old.example.com")
	staysNow, _ := e.table.Lookup("stays.example.com")
	if oldFirst == nil || staysFirst == nil || oldNow == oldFirst || staysNow != staysFirst {
		t.Errorf("renewed = %v, unchanged certificate decrypted again = %v", oldNow != oldFirst, staysNow != staysFirst)
	}
}

func TestPublish_RenewalReusesHosts(t *testing.T) {
	c := newControl(t)
	e := c.open(t.TempDir())
	c.applyAll(e)
	first, _ := e.table.Lookup("api.example.com")
	host := e.Snapshot().Hosts["api.example.com"]
	certs := func(generation uint64, origins ...fleet.BundleOriginCert) fleet.SignedManifest {
		return c.manifest(fleet.ManifestCerts, generation, oneTenant(fleet.CertsBundle{
			Tenant: "acme", Certificates: []fleet.BundleCert{c.certificate("acme", "api.example.com", generation, 5)},
			Origins: origins,
		}))
	}

	c.apply(e, nil, certs(2))
	renewed, _ := e.table.Lookup("api.example.com")
	if renewed == nil || renewed == first || e.Snapshot().Hosts["api.example.com"] != host ||
		e.Snapshot().Versions[fleet.ManifestCerts].Generation != 2 || len(e.Snapshot().Challenges) != 0 {
		t.Errorf("renewed = %v, hosts rebuilt = %v", renewed != first, e.Snapshot().Hosts["api.example.com"] != host)
	}
	c.apply(e, nil, c.manifest(fleet.ManifestConfig, 2, oneTenant(hosts("acme", "api.example.com", "www.example.com"))))
	if now, _ := e.table.Lookup("api.example.com"); now != renewed || e.Snapshot().Hosts["www.example.com"] == nil {
		t.Error("adding a host failed or replaced the certificate")
	}
	c.apply(e, nil, certs(3, c.originCert("acme", originURL, 7, 5)))
	if originSerial(e) != 7 {
		t.Errorf("origin serial = %d, want 7", originSerial(e))
	}
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 2, oneTenant(ruleset("other"))))
	if originSerial(e) != 7 {
		t.Errorf("after a rules change: origin serial = %d, want 7", originSerial(e))
	}
	c.apply(e, nil, c.manifest(fleet.ManifestCerts, 4, map[fleet.TenantID]any{}))
	if _, ok := e.table.Lookup("api.example.com"); ok || originSerial(e) != 0 {
		t.Errorf("after removing the tenant: certificate served = %v, origin serial = %d", ok, originSerial(e))
	}
}
