package state

import (
	"crypto/tls"
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// publish builds and serves a snapshot of the current trees. It reuses unchanged parts of the previous snapshot, so the
// cost of a certificate renewal does not grow with the number of hosts.
func (s *Store) publish() {
	snap := &Snapshot{
		Challenges: map[ChallengeKey]string{}, Validations: map[fleet.HostName]*tls.Certificate{},
		Versions: map[fleet.ManifestKind]fleet.Version{}, Lists: map[fleet.TenantID]*iplist.Table{},
		GroupKey: s.keys[s.keys.newest()].key,
		Managed:  s.managed(),
	}
	for kind, t := range s.current {
		snap.Versions[kind] = t.manifest.Version
		for tenant, p := range t.tenants {
			if p.lists != nil {
				snap.Lists[tenant] = p.lists
			}
			maps.Copy(snap.Validations, p.validations)
			for _, c := range p.challenges {
				snap.Challenges[ChallengeKey{c.Host, c.Token}] = c.Response
			}
		}
	}
	before := s.snapshot.Load()
	if before != nil && s.sameHosts() {
		snap.Hosts, snap.Canaries = before.Hosts, before.Canaries
	} else {
		snap.Hosts, snap.Canaries = s.hosts(), s.canaries(before)
	}
	if old, certs := s.published[fleet.ManifestCerts], s.current[fleet.ManifestCerts]; before == nil || certs != old {
		if renewed, ok := renewedEntries(old, certs); !ok || !s.options.Certificates.Renew(renewed) {
			s.options.Certificates.Replace(certs.entries())
		}
	}
	s.snapshot.Store(snap)
	s.published = maps.Clone(s.current)
	s.updateRejected()
}

// hosts builds the served hosts from the config, rules and certificate trees.
func (s *Store) hosts() map[fleet.HostName]*Host {
	hosts := map[fleet.HostName]*Host{}
	config, certs := s.current[fleet.ManifestConfig], s.current[fleet.ManifestCerts]
	if config == nil {
		return hosts
	}
	for tenant, p := range config.tenants {
		tenantRules, loaded := s.rulesOf(tenant)
		for _, h := range p.hosts {
			served := *h
			served.Rules, served.RulesMissing = tenantRules, !loaded
			if certs != nil {
				served.OriginCerts = certs.tenants[tenant].origins[h.Name]
			}
			hosts[h.Name] = &served
		}
	}
	return hosts
}

// sameHosts reports whether the served hosts are still current.
func (s *Store) sameHosts() bool {
	for _, kind := range []fleet.ManifestKind{fleet.ManifestConfig, fleet.ManifestRuleset} {
		if s.current[kind] != s.published[kind] {
			return false
		}
	}
	return slices.Equal(s.published[fleet.ManifestKillSwitch].activeSwitches(),
		s.current[fleet.ManifestKillSwitch].activeSwitches()) &&
		sameOrigins(s.published[fleet.ManifestCerts], s.current[fleet.ManifestCerts])
}

// sameOrigins reports whether two certificate trees are known to have the same origin certificates. Most have none.
func sameOrigins(before, after *tree) bool {
	if before == nil || after == nil {
		return before == after
	}
	for tenant, p := range after.tenants {
		old := before.tenants[tenant]
		if old.digest != p.digest && len(old.origins)+len(p.origins) > 0 {
			return false
		}
	}
	for tenant, old := range before.tenants {
		if _, ok := after.tenants[tenant]; !ok && len(old.origins) > 0 {
			return false
		}
	}
	return true
}

// renewedEntries returns the entries of the tenants that changed in after. ok is false if tenants or names were
// removed.
func renewedEntries(before, after *tree) (entries []sni.Entry, ok bool) {
	if before == nil || after == nil || len(before.tenants) != len(after.tenants) {
		return nil, false
	}
	for tenant, old := range changedBundles(before, after) {
		if _, ok := after.tenants[tenant]; !ok {
			return nil, false
		}
		names := map[fleet.HostName]bool{}
		for _, e := range after.tenants[tenant].entries {
			names[e.Name] = true
		}
		for _, e := range old.entries {
			if !names[e.Name] {
				return nil, false
			}
		}
		entries = append(entries, after.tenants[tenant].entries...)
	}
	return entries, true
}

// entries returns all certificate table entries of t, which may be nil.
func (t *tree) entries() (all []sni.Entry) {
	if t == nil {
		return nil
	}
	for _, p := range t.tenants {
		all = append(all, p.entries...)
	}
	return all
}
