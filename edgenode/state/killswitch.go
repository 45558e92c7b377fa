package state

import (
	"context"
	"errors"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// loadSwitches reads and checks the kill switches that h names for this node.
func (l loader) loadSwitches(ctx context.Context, s fleet.SignedManifest, h manifest.Head) (*tree, error) {
	raw, err := l.blob(ctx, h.Root)
	if err != nil {
		return nil, err
	}
	var b fleet.SwitchBundle
	if err := fleet.DecodeStrict(raw, &b); err != nil {
		return nil, err
	}
	t := &tree{head: h, signed: s, switches: b.For(l.options.Node), parts: []fleet.Digest{h.Root}}
	_, err = (*rules.Set)(nil).WithKillSwitches(t.switches)
	return t, errors.Join(err, atMost("switches", len(t.switches), fleet.MaxKillSwitches))
}

// on are the kill switches of a tree of that kind; t may be nil.
func (t *tree) on() []fleet.BundleSwitch {
	if t == nil {
		return nil
	}
	return t.switches
}

// rulesOf are the rules of a tenant, without what kill switches turn off; false if they are not there.
func (s *Store) rulesOf(tenant fleet.TenantID) (*rules.Set, bool) {
	t := s.current[fleet.ManifestRuleset]
	if t == nil {
		return nil, false
	}
	p, loaded := t.tenants[tenant]
	off := slices.DeleteFunc(slices.Clone(s.current[fleet.ManifestKillSwitch].on()), func(k fleet.BundleSwitch) bool { return k.Tenant != "" && k.Tenant != tenant })
	set, err := p.rules.WithKillSwitches(off)
	if err != nil { // each was tried when it was loaded
		return p.rules, loaded
	}
	return set, loaded
}
