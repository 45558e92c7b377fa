// Package blobs derives the bundle trees that nodes fetch (configuration, rules, certificates and IP lists) from the
// replicated state, and stores release content on disk.
//
// Derivation is deterministic, so every member with the KEK produces identical bytes and trees are never copied between
// members. A member without the KEK has no Library, and nodes use another member.
package blobs

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Derive builds one tree of each kind for a node group. If a kind fails for any tenant, its tree is omitted and the
// error names the tenant and cause. The other trees are still returned.
func Derive(v *state.View, g fleet.GroupName, k *keys.Keys) (map[fleet.ManifestKind]bundle.Tree, error) {
	all, err := deriveGroup(v, g, k, newCache())
	trees := map[fleet.ManifestKind]bundle.Tree{}
	for tk, t := range all {
		if !tk.canary {
			trees[tk.kind] = t
		}
	}
	return trees, err
}

func deriveGroup(v *state.View, g fleet.GroupName, k *keys.Keys, c *cache) (map[treeKey]bundle.Tree, error) {
	key, err := k.Group(g, v.EpochKey(g))
	if err != nil {
		return nil, err
	}
	challenges := map[fleet.TenantID][]fleet.BundleChallenge{}
	for _, c := range v.Challenges() {
		switch c.Type {
		case fleet.ChallengeHTTP01:
			challenges[c.Tenant] = append(challenges[c.Tenant],
				fleet.BundleChallenge{Host: c.Host, Token: c.Token, Response: c.Response})
		case fleet.ChallengeTLSALPN01:
			challenges[c.Tenant] = append(challenges[c.Tenant],
				fleet.BundleChallenge{Host: c.Host, Token: c.Token, Response: c.Response, Type: c.Type})
		case fleet.ChallengeDNS01: // served by the members' DNS servers
		}
	}
	cached := c.group(g, key.Epoch)
	failed, changed := map[fleet.ManifestKind]error{}, map[treeKey]bool{}
	tenants := make(map[fleet.TenantID]tenantCache, len(cached.tenants))
	for tenant := range v.TenantsOf(g) {
		id := tenant.ID
		t := cached.tenants[id]
		if t == nil {
			t = tenantCache{}
		}
		d := deriver{keys: k, group: key, allowed: tenant.Spec.AllowedOrigins, challenges: challenges[id]}
		for _, kind := range fleet.TenantKinds {
			d.update(v, id, t, kind, changed)
			if err := t[kind].err; err != nil && failed[kind] == nil {
				failed[kind] = fmt.Errorf("derive %s of group %s: tenant %s: %w", kind, g, id, err)
			}
		}
		tenants[id] = t
	}
	tenantsRemoved := len(tenants) != len(cached.tenants)
	cached.tenants = tenants
	trees := map[treeKey]bundle.Tree{}
	var errs []error
	for _, tk := range treeKeys {
		if failed[tk.kind] != nil {
			delete(cached.trees, tk)
			continue
		}
		tree, err := cached.tree(tk, tenantsRemoved || changed[tk])
		if err != nil {
			errs = append(errs, fmt.Errorf("derive %s of group %s: %w", tk.kind, g, err))
			continue
		}
		trees[tk] = tree
	}
	for _, kind := range fleet.ManifestKinds {
		errs = append(errs, failed[kind])
	}
	return trees, errors.Join(errs...)
}

// treeKeys lists a group's trees, each canary variant after its stable tree. Certificates and IP lists have no canary.
var treeKeys = []treeKey{
	{kind: fleet.ManifestCerts},
	{kind: fleet.ManifestLists},
	{kind: fleet.ManifestRuleset},
	{kind: fleet.ManifestConfig},
	{kind: fleet.ManifestRuleset, canary: true},
	{kind: fleet.ManifestConfig, canary: true},
}

// deriver derives the bundles of one tenant.
type deriver struct {
	view       *state.View
	keys       *keys.Keys
	group      keyring.GroupKey
	allowed    []netip.Prefix
	challenges []fleet.BundleChallenge
}

// update rederives a tenant's leaf of one kind if its inputs changed.
func (d *deriver) update(v *state.View, id fleet.TenantID, t tenantCache, kind fleet.ManifestKind, changed map[treeKey]bool) {
	before, p := t[kind], &cachedLeaf{}
	switch kind { //nolint:exhaustive // managed rules are not per tenant
	case fleet.ManifestConfig:
		p.allowed = d.allowed
	case fleet.ManifestCerts:
		p.challenges = d.challenges
	}
	if before.isCurrent(v, p.allowed, p.challenges) {
		return
	}
	d.view, p.reads = v.Tracked()
	switch kind { //nolint:exhaustive // as above
	case fleet.ManifestCerts:
		p.derive(func() (any, error) { return d.certs(id, before, p) })
	case fleet.ManifestLists:
		p.leaf, p.err = deriveLists(d.view, id)
	case fleet.ManifestRuleset:
		d.deriveStaged(id, p, d.ruleset)
	case fleet.ManifestConfig:
		d.deriveStaged(id, p, d.config)
	}
	t.replace(kind, p, changed)
}

// replace stores p and marks the trees whose leaf changed.
func (t tenantCache) replace(kind fleet.ManifestKind, p *cachedLeaf, changed map[treeKey]bool) {
	before := t[kind]
	t[kind] = p
	for _, canary := range []bool{false, true} {
		tk := treeKey{kind: kind, canary: canary}
		changed[tk] = changed[tk] || before == nil || before.variant(canary).Digest != p.variant(canary).Digest
	}
}

// deriveStaged derives a leaf that is subject to canary rollouts. During a rollout, the stable leaf has the previous
// content and the canary leaf has the candidate.
func (d *deriver) deriveStaged(
	id fleet.TenantID, p *cachedLeaf, content func(fleet.TenantID, *fleet.TenantContent) (any, error),
) {
	r, ok := d.view.TenantRollout(id)
	if !ok {
		p.derive(func() (any, error) { return content(id, nil) })
		return
	}
	p.derive(func() (any, error) { return content(id, &r.Stable) })
	if r.Canary != nil && p.err == nil {
		candidate := &cachedLeaf{}
		candidate.derive(func() (any, error) { return content(id, r.Canary) })
		p.canaryLeaf, p.err = &candidate.leaf, candidate.err
	}
}

// derive encodes content as the leaf, or records the error.
func (p *cachedLeaf) derive(content func() (any, error)) {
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
		if slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul) { // avoid a dependency on this table for other hosts
			resolved, _ = d.view.HostOrigins(h.Name)
		}
		origins := h.Servers(resolved, d.allowed)
		if len(origins) == 0 {
			continue // nodes reject a host without origins, and no Consul instance is known yet
		}
		b.Format = max(b.Format, h.Spec.Format())
		b.Hosts = append(b.Hosts, fleet.HostConfig{
			Name: h.Name, Origins: origins, Mode: h.Spec.Mode, Regions: h.Spec.Regions, TLS: h.Spec.TLS,
			Forwarding: h.Spec.Forwarding,
			PlainHTTP:  h.Spec.Certificate == fleet.CertificateNone && hoststate.IsOwnershipProven(h.Observed),
			FailPolicy: h.Spec.FailPolicy, Sensitivity: h.Spec.Sensitivity, Instance: h.Spec.Instance, Contested: contested,
		})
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

// certs builds the certificate bundle. It deterministically re-encrypts each key from the KEK to the group key, reusing
// the results in the previous leaf.
func (d *deriver) certs(t fleet.TenantID, before, next *cachedLeaf) (any, error) {
	b := fleet.CertsBundle{Tenant: t, Challenges: d.challenges}
	next.reencrypted = map[fleet.HostName]reencryptedKey{}
	for _, c := range d.view.CertificatesOf(t) {
		key, known := reencryptedKey{}, false
		if before != nil {
			key, known = before.reencrypted[c.Host]
		}
		// The stored ciphertext is unique to a certificate, so it serves as the cache key.
		if !known || !bytes.Equal(key.from, c.Key.Ciphertext) {
			sealed, err := d.reencrypt(c.Key, keyring.CertKeyAAD(c.Tenant, c.Host, c.SPKI, c.Generation))
			if err != nil {
				return nil, fmt.Errorf("key of %s: %w", c.Host, err)
			}
			key = reencryptedKey{c.Key.Ciphertext, sealed}
		}
		next.reencrypted[c.Host] = key
		b.Certificates = append(b.Certificates,
			fleet.BundleCert{Host: c.Host, Generation: c.Generation, SPKI: c.SPKI, Chain: c.Chain, Key: key.key})
	}
	var err error
	b.Origins, err = d.originCerts(t)
	return b, err
}

func (d *deriver) reencrypt(key fleet.Sealed, aad []byte) (fleet.Sealed, error) {
	plain, err := d.keys.Sealer.Open(key, aad)
	if err != nil {
		return fleet.Sealed{}, err
	}
	defer clear(plain)
	return d.group.Seal(plain, aad)
}

// deriveLists derives the leaf for a tenant's IP lists. A tenant without lists gets an empty leaf, which trees omit.
func deriveLists(v *state.View, t fleet.TenantID) (bundle.Leaf, error) {
	b := fleet.ListsBundle{Tenant: t}
	var entries []fleet.BundleEntry
	for _, e := range v.ListEntriesOf(t) {
		entries = append(entries, fleet.BundleEntry{Target: e.Target, List: e.List, Until: fleet.UnixExpiry(e.ExpiresAt)})
	}
	chunks, err := iplist.SplitEntries(entries)
	if err != nil {
		return bundle.Leaf{}, err
	}
	var parts []bundle.Leaf
	for _, chunk := range chunks {
		parts = append(parts, bundle.NewLeaf(chunk))
		b.Entries = append(b.Entries, parts[len(parts)-1].Digest)
	}
	for _, f := range v.FeedsOf(t) {
		b.Feeds = append(b.Feeds, fleet.BundleFeed{List: f.List, Until: fleet.UnixExpiry(f.ExpiresAt), Chunks: f.Chunks})
		for _, d := range f.Chunks {
			chunk, ok := v.FeedChunk(t, f.Name, d)
			if !ok {
				return bundle.Leaf{}, fleet.NewError(fleet.ErrCorrupt, "feed",
					"chunk %s of feed %s is not in the state", d.Short(), f.Name)
			}
			parts = append(parts, bundle.Leaf{Digest: d, Bytes: chunk.Data})
		}
	}
	if len(entries)+len(b.Feeds) == 0 {
		return bundle.Leaf{}, nil
	}
	leaf, err := json.Marshal(b)
	if err != nil {
		return bundle.Leaf{}, fmt.Errorf("encode lists: %w", err)
	}
	return bundle.NewLeaf(leaf, parts...), nil
}

// originCerts re-encrypts the keys of the client certificates that nodes present to a tenant's origins. The
// certificates are part of the certificate tree and reference origins by URL, so a rotation does not change the
// configuration tree. A node may learn of a new Consul instance shortly before it receives the matching certificate. It
// then retries.
func (d *deriver) originCerts(t fleet.TenantID) ([]fleet.BundleOriginCert, error) {
	var out []fleet.BundleOriginCert
	for _, c := range d.view.OriginCertsOfTenant(t) {
		var servers []string
		if o := (fleet.Origin{URL: c.Origin}); o.IsConsul() {
			resolved, _ := d.view.HostOrigins(c.Host)
			if servers = o.ServersOf(resolved); len(servers) == 0 {
				continue
			}
		}
		sealed, err := d.reencrypt(c.Key, keyring.OriginKeyAAD(c.OriginCert))
		if err != nil {
			return nil, fmt.Errorf("key of %s for %s: %w", c.Host, c.Origin, err)
		}
		out = append(out, fleet.BundleOriginCert{
			Host: c.Host, Origin: c.Origin, Servers: servers, Generation: c.Generation, SPKI: c.SPKI,
			Chain: c.Chain, Key: sealed,
		})
	}
	return out, nil
}

// rolloutTrees returns the two trees per group that rollouts control. The managed rules tree holds the assignment and
// the TUF metadata, and exists once a release list is published. The rules themselves are in Files. The kill switch
// tree exists once the group has had a kill switch or the cluster was restored.
func rolloutTrees(v *state.View) map[slot]bundle.Tree {
	trees := map[slot]bundle.Tree{}
	add := func(g fleet.GroupName, kind fleet.ManifestKind, raw []byte) bundle.Tree {
		root := fleet.DigestOf(raw)
		t := bundle.Tree{Root: root, Blobs: map[fleet.Digest][]byte{root: raw}}
		trees[slot{g, treeKey{kind: kind}}] = t
		return t
	}
	published, _ := v.NodeReleases()
	metadata := sync.OnceValue(published.Repository.OfflineMetadata)
	cluster, _ := v.Cluster()
	switches := v.SwitchRollouts()
	for _, g := range v.Groups() {
		if b, ok := v.ManagedBundle(g); ok {
			if t := add(g.Name, fleet.ManifestManaged, b.Encode()); b.Metadata != "" {
				t.Blobs[b.Metadata] = metadata()
			}
		}
		// After a restore, even an empty tree is needed: nodes may have kill switches that are newer than the snapshot.
		if r, ok := switches[g.Name]; ok || cluster.Incarnation > 1 {
			add(g.Name, fleet.ManifestKillSwitch, r.SwitchBundle().Encode())
		}
	}
	return trees
}
