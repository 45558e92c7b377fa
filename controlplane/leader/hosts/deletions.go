package hosts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

const (
	// deletionMinInterval is the minimum time between passes, because node reports change the state constantly.
	deletionMinInterval = 500 * time.Millisecond
	// deletionPollInterval is the time between passes while a deletion waits for nodes. Polling is needed because a
	// member may derive a bundle only after its manifest is committed.
	deletionPollInterval = time.Second
	// deletionIdleInterval is the time between passes while no host is being deleted.
	deletionIdleInterval = time.Minute
)

// DeletionTimeout is the longest time that a live node can delay the deletion of a host.
const DeletionTimeout = 10 * time.Minute

// hostManifestKinds lists the manifest kinds whose bundles contain hostnames.
var hostManifestKinds = []fleet.ManifestKind{fleet.ManifestConfig, fleet.ManifestCerts}

// DeletionLoop completes the deletion of hosts. A retired host keeps its name until every live node of its group has
// acknowledged bundles without it, so that no node serves one name for two tenants. A node that stops applying bundles
// delays this by at most DeletionTimeout.
//
// HostRetire has already deleted the host's certificate, keys, orders and challenges. While the loop cannot run, for
// lack of quorum or of the key needed to derive bundles, hosts stay in the deleting phase.
type DeletionLoop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Fetch returns a bundle blob by digest.
	Fetch  bundle.Fetch
	Logger *slog.Logger
	Now    func() time.Time
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *DeletionLoop) Run(ctx context.Context) error {
	watch := func() func(context.Context) error {
		return l.State.Watch(state.Hosts, state.Manifests, state.Nodes).WatchCtx
	}
	return leader.Reconcile(ctx, deletionMinInterval, watch, l.step)
}

// step deletes the retired hosts that no node serves and returns the time until the next pass.
func (l *DeletionLoop) step(ctx context.Context) (time.Duration, error) {
	v := l.State.Read()
	retired := v.HostsDeleting()
	if len(retired) == 0 {
		return deletionIdleInterval, nil
	}
	wait := deletionIdleInterval
	p := &deletionPass{view: v, fetch: l.Fetch, cache: map[tenantBundleKey]bundleHosts{}}
	for _, h := range retired {
		serving, err := p.servingNodes(h)
		timedOut := l.Now().Sub(h.Desired.DeletingSince) >= DeletionTimeout
		if (err != nil || len(serving) > 0) && !timedOut {
			wait = deletionPollInterval
			continue
		}
		if len(serving) > 0 || err != nil {
			l.Logger.WarnContext(ctx, "deleting host after timeout although nodes may still serve it", "host",
				string(h.Name), "tenant", string(h.Tenant), "nodes", serving, "err", err)
		}
		if err := l.deleteHost(ctx, h); err != nil {
			return 0, err
		}
	}
	return wait, nil
}

func (l *DeletionLoop) deleteHost(ctx context.Context, h fleet.Host) error {
	_, err := l.Proposer.Propose(ctx, leader.Header("deletions", l.Now()),
		command.HostDelete{Name: h.Name, Tenant: h.Tenant, IfRevision: h.Revision})
	switch {
	case err == nil, errors.Is(err, fleet.ErrNotFound), errors.Is(err, fleet.ErrConflict):
		return nil // the next step handles a concurrent change
	}
	return fmt.Errorf("delete host %s: %w", h.Name, err)
}

// deletionPass caches the bundles that are read during one pass.
type deletionPass struct {
	view  *state.View
	fetch bundle.Fetch
	cache map[tenantBundleKey]bundleHosts
}

type tenantBundleKey struct {
	tenant fleet.TenantID
	kind   fleet.ManifestKind
}

// bundleHosts holds the hosts in a bundle and the version of its manifest. If unknown is set, a new incarnation has no
// manifest yet, and nodes may serve anything from the previous incarnation.
type bundleHosts struct {
	unknown bool
	hosts   map[fleet.HostName]bool
	version fleet.Version
	err     error
}

// servingNodes returns the live nodes that may still serve h. If a current bundle contains h or a manifest is missing,
// it returns all live nodes of the group. Otherwise it returns those that have not acknowledged the current manifests.
func (p *deletionPass) servingNodes(h fleet.Host) ([]string, error) {
	t, ok := p.view.Tenant(h.Tenant)
	if !ok {
		return nil, nil
	}
	nodes := p.view.NodesOf(t.Spec.Group)
	mayServe := map[fleet.NodeID]bool{}
	for _, kind := range hostManifestKinds {
		n := p.bundleHosts(t, kind)
		if n.err != nil {
			return nil, n.err
		}
		for _, node := range nodes {
			r, _ := node.Observed.Manifest(kind)
			mayServe[node.ID] = mayServe[node.ID] || n.unknown || n.hosts[h.Name] || !r.Applied(n.version)
		}
	}
	var out []string
	for _, node := range nodes {
		if mayServe[node.ID] && node.Observed.State == fleet.NodeUp {
			out = append(out, string(node.ID))
		}
	}
	return out, nil
}

func (p *deletionPass) bundleHosts(t fleet.Tenant, kind fleet.ManifestKind) bundleHosts {
	key := tenantBundleKey{t.ID, kind}
	if n, ok := p.cache[key]; ok {
		return n
	}
	n := bundleHosts{unknown: true}
	if m, ok := p.view.Manifest(t.Spec.Group, kind); ok {
		n.unknown = false
		n.version = m.Version
		n.hosts, n.err = readBundleHosts(m.Root, t.ID, p.fetch)
	}
	p.cache[key] = n
	return n
}

// readBundleHosts returns the hosts in a tenant's bundle.
func readBundleHosts(root fleet.Digest, tenant fleet.TenantID, fetch bundle.Fetch) (map[fleet.HostName]bool, error) {
	raw, err := bundle.ReadTenant(tenant, root, fetch)
	if raw == nil || err != nil {
		return nil, err
	}
	var b struct {
		Hosts []struct {
			Name fleet.HostName `json:"name"`
		} `json:"hosts"`
		Certificates []struct {
			Host fleet.HostName `json:"host"`
		} `json:"certificates"`
	}
	if err := json.Unmarshal(raw, &b); err != nil {
		return nil, fmt.Errorf("decode bundle of %s: %w", tenant, err)
	}
	hosts := map[fleet.HostName]bool{}
	for _, h := range b.Hosts {
		hosts[h.Name] = true
	}
	for _, c := range b.Certificates {
		hosts[c.Host] = true
	}
	return hosts, nil
}
