package blobs

import (
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// originCerts re-encrypts the keys of the client certificates that nodes present to a tenant's origins. They are part
// of the certificate tree and reference origins by URL, so a rotation does not change the configuration tree. A node
// may briefly know a new Consul instance before its certificate, and then retries.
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
		out = append(out, fleet.BundleOriginCert{Host: c.Host, Origin: c.Origin, Servers: servers, Generation: c.Generation, SPKI: c.SPKI, Chain: c.Chain, Key: sealed})
	}
	return out, nil
}
