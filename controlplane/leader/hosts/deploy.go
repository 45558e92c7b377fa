package hosts

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/bundle"
)

// deployment is the progress of distributing a certificate or challenge to the nodes of a host.
type deployment struct {
	hoststate.Deployment
	// edges holds the addresses of the nodes, and late the nodes that have not acknowledged it.
	edges []netip.Addr
	late  []fleet.NodeID
	nodes []fleet.Node
}

// bundleContent summarizes a tenant's certificate bundle.
type bundleContent struct {
	generations map[fleet.HostName]uint64
	tokens      map[string]bool
}

// inspector reads the bundles of committed manifests. It caches the latest bundle of each tenant and is not safe for
// concurrent use.
type inspector struct {
	fetch bundle.Fetch
	index map[fleet.GroupName]*bundle.Index
	cache map[fleet.TenantID]cachedBundle
}

type cachedBundle struct {
	digest  fleet.Digest
	content bundleContent
}

func newInspector(fetch bundle.Fetch) *inspector {
	return &inspector{fetch: fetch, index: map[fleet.GroupName]*bundle.Index{}, cache: map[fleet.TenantID]cachedBundle{}}
}

// certsDeployment reports which nodes of h have a certificate bundle that satisfies has. A bundle that is missing
// because the manifest has just advanced counts as unpublished, and the next state change triggers another check.
func (i *inspector) certsDeployment(v *state.View, h fleet.Host, now time.Time, has func(bundleContent) bool) *deployment {
	t, ok := v.Tenant(h.Tenant)
	if !ok {
		return &deployment{}
	}
	m, ok := v.Manifest(t.Spec.Group, fleet.ManifestCerts)
	if !ok {
		return &deployment{}
	}
	c, err := i.readBundle(t, m.Root)
	if err != nil || !has(c) {
		return &deployment{}
	}
	d := &deployment{Deployment: hoststate.Deployment{Published: true}}
	for _, n := range servingNodes(v, t, h, now) {
		if r, _ := n.Observed.Manifest(fleet.ManifestCerts); !r.Applied(m.Version) || n.Observed.RejectionReason(t.ID, fleet.ManifestCerts) != "" {
			d.Laggards, d.late = append(d.Laggards, string(n.ID)), append(d.late, n.ID)
		}
		d.Edges++
		d.nodes = append(d.nodes, n)
		d.edges = append(d.edges, n.Spec.Addresses...)
	}
	return d
}

// servingNodes returns the nodes in the DNS answers for h.
func servingNodes(v *state.View, t fleet.Tenant, h fleet.Host, now time.Time) []fleet.Node {
	set, known := v.DNSSet(fleet.DNSSetKey(t.Spec.Group, h.Spec.Regions))
	nodes := dns.Serving(set, known, v.NodesIn(t.Spec.Group, h.Spec.Regions), v.Withdrawn())
	for _, c := range v.ChallengesOfHost(h.Name) {
		if late := c.ExcludedNodes(now); len(late) > 0 {
			return dns.Without(nodes, late)
		}
	}
	return nodes
}

// readBundle returns the content of the certificate bundle of t under root.
func (i *inspector) readBundle(t fleet.Tenant, root fleet.Digest) (bundleContent, error) {
	index, err := bundle.Read(root, i.index[t.Spec.Group], i.fetch)
	if err != nil {
		return bundleContent{}, fmt.Errorf("read bundle index: %w", err)
	}
	i.index[t.Spec.Group] = index
	digest, ok := index.Tenants[t.ID]
	if !ok {
		return bundleContent{}, nil
	}
	if p := i.cache[t.ID]; p.digest == digest {
		return p.content, nil
	}
	raw, err := bundle.Blob(digest, i.fetch)
	if err != nil {
		return bundleContent{}, fmt.Errorf("read bundle of %s: %w", t.ID, err)
	}
	var b fleet.CertsBundle
	if err := json.Unmarshal(raw, &b); err != nil {
		return bundleContent{}, fmt.Errorf("decode bundle of %s: %w", t.ID, err)
	}
	c := bundleContent{generations: map[fleet.HostName]uint64{}, tokens: map[string]bool{}}
	for _, cert := range b.Certificates {
		c.generations[cert.Host] = cert.Generation
	}
	for _, ch := range b.Challenges {
		c.tokens[ch.Token] = true
	}
	i.cache[t.ID] = cachedBundle{digest: digest, content: c}
	return c, nil
}
