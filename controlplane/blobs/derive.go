// Package blobs derives what nodes fetch, bundle trees of config, rules and certificates, from the replicated state.
//
// It owns derivation and a cache of the current and previous trees, nothing on disk: every member with the KEK derives
// the same bytes from the same state, so nothing needs to be copied between members. A member without the KEK has no
// library; nodes ask another.
package blobs

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Derive builds the tree of each kind for one node group. A kind that cannot be built for one of the tenants is left
// out, the others are there; the error says which and why.
func Derive(v *state.View, g fleet.GroupName, k *keys.Keys) (map[fleet.ManifestKind]bundle.Tree, error) {
	all, err := derive(v, g, k, newCache())
	trees := map[fleet.ManifestKind]bundle.Tree{}
	for of, t := range all {
		if !of.canary {
			trees[of.kind] = t
		}
	}
	return trees, err
}

func derive(v *state.View, g fleet.GroupName, k *keys.Keys, c *cache) (map[treeOf]bundle.Tree, error) {
	key, err := k.Group(g, v.EpochKey(g))
	if err != nil {
		return nil, err
	}
	challenges := map[fleet.TenantID][]fleet.BundleChallenge{}
	for _, c := range v.Challenges() {
		switch c.Type {
		case fleet.ChallengeHTTP01:
			challenges[c.Tenant] = append(challenges[c.Tenant], fleet.BundleChallenge{Host: c.Host, Token: c.Token, Response: c.Response})
		case fleet.ChallengeTLSALPN01:
			challenges[c.Tenant] = append(challenges[c.Tenant], fleet.BundleChallenge{Host: c.Host, Token: c.Token, Response: c.Response, Type: c.Type})
		case fleet.ChallengeDNS01: // answered by the members
		}
	}
	kept := c.group(g, key.Epoch)
	failed, moved := map[fleet.ManifestKind]error{}, map[treeOf]bool{}
	now := make(map[fleet.TenantID]tenantCache, len(kept.tenants))
	for tenant := range v.TenantsOf(g) {
		id := tenant.ID
		t := kept.tenants[id]
		if t == nil {
			t = tenantCache{}
		}
		d := deriver{keys: k, group: key, allowed: tenant.Spec.AllowedOrigins, challenges: challenges[id]}
		for _, kind := range fleet.TenantKinds {
			d.update(v, id, t, kind, moved)
			if err := t[kind].err; err != nil && failed[kind] == nil {
				failed[kind] = fmt.Errorf("derive %s of group %s: tenant %s: %w", kind, g, id, err)
			}
		}
		now[id] = t
	}
	gone := len(now) != len(kept.tenants)
	kept.tenants = now
	trees := map[treeOf]bundle.Tree{}
	var errs []error
	for _, of := range treesOf {
		if failed[of.kind] != nil {
			delete(kept.trees, of)
			continue
		}
		tree, err := kept.tree(of, gone || moved[of])
		if err != nil {
			errs = append(errs, fmt.Errorf("derive %s of group %s: %w", of.kind, g, err))
			continue
		}
		trees[of] = tree
	}
	for _, kind := range fleet.ManifestKinds {
		errs = append(errs, failed[kind])
	}
	return trees, errors.Join(errs...)
}

// treesOf are the trees of a group, each canary's after that of all nodes. Certificates and IP lists have no canary.
var treesOf = []treeOf{{kind: fleet.ManifestCerts}, {kind: fleet.ManifestLists}, {kind: fleet.ManifestRuleset}, {kind: fleet.ManifestConfig}, {kind: fleet.ManifestRuleset, canary: true}, {kind: fleet.ManifestConfig, canary: true}}

// deriver derives the bundles of one tenant.
type deriver struct {
	view       *state.View
	keys       *keys.Keys
	group      keyring.GroupKey
	allowed    []netip.Prefix
	challenges []fleet.BundleChallenge
}

// update makes a tenant's leaf of one kind anew if something changed that it was made of.
func (d *deriver) update(v *state.View, id fleet.TenantID, t tenantCache, kind fleet.ManifestKind, moved map[treeOf]bool) {
	before, p := t[kind], &part{}
	switch kind { //nolint:exhaustive // managed rules are no tenant's
	case fleet.ManifestConfig:
		p.allowed = d.allowed
	case fleet.ManifestCerts:
		p.challenges = d.challenges
	}
	if before.current(v, p.allowed, p.challenges) {
		return
	}
	d.view, p.reads = v.Tracked()
	switch kind { //nolint:exhaustive // as above
	case fleet.ManifestCerts:
		p.derive(func() (any, error) { return d.certs(id, before, p) })
	case fleet.ManifestLists:
		p.leaf, p.err = lists(d.view, id)
	case fleet.ManifestRuleset:
		d.changes(id, p, d.ruleset)
	case fleet.ManifestConfig:
		d.changes(id, p, d.config)
	}
	t.replace(kind, p, moved)
}

// replace puts p in its place, and notes in which trees another leaf stands now.
func (t tenantCache) replace(kind fleet.ManifestKind, p *part, moved map[treeOf]bool) {
	before := t[kind]
	t[kind] = p
	for _, canary := range []bool{false, true} {
		of := treeOf{kind: kind, canary: canary}
		moved[of] = moved[of] || before == nil || before.in(canary).Digest != p.in(canary).Digest
	}
}

// changes derives what a tenant's changes are about: while not every node runs them, they run what was before, and a canary what is tried.
func (d *deriver) changes(id fleet.TenantID, p *part, content func(fleet.TenantID, *fleet.TenantContent) (any, error)) {
	r, ok := d.view.TenantRollout(id)
	if !ok {
		p.derive(func() (any, error) { return content(id, nil) })
		return
	}
	p.derive(func() (any, error) { return content(id, &r.Stable) })
	if r.Canary != nil && p.err == nil {
		tried := &part{}
		tried.derive(func() (any, error) { return content(id, r.Canary) })
		p.trial, p.err = &tried.leaf, tried.err
	}
}

// derive makes the leaf, or notes why there is none.
func (p *part) derive(content func() (any, error)) {
	c, err := content()
	if err != nil {
		p.err = err
		return
	}
	b, err := json.Marshal(c)
	if err != nil {
		p.err = err
		return
	}
	p.leaf = bundle.NewLeaf(b)
}

func (d *deriver) config(t fleet.TenantID, c *fleet.TenantContent) (any, error) {
	b := fleet.ConfigBundle{Tenant: t, AllowedOrigins: d.allowed}
	for _, h := range d.view.HostsOf(t) {
		if h.Deleting() {
			continue
		}
		contested := d.view.Contested(h)
		h = c.Host(h)
		var resolved fleet.HostOrigins
		if slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul) { // others do not depend on that table
			resolved, _ = d.view.HostOrigins(h.Name)
		}
		origins := h.Servers(resolved, d.allowed)
		if len(origins) == 0 {
			continue // a node takes no host without a server; no instance of its Consul services was ever seen
		}
		b.Format = max(b.Format, h.Spec.Format())
		b.Hosts = append(b.Hosts, fleet.HostConfig{Name: h.Name, Origins: origins, Mode: h.Spec.Mode, Regions: h.Spec.Regions, TLS: h.Spec.TLS, Forwarding: h.Spec.Forwarding, PlainHTTP: h.Spec.Certificate == fleet.CertificateNone && hoststate.Proven(h.Observed), FailPolicy: h.Spec.FailPolicy, Sensitivity: h.Spec.Sensitivity, Instance: h.Spec.Instance, Contested: contested})
	}
	return b, nil
}

func (d *deriver) ruleset(t fleet.TenantID, c *fleet.TenantContent) (any, error) {
	b := fleet.RulesetBundle{Tenant: t}
	if c != nil {
		b.Rules = c.Rules
	} else {
		for _, r := range d.view.RulesOf(t) {
			b.Rules = append(b.Rules, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
		}
	}
	for _, r := range b.Rules {
		b.Format = max(b.Format, r.Spec.Format())
	}
	return b, nil
}

// certs reseals each key from the KEK to the group key, deterministically, but for those that were in the leaf before.
func (d *deriver) certs(t fleet.TenantID, before, now *part) (any, error) {
	b := fleet.CertsBundle{Tenant: t, Challenges: d.challenges}
	now.resealed = map[fleet.HostName]resealed{}
	for _, c := range d.view.CertificatesOf(t) {
		key, known := resealed{}, false
		if before != nil {
			key, known = before.resealed[c.Host]
		}
		// The state's ciphertext is bound to the certificate, and no two have the same.
		if !known || !bytes.Equal(key.from, c.Key.Ciphertext) {
			sealed, err := d.reseal(c.Key, keyring.CertKeyAAD(c.Tenant, c.Host, c.SPKI, c.Generation))
			if err != nil {
				return nil, fmt.Errorf("key of %s: %w", c.Host, err)
			}
			key = resealed{c.Key.Ciphertext, sealed}
		}
		now.resealed[c.Host] = key
		b.Certificates = append(b.Certificates, fleet.BundleCert{Host: c.Host, Generation: c.Generation, SPKI: c.SPKI, Chain: c.Chain, Key: key.key})
	}
	var err error
	b.Origins, err = d.originCerts(t)
	return b, err
}

func (d *deriver) reseal(key fleet.Sealed, aad []byte) (fleet.Sealed, error) {
	plain, err := d.keys.Sealer.Open(key, aad)
	if err != nil {
		return fleet.Sealed{}, err
	}
	defer clear(plain)
	return d.group.Seal(plain, aad)
}
