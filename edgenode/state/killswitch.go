package state

import (
	"context"
	"errors"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// loadSwitches loads and validates the kill switches in h that apply to this node.
func (l loader) loadSwitches(ctx context.Context, s fleet.SignedManifest, h manifest.Head) (*tree, error) {
	raw, err := l.blob(ctx, h.Root)
	if err != nil {
		return nil, err
	}
	var b fleet.SwitchBundle
	if err := fleet.DecodeStrict(raw, &b); err != nil {
		return nil, err
	}
	t := &tree{manifest: h, signed: s, switches: b.For(l.options.Node), extraBlobs: []fleet.Digest{h.Root}}
	_, err = (*rules.Set)(nil).WithKillSwitches(t.switches)
	return t, errors.Join(err, checkLimit("switches", len(t.switches), fleet.MaxKillSwitches))
}

// activeSwitches returns the kill switches of t, which may be nil.
func (t *tree) activeSwitches() []fleet.BundleSwitch {
	if t == nil {
		return nil
	}
	return t.switches
}

// rulesOf returns a tenant's rules with kill switches applied. It returns false if the rules are not loaded.
func (s *Store) rulesOf(tenant fleet.TenantID) (*rules.Set, bool) {
	t := s.current[fleet.ManifestRuleset]
	if t == nil {
		return nil, false
	}
	p, loaded := t.tenants[tenant]
	off := slices.DeleteFunc(slices.Clone(s.current[fleet.ManifestKillSwitch].activeSwitches()), func(k fleet.BundleSwitch) bool { return k.Tenant != "" && k.Tenant != tenant })
	set, err := p.rules.WithKillSwitches(off)
	if err != nil { // each switch was validated when it was loaded
		return p.rules, loaded
	}
	return set, loaded
}
