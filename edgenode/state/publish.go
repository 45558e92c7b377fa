package state

import (
	"crypto/tls"
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// publish makes the current trees what is served. What no new tree touches is taken from what was served before: while
// certificates are renewed one after another, none of them may cost as much as all hosts.
func (s *Store) publish() {
	snap := &Snapshot{
		Challenges: map[ChallengeKey]string{}, Validations: map[fleet.HostName]*tls.Certificate{},
		Versions: map[fleet.ManifestKind]fleet.Version{}, Lists: map[fleet.TenantID]*iplist.Table{},
		GroupKey: s.keys[s.keys.newest()].key,
		Managed:  s.managed(),
	}
	for kind, t := range s.current {
		snap.Versions[kind] = t.head.Version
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
		snap.Hosts, snap.Trials = before.Hosts, before.Trials
	} else {
		snap.Hosts, snap.Trials = s.hosts(), s.trials(before)
	}
	if old, certs := s.published[fleet.ManifestCerts], s.current[fleet.ManifestCerts]; before == nil || certs != old {
		if renewed, ok := renewed(old, certs); !ok || !s.options.Certificates.Renew(renewed) {
			s.options.Certificates.Replace(certs.entries())
		}
	}
	s.snapshot.Store(snap)
	s.published = maps.Clone(s.current)
	s.tellRefused()
}

// hosts joins what the trees have of each host.
func (s *Store) hosts() map[fleet.HostName]*Host {
	hosts := map[fleet.HostName]*Host{}
	config, certs := s.current[fleet.ManifestConfig], s.current[fleet.ManifestCerts]
	if config == nil {
		return hosts
	}
	for tenant, p := range config.tenants {
		own, loaded := s.rulesOf(tenant)
		for _, h := range p.hosts {
			served := *h
			served.Rules, served.RulesMissing = own, !loaded
			if certs != nil {
				served.OriginCerts = certs.tenants[tenant].origins[h.Name]
			}
			hosts[h.Name] = &served
		}
	}
	return hosts
}

// sameHosts reports whether hosts would make what is served already.
func (s *Store) sameHosts() bool {
	for _, kind := range []fleet.ManifestKind{fleet.ManifestConfig, fleet.ManifestRuleset} {
		if s.current[kind] != s.published[kind] {
			return false
		}
	}
	return slices.Equal(s.published[fleet.ManifestKillSwitch].on(), s.current[fleet.ManifestKillSwitch].on()) &&
		sameOrigins(s.published[fleet.ManifestCerts], s.current[fleet.ManifestCerts])
}

// sameOrigins reports whether two trees of certificates have the same for origins, as most have none at all.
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
		if _, still := after.tenants[tenant]; !still && len(old.origins) > 0 {
			return false
		}
	}
	return true
}

// renewed are the names whose certificates are others in after; ok is false if there are more differences.
func renewed(before, after *tree) (entries []sni.Entry, ok bool) {
	if before == nil || after == nil || len(before.tenants) != len(after.tenants) {
		return nil, false
	}
	for tenant, old := range changed(before, after) {
		if _, still := after.tenants[tenant]; !still {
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

// entries are all names of the tree with their certificates; none of no tree.
func (t *tree) entries() (all []sni.Entry) {
	if t == nil {
		return nil
	}
	for _, p := range t.tenants {
		all = append(all, p.entries...)
	}
	return all
}
