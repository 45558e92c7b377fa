package mtls

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

// Allow authorizes an authenticated peer. It returns fleet.ErrDenied to abort the handshake.
type Allow func(fleet.Identity) error

// MembersOnly allows the members of cluster c and rejects nodes.
func MembersOnly(c fleet.ClusterID) Allow {
	return func(id fleet.Identity) error {
		if id.Cluster == c && id.Member != "" {
			return nil
		}
		return fleet.NewError(fleet.ErrDenied, "identity", "%s is not a member of cluster %s", describe(id), c)
	}
}

// AnyOf allows the members and nodes of cluster c.
func AnyOf(c fleet.ClusterID) Allow {
	return func(id fleet.Identity) error {
		if id.Cluster == c && (id.Member != "" || id.Node != "") {
			return nil
		}
		return fleet.NewError(fleet.ErrDenied, "identity", "%s does not belong to cluster %s", describe(id), c)
	}
}

func describe(id fleet.Identity) string {
	switch {
	case id.Member != "":
		return fmt.Sprintf("member %s of cluster %s", id.Member, id.Cluster)
	case id.Node != "":
		return fmt.Sprintf("node %s of cluster %s", id.Node, id.Cluster)
	}
	return "a peer without identity"
}

// ServerTLS returns a server configuration that requires a client certificate signed by a CA in clients, with an
// identity that allow accepts. It requires TLS 1.3 and disables session tickets, so every connection is authenticated
// in full. It panics if allow is nil.
func ServerTLS(src *Source, clients *x509.CertPool, allow Allow) *tls.Config {
	if allow == nil {
		panic("mtls: ServerTLS without Allow")
	}
	if clients == nil {
		clients = x509.NewCertPool() // nil would select the system roots
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		ClientCAs:              clients,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return src.Certificate(), nil
		},
		VerifyConnection: verifier(allow),
	}
}

// ClientTLS returns a client configuration that requires a server certificate for serverName signed by a CA in servers.
// If allow is not nil, it must also accept the server's identity. Pass a nil allow for an API listener, whose
// certificate has no identity. If src is nil, no client certificate is sent. If serverName is empty, crypto/tls
// verifies the dialed host.
func ClientTLS(src *Source, servers *x509.CertPool, serverName string, allow Allow) *tls.Config {
	if servers == nil {
		servers = x509.NewCertPool() // nil would select the system roots
	}
	c := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: servers, ServerName: serverName}
	if src != nil {
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return src.Certificate(), nil
		}
	}
	if allow != nil {
		c.VerifyConnection = verifier(allow)
	}
	return c
}

func verifier(allow Allow) func(tls.ConnectionState) error {
	return func(cs tls.ConnectionState) error {
		id, err := PeerIdentity(cs)
		if err != nil {
			return err
		}
		return allow(id)
	}
}

// PeerIdentity returns the identity in the peer's verified certificate. It returns fleet.ErrUnauthenticated if the peer
// sent no certificate, and fleet.ErrDenied if the certificate contains no cluster identity.
func PeerIdentity(cs tls.ConnectionState) (fleet.Identity, error) {
	if len(cs.VerifiedChains) == 0 || len(cs.VerifiedChains[0]) == 0 {
		return fleet.Identity{}, fleet.NewError(fleet.ErrUnauthenticated, "certificate",
			"the peer presented no certificate issued by this cluster's CAs")
	}
	leaf := cs.VerifiedChains[0][0]
	// X.509-SVID section 2 requires exactly one URI SAN. More would make the identity ambiguous.
	if len(leaf.URIs) != 1 {
		return fleet.Identity{}, fleet.NewError(fleet.ErrDenied, "certificate",
			"the certificate of %q has %d URI SANs; an identity requires exactly one",
			leaf.Subject.CommonName, len(leaf.URIs))
	}
	id, err := fleet.ParseSPIFFE(leaf.URIs[0].String())
	if id.Member != "" {
		id.Join = fleet.TokenID(leaf.Subject.SerialNumber)
	}
	return id, err
}

// PinnedTLS returns the client configuration for first contact, when a new node or member has only the CA fingerprint
// from its join token. The server must send a CA certificate with that fingerprint and a server certificate signed by
// that CA.
//
// If the client dials a DNS name, the name is verified too. crypto/tls does not expose a dialed IP address, so in that
// case any certificate from the pinned CA is accepted. That CA signs only API certificates.
func PinnedTLS(fingerprint string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		// Standard verification needs the CA certificate in advance. VerifyConnection replaces it and always runs.
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			return verifyPinned(cs, fingerprint)
		},
	}
}

func verifyPinned(cs tls.ConnectionState, pin string) error {
	roots, intermediates := x509.NewCertPool(), x509.NewCertPool()
	found := false
	for _, cert := range cs.PeerCertificates {
		if cert.IsCA && fingerprint(cert) == pin {
			roots.AddCert(cert)
			found = true
		} else {
			intermediates.AddCert(cert)
		}
	}
	if !found {
		return fleet.NewError(fleet.ErrDenied, "token",
			"the server did not present the CA pinned in the join token: check the address, or get a new token from this cluster")
	}
	_, err := cs.PeerCertificates[0].Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, DNSName: cs.ServerName,
	})
	if err != nil {
		return fmt.Errorf("%w: the server certificate does not verify against the pinned CA: %w", fleet.ErrDenied, err)
	}
	return nil
}
