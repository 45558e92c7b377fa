package state_test

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// own makes a head that of the node itself, as a canary's is.
func (c *control) own(s fleet.SignedManifest) fleet.SignedManifest {
	c.t.Helper()
	var h manifest.Head
	if err := json.Unmarshal(s.Manifest, &h); err != nil {
		c.t.Fatal(err)
	}
	h.Node, h.Group = node, ""
	return c.sign(h)
}

func TestACanaryKnowsWhatAChangeIsHeldAgainst(t *testing.T) {
	const host fleet.HostName = "api.example.com"
	c := newControl(t)
	e := c.open(t.TempDir())
	c.all(e)
	c.apply(e, nil, c.head(fleet.ManifestRuleset, 2, oneTenant(ruleset("what every node runs"))))
	if e.Snapshot().Canaries != nil {
		t.Error("a change that every node gets is tried")
	}
	good := e.Snapshot().Hosts[host]

	monitoring := hosts("acme", host)
	monitoring.Hosts[0].Mode = fleet.ModeMonitoring
	c.apply(e, nil, c.own(c.head(fleet.ManifestRuleset, 3, oneTenant(ruleset("all")))), c.own(c.head(fleet.ManifestConfig, 2, oneTenant(monitoring))))
	first := e.Snapshot().Canaries[host]
	if first == nil || first.Before != good {
		t.Fatal("rules and hosts that change together are not held against those before")
	}
	c.apply(e, nil, c.own(c.head(fleet.ManifestRuleset, 5, map[fleet.TenantID]any{"acme": ruleset("all"), "beta": fleet.RulesetBundle{Tenant: "beta"}})))
	if e.Snapshot().Canaries[host] != first {
		t.Error("another tenant's change begins the trial anew")
	}

	if !first.ShouldCompare(netip.MustParseAddr("192.0.2.1")) || first.ShouldCompare(netip.MustParseAddr("192.0.2.1")) {
		t.Error("a client counts once")
	}
	if !first.ShouldCompare(netip.MustParseAddr("2001:db8::1")) || first.ShouldCompare(netip.MustParseAddr("2001:db8::2")) {
		t.Error("a client's many addresses count as many")
	}
	first.RecordLockout()
	c.apply(e, nil, c.own(c.head(fleet.ManifestRuleset, 6, oneTenant(ruleset("all, still")))))
	second := e.Snapshot().Canaries[host]
	if second == first || second.Before != good || second.LockedOut() != 0 {
		t.Error("what comes after a change that locks clients out is held against that one")
	}
	served := e.Snapshot().Hosts[host]
	c.apply(e, nil, c.own(c.head(fleet.ManifestRuleset, 7, oneTenant(ruleset("mended")))))
	third := e.Snapshot().Canaries[host]
	if third.Before != served {
		t.Error("what comes after a change that ran well is not held against that one")
	}
	third.RecordLockout()
	third.RecordPass()
	if third.LockedOut() != 0 || third.ShouldCompare(netip.MustParseAddr("192.0.2.1")) {
		t.Error("clients are locked out although one gets through")
	}
	c.apply(e, nil, c.head(fleet.ManifestRuleset, 8, oneTenant(ruleset("mended"))), c.head(fleet.ManifestConfig, 3, oneTenant(monitoring)))
	if e.Snapshot().Canaries != nil {
		t.Error("a node that is the canary no more goes on with the trial")
	}
}
