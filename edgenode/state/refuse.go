package state

import (
	"context"
	"maps"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// refusal is a tenant's bundle that this node does not run.
type refusal struct {
	digest fleet.Digest
	reason string
	// needs is the format of a bundle for which this node is too old.
	needs int
}

// young is for how long a bundle of rules gives way to the one before when it panics. One that has run for longer stays:
// whoever finds a request that makes an old rule panic must not get older rules by it.
const young = 10 * time.Minute

// known is what is served of a tenant.
func (l loader) known(tenant fleet.TenantID) (part, bool) {
	if l.served == nil {
		return part{}, false
	}
	p, ok := l.served.tenants[tenant]
	return p, ok
}

// after is a part that takes the place of another, which is kept in case that the new one panics. After a restart that is what
// ran in its place, as it was refused before.
func (l loader) after(tenant fleet.TenantID, p part, instead *part) part {
	if instead != nil && p.rules != nil {
		old := *instead
		_, served := l.known(tenant)
		old.before, p.retried = nil, !served
		p.before, p.loaded = &old, time.Now()
	}
	return p
}

// instead is what runs in place of a bundle that is refused: what ran before; nil if there is nothing, or it is damaged.
func (l loader) instead(ctx context.Context, kind fleet.ManifestKind, tenant fleet.TenantID) *part {
	if p, ok := l.known(tenant); ok {
		return &p
	}
	d, ok := l.kept[tenant]
	if !ok {
		return nil
	}
	p, err := l.part(ctx, kind, tenant, d)
	if err != nil {
		return nil
	}
	return &p
}

// instead are the bundles that run in place of refused ones, or would again, by tenant.
func (t *tree) instead() map[fleet.TenantID]fleet.Digest {
	kept := map[fleet.TenantID]fleet.Digest{}
	for tenant, p := range t.tenants {
		if _, refused := t.refused[tenant]; refused {
			kept[tenant] = p.digest
		} else if p.retried && p.before != nil && time.Since(p.loaded) < young {
			kept[tenant] = p.before.digest
		}
	}
	return kept
}

// Panicked goes back to the rules that a tenant had before set, which panicked, if they were replaced a short time ago.
// Other tenants are not touched. It is refused, as a bundle that does not load, until the tenant has another.
func (s *Store) Panicked(ctx context.Context, tenant fleet.TenantID, set *rules.Set) {
	ctx, done, ok := s.turn.take(ctx)
	if !ok {
		return
	}
	defer done()
	t := s.current[fleet.ManifestRuleset]
	if t == nil {
		return
	}
	p, set := t.tenants[tenant], set.Base()
	if set == nil || p.rules != set || p.before == nil || time.Since(p.loaded) > young {
		return
	}
	next := *t
	next.tenants, next.refused = maps.Clone(t.tenants), maps.Clone(t.refused)
	next.tenants[tenant] = *p.before
	next.refused[tenant] = refusal{digest: p.digest, reason: "its rules panicked while a request was judged"}
	next.kept = next.instead()
	s.current[fleet.ManifestRuleset] = &next
	log := s.options.Telemetry.Logger
	log.ErrorContext(ctx, "rules of a tenant panicked: it is back at those before", "tenant", tenant, "digest", p.digest.Short(), "before", p.before.digest.Short())
	if err := s.persist(); err != nil {
		log.WarnContext(ctx, "refused rules not noted on disk", "tenant", tenant, "err", err)
	}
	s.publish()
}

// tellRefused makes the list of refused bundles for the heartbeat.
func (s *Store) tellRefused() {
	var list []fleet.BundleRejection
	for _, kind := range fleet.ManifestKinds {
		t := s.current[kind]
		if t == nil {
			continue
		}
		for _, tenant := range sortedKeys(t.refused) {
			if r := t.refused[tenant]; len(list) < fleet.MaxRejectedBundles {
				list = append(list, fleet.BundleRejection{Tenant: tenant, Kind: kind, Digest: r.digest, Reason: r.reason, RequiredFormat: r.needs})
			}
		}
	}
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	s.refused = list
}

// Refused are the tenants' bundles that the node does not run, for the heartbeat.
func (s *Store) Refused() []fleet.BundleRejection {
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	return s.refused
}
