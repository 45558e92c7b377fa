package state_test

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// forNode readdresses a manifest to the node, as for a canary.
func (c *control) forNode(s fleet.SignedManifest) fleet.SignedManifest {
	c.t.Helper()
	var h manifest.Manifest
	if err := json.Unmarshal(s.Manifest, &h); err != nil {
		c.t.Fatal(err)
	}
	h.Node, h.Group = node, ""
	return c.sign(h)
}

func TestCanary_Baseline(t *testing.T) {
	const host fleet.HostName = "api.example.com"
	c := newControl(t)
	e := c.open(t.TempDir())
	c.applyAll(e)
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 2, oneTenant(ruleset("stable rules"))))
	if e.Snapshot().Canaries != nil {
		t.Error("a group-wide change started a canary")
	}
	good := e.Snapshot().Hosts[host]

	monitoring := hosts("acme", host)
	monitoring.Hosts[0].Mode = fleet.ModeMonitoring
	c.apply(e, nil, c.forNode(c.manifest(fleet.ManifestRuleset, 3, oneTenant(ruleset("all")))),
		c.forNode(c.manifest(fleet.ManifestConfig, 2, oneTenant(monitoring))))
	first := e.Snapshot().Canaries[host]
	if first == nil || first.Before != good {
		t.Fatal("rules and hosts changed together: wrong baseline")
	}
	c.apply(e, nil,
		c.forNode(c.manifest(fleet.ManifestRuleset, 5,
			map[fleet.TenantID]any{"acme": ruleset("all"), "beta": fleet.RulesetBundle{Tenant: "beta"}})))
	if e.Snapshot().Canaries[host] != first {
		t.Error("another tenant's change restarted the canary")
	}

	if !first.ShouldCompare(netip.MustParseAddr("192.0.2.1")) || first.ShouldCompare(netip.MustParseAddr("192.0.2.1")) {
		t.Error("ShouldCompare must return true once per client")
	}
	if !first.ShouldCompare(netip.MustParseAddr("2001:db8::1")) || first.ShouldCompare(netip.MustParseAddr("2001:db8::2")) {
		t.Error("ShouldCompare must treat a /64 as one client")
	}
	first.RecordLockout()
	c.apply(e, nil, c.forNode(c.manifest(fleet.ManifestRuleset, 6, oneTenant(ruleset("all, still")))))
	second := e.Snapshot().Canaries[host]
	if second == first || second.Before != good || second.LockedOut() != 0 {
		t.Error("a change that locked out clients became the baseline")
	}
	served := e.Snapshot().Hosts[host]
	c.apply(e, nil, c.forNode(c.manifest(fleet.ManifestRuleset, 7, oneTenant(ruleset("mended")))))
	third := e.Snapshot().Canaries[host]
	if third.Before != served {
		t.Error("a healthy change did not become the baseline")
	}
	third.RecordLockout()
	third.RecordPass()
	if third.LockedOut() != 0 || third.ShouldCompare(netip.MustParseAddr("192.0.2.1")) {
		t.Error("lockout reported although a client got through")
	}
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 8, oneTenant(ruleset("mended"))),
		c.manifest(fleet.ManifestConfig, 3, oneTenant(monitoring)))
	if e.Snapshot().Canaries != nil {
		t.Error("canary state remains after promotion")
	}
}
