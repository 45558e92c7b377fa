package state

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"encoding/pem"
	"maps"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// maxServers limits the servers that an origin client certificate applies to.
const maxServers = fleet.MaxOriginsPerHost * fleet.MaxInstances

// OriginCerts are the client certificates that are presented to a host's origins. A nil *OriginCerts is empty.
type OriginCerts struct {
	// id identifies the contents, independent of the key that encrypted them.
	id        string
	byAddress map[string]*tls.Certificate
}

// NewOriginCerts returns the certificates in byAddress, which is keyed by the origin's host:port. id identifies the
// contents.
func NewOriginCerts(id string, byAddress map[string]*tls.Certificate) *OriginCerts {
	return &OriginCerts{id: id, byAddress: byAddress}
}

// Lookup returns the certificate for the origin at e, or nil.
func (c *OriginCerts) Lookup(e fleet.Endpoint) *tls.Certificate {
	if c == nil {
		return nil
	}
	return c.byAddress[e.Address()]
}

// Equal reports whether c and o contain the same certificates.
func (c *OriginCerts) Equal(o *OriginCerts) bool {
	if c == nil || o == nil {
		return c == o
	}
	return c.id == o.id
}

// decodeOriginCerts decrypts a tenant's origin client certificates and adds the epochs of the keys used to epochs.
func decodeOriginCerts(
	tenant fleet.TenantID, certs []fleet.BundleOriginCert, group fleet.GroupName, keys keyset, epochs map[uint64]bool,
) (map[fleet.HostName]*OriginCerts, error) {
	out := map[fleet.HostName]*OriginCerts{}
	for _, bc := range certs {
		cert, epoch, err := decryptOriginCert(tenant, bc, group, keys)
		if err != nil {
			return nil, err
		}
		epochs[epoch] = true
		before := out[bc.Host]
		if before == nil {
			before = &OriginCerts{}
		}
		sum := sha256.Sum256([]byte(before.id + "\n" + bc.Origin + "\n" + bc.SPKI + "\n" + bc.Chain))
		next := NewOriginCerts(hex.EncodeToString(sum[:]), map[string]*tls.Certificate{})
		maps.Copy(next.byAddress, before.byAddress)
		servers := bc.Servers
		if len(servers) == 0 {
			servers = []string{bc.Origin}
		}
		if err := checkLimit("servers", len(servers), maxServers); err != nil {
			return nil, err
		}
		for _, url := range servers {
			e, err := fleet.Origin{URL: url}.Parse()
			if err != nil {
				return nil, err
			}
			if e.Scheme == "https" {
				next.byAddress[e.Address()] = cert
			}
		}
		out[bc.Host] = next
	}
	return out, nil
}

// decryptOriginCert decrypts the private key, which stays in memory, and verifies that it matches the chain.
func decryptOriginCert(
	tenant fleet.TenantID, c fleet.BundleOriginCert, group fleet.GroupName, keys keyset,
) (*tls.Certificate, uint64, error) {
	if _, err := fleet.ParseHost(string(c.Host)); err != nil {
		return nil, 0, err
	}
	if len(c.Chain) > fleet.MaxOriginChainBytes {
		return nil, 0, fleet.NewError(fleet.ErrTooLarge, "chain", "a chain of %d bytes; the limit is %d", len(c.Chain),
			fleet.MaxOriginChainBytes)
	}
	der, epoch, err := keys.decrypt(group,
		c.Key, keyring.OriginKeyAAD(fleet.OriginCert{
			Tenant: tenant, Host: c.Host, Origin: c.Origin, SPKI: c.SPKI, Generation: c.Generation,
		}))
	if err != nil {
		return nil, 0, err
	}
	defer clear(der)
	cert, err := tls.X509KeyPair([]byte(c.Chain), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	if err != nil {
		return nil, 0, fleet.Invalid("chain", "the key of %s for %s does not match the chain: %v", c.Host, c.Origin, err)
	}
	if spki := spkiOf(cert.Leaf); spki != c.SPKI {
		return nil, 0, fleet.Invalid("spki", "the leaf has public key %.12s, but the bundle specifies %.12s", spki, c.SPKI)
	}
	return &cert, epoch, nil
}
