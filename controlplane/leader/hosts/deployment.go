package hosts

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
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
	// edges holds the addresses of the host's nodes in DNS. late lists the nodes that have not acknowledged the
	// deployment.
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

// certsDeployment reports which nodes of h have a certificate bundle that satisfies has. The bundle may be missing
// because the manifest has just advanced. It then counts as unpublished, and the caller must check again later.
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
		if r, _ := n.Observed.Manifest(fleet.ManifestCerts); !r.Applied(m.Version) ||
			n.Observed.RejectionReason(t.ID, fleet.ManifestCerts) != "" {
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

// plainDeployment reports which nodes have the configuration to serve h without a certificate.
func (i *inspector) plainDeployment(v *state.View, h fleet.Host, now time.Time) *deployment {
	t, ok := v.Tenant(h.Tenant)
	m, published := v.Manifest(t.Spec.Group, fleet.ManifestConfig)
	if !ok || !published || !i.hasPlainHost(m.Root, h) {
		return &deployment{}
	}
	d := &deployment{Deployment: hoststate.Deployment{Published: true}}
	for _, n := range servingNodes(v, t, h, now) {
		if r, _ := n.Observed.Manifest(fleet.ManifestConfig); !r.Applied(m.Version) {
			d.Laggards = append(d.Laggards, string(n.ID))
		}
		d.Edges++
	}
	return d
}

// hasPlainHost reports whether the configuration under root contains h as a host without a certificate. The result is
// not cached because a host is checked only until all nodes have acknowledged it.
func (i *inspector) hasPlainHost(root fleet.Digest, h fleet.Host) bool {
	raw, err := bundle.ReadTenant(h.Tenant, root, i.fetch)
	var b fleet.ConfigBundle
	if err != nil || raw == nil || json.Unmarshal(raw, &b) != nil {
		return false // the manifest has just advanced
	}
	return slices.ContainsFunc(b.Hosts, func(c fleet.HostConfig) bool { return c.Name == h.Name && c.PlainHTTP })
}

const (
	// handshakeTimeout limits a single handshake.
	handshakeTimeout = 5 * time.Second
	// handshakeEdges is the maximum number of node addresses on which a certificate is verified.
	handshakeEdges = 4
)

// NewHandshake returns a function that verifies a certificate through TLS handshakes with the given port of the nodes.
// If roots is nil, the system roots are used.
func NewHandshake(roots *x509.CertPool, port uint16) func(context.Context, fleet.HostName, string, []netip.Addr) error {
	return func(ctx context.Context, host fleet.HostName, spki string, edges []netip.Addr) error {
		return tryEdges(edges, func(a netip.Addr) error {
			return handshake(ctx, host, spki, netip.AddrPortFrom(a, port), roots)
		})
	}
}

// tryEdges calls try until handshakeEdges addresses have succeeded, and returns the first failure. It skips addresses
// to which this member has no route, such as IPv6 addresses on an IPv4-only network. A routing error is returned only
// if no address is routable.
func tryEdges(edges []netip.Addr, try func(netip.Addr) error) error {
	verified, unroutable := 0, error(nil)
	for _, a := range edges {
		err := try(a)
		switch {
		case errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EADDRNOTAVAIL), errors.Is(err, syscall.EAFNOSUPPORT):
			unroutable = cmp.Or(unroutable, fmt.Errorf("edge %s: %w", a, err))
			continue
		case err != nil:
			return fmt.Errorf("edge %s: %w", a, err)
		}
		if verified++; verified == handshakeEdges {
			return nil
		}
	}
	if verified > 0 {
		return nil
	}
	return unroutable
}

func handshake(ctx context.Context, host fleet.HostName, spki string, edge netip.AddrPort, roots *x509.CertPool) error {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	// No data is sent, so the cheapest key exchange is sufficient.
	d := tls.Dialer{
		Config: &tls.Config{
			ServerName: string(host.ProbeName()), RootCAs: roots, MinVersion: tls.VersionTLS12,
			CurvePreferences: []tls.CurveID{tls.CurveP256},
		},
	}
	conn, err := d.DialContext(ctx, "tcp", edge.String())
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // nothing was sent
	tc, ok := conn.(*tls.Conn)
	if !ok {
		return fmt.Errorf("unexpected connection type %T", conn)
	}
	sum := sha256.Sum256(tc.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
	if hex.EncodeToString(sum[:]) != spki {
		return fleet.NewError(fleet.ErrStale, "certificate", "node serves a different certificate for %s", host)
	}
	return nil
}
