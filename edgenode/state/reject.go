package state

import (
	"context"
	"maps"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// rejection describes a tenant bundle that the node rejected.
type rejection struct {
	digest fleet.Digest
	reason string
	// requiredFormat is the bundle's format if it is too new for this node.
	requiredFormat int
}

// panicRollbackWindow is the period after a rules bundle is loaded in which a panic rolls it back. Older bundles stay,
// so an attacker who finds a request that causes a panic cannot use it to downgrade the rules.
const panicRollbackWindow = 10 * time.Minute

// servedBundle returns the served bundle of a tenant.
func (l loader) servedBundle(tenant fleet.TenantID) (tenantBundle, bool) {
	if l.served == nil {
		return tenantBundle{}, false
	}
	p, ok := l.served.tenants[tenant]
	return p, ok
}

// withRollback returns p with a link to the bundle that it replaces, so that p can be rolled back if it panics. After a
// restart, the replaced bundle is the substitute that ran while p was rejected.
func (l loader) withRollback(tenant fleet.TenantID, p tenantBundle, replaced *tenantBundle) tenantBundle {
	if replaced != nil && p.rules != nil {
		old := *replaced
		_, served := l.servedBundle(tenant)
		old.previous, p.retried = nil, !served
		p.previous, p.loadedAt = &old, time.Now()
	}
	return p
}

// substitute returns the bundle to run if a tenant's new bundle is rejected. It returns nil if there is no previous
// bundle or it is corrupt.
func (l loader) substitute(ctx context.Context, kind fleet.ManifestKind, tenant fleet.TenantID) *tenantBundle {
	if p, ok := l.servedBundle(tenant); ok {
		return &p
	}
	d, ok := l.substitutes[tenant]
	if !ok {
		return nil
	}
	p, err := l.loadBundle(ctx, kind, tenant, d)
	if err != nil {
		return nil
	}
	return &p
}

// findSubstitutes returns, by tenant, the bundles that run in place of rejected bundles. If a rejected bundle was
// retried after a restart, its substitute is included for panicRollbackWindow.
func (t *tree) findSubstitutes() map[fleet.TenantID]fleet.Digest {
	substitutes := map[fleet.TenantID]fleet.Digest{}
	for tenant, p := range t.tenants {
		if _, rejected := t.rejected[tenant]; rejected {
			substitutes[tenant] = p.digest
		} else if p.retried && p.previous != nil && time.Since(p.loadedAt) < panicRollbackWindow {
			substitutes[tenant] = p.previous.digest
		}
	}
	return substitutes
}

// RollBackRules restores a tenant's previous rules after set panicked, if set was loaded recently. Other tenants are
// unaffected. The bundle stays rejected until the tenant publishes another.
func (s *Store) RollBackRules(ctx context.Context, tenant fleet.TenantID, set *rules.Set) {
	ctx, done, ok := s.writeLock.acquire(ctx)
	if !ok {
		return
	}
	defer done()
	t := s.current[fleet.ManifestRuleset]
	if t == nil {
		return
	}
	p, set := t.tenants[tenant], set.Base()
	if set == nil || p.rules != set || p.previous == nil || time.Since(p.loadedAt) > panicRollbackWindow {
		return
	}
	next := *t
	next.tenants, next.rejected = maps.Clone(t.tenants), maps.Clone(t.rejected)
	next.tenants[tenant] = *p.previous
	next.rejected[tenant] = rejection{digest: p.digest, reason: "the rules panicked during request inspection"}
	next.substitutes = next.findSubstitutes()
	s.current[fleet.ManifestRuleset] = &next
	log := s.options.Telemetry.Logger
	log.ErrorContext(ctx, "rolled back tenant rules after a panic", "tenant", tenant, "digest", p.digest.Short(),
		"before", p.previous.digest.Short())
	if err := s.persist(); err != nil {
		log.WarnContext(ctx, "failed to persist rules rollback", "tenant", tenant, "err", err)
	}
	s.publish()
}

// updateRejected rebuilds the list of rejected bundles for the heartbeat.
func (s *Store) updateRejected() {
	var list []fleet.BundleRejection
	for _, kind := range fleet.ManifestKinds {
		t := s.current[kind]
		if t == nil {
			continue
		}
		for _, tenant := range sortedKeys(t.rejected) {
			if r := t.rejected[tenant]; len(list) < fleet.MaxRejectedBundles {
				list = append(list, fleet.BundleRejection{
					Tenant: tenant, Kind: kind, Digest: r.digest, Reason: r.reason, RequiredFormat: r.requiredFormat,
				})
			}
		}
	}
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	s.rejected = list
}

// Rejected returns the rejected tenant bundles for the heartbeat.
func (s *Store) Rejected() []fleet.BundleRejection {
	s.reportMu.Lock()
	defer s.reportMu.Unlock()
	return s.rejected
}
