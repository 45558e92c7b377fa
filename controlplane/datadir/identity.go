package datadir

import (
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Identity contains the certificates and CA pools of a running member.
type Identity struct {
	Membership
	// Source provides the member certificate, and APISource the server certificate of the API.
	Source    *mtls.Source
	APISource *mtls.Source
	// MemberRoots verifies members, ClientRoots members and nodes, and APIRoots the API of other members.
	MemberRoots, ClientRoots *x509.CertPool
	APIRoots                 *x509.CertPool
}

// OpenIdentity loads the Membership and the certificates of an initialized directory.
func (d Dir) OpenIdentity() (Identity, error) {
	m, err := d.LoadMembership()
	if err != nil {
		return Identity{}, err
	}
	return d.LoadIdentity(m)
}

// LoadIdentity loads the member's certificates and verifies them against m.
func (d Dir) LoadIdentity(m Membership) (Identity, error) {
	t := Identity{Membership: m}
	var err error
	if t.Source, err = mtls.OpenSource(d.certFile("member"), d.keyFile("member")); err != nil {
		return t, fmt.Errorf("open member identity: %w", err)
	}
	if t.APISource, err = mtls.OpenSource(d.certFile("api"), d.keyFile("api")); err != nil {
		return t, fmt.Errorf("open API certificate: %w", err)
	}
	if t.MemberRoots, err = mtls.PoolFromPEM([]byte(m.MemberCA)); err != nil {
		return t, fmt.Errorf("member CA: %w", err)
	}
	if t.ClientRoots, err = mtls.PoolFromPEM([]byte(m.MemberCA), []byte(m.NodeCA)); err != nil {
		return t, fmt.Errorf("client CAs: %w", err)
	}
	if t.APIRoots, err = mtls.PoolFromPEM([]byte(m.APICA)); err != nil {
		return t, fmt.Errorf("API CA: %w", err)
	}
	return t, t.checkMember()
}

// checkMember verifies that the certificate identifies this member of this cluster.
func (t Identity) checkMember() error {
	leaf := t.Source.Certificate().Leaf
	if _, err := leaf.Verify(x509.VerifyOptions{
		Roots: t.MemberRoots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}); err != nil {
		return fleet.NewError(fleet.ErrDenied, "data_dir",
			"the member certificate was not issued by cluster %s (%v): join again with a new token", t.Cluster, err)
	}
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != fleet.MemberSPIFFE(t.Cluster, t.Member) {
		return fleet.NewError(fleet.ErrDenied, "data_dir",
			"the member certificate does not identify member %s: join again with a new token", t.Member)
	}
	return nil
}

// RaftServerTLS returns the TLS configuration of the member's Raft port.
func (t Identity) RaftServerTLS(allow mtls.Allow) *tls.Config {
	return mtls.ServerTLS(t.Source, t.MemberRoots, allow)
}

// RaftClientTLS returns the TLS configuration for dialing other members' Raft ports.
func (t Identity) RaftClientTLS(allow mtls.Allow) *tls.Config {
	return mtls.ClientTLS(t.Source, t.MemberRoots, mtls.MemberServerName(t.Cluster), allow)
}

// APIClientTLS returns the TLS configuration for requests to other members' APIs.
func (t Identity) APIClientTLS() *tls.Config { return mtls.ClientTLS(t.Source, t.APIRoots, "", nil) }

// NewKey generates a private key and a CSR.
func NewKey() (key *ecdsa.PrivateKey, keyPEM, csr []byte, err error) {
	if key, err = mtls.NewKey(); err != nil {
		return nil, nil, nil, err
	}
	if keyPEM, err = mtls.EncodeKey(key); err != nil {
		return nil, nil, nil, err
	}
	csr, err = mtls.CSR(key)
	return key, keyPEM, csr, err
}

func (d Dir) certFile(name string) string { return d.Path(dirIdentity, name+".crt") }
func (d Dir) keyFile(name string) string  { return d.Path(dirIdentity, name+".key") }

// SaveMemberCertificate writes the member's PEM certificate and key.
func (d Dir) SaveMemberCertificate(cert, key []byte) error {
	return mtls.WriteIdentity(d.certFile("member"), d.keyFile("member"), cert, key)
}

// SaveAPICertificate writes the API's PEM certificate chain and key.
func (d Dir) SaveAPICertificate(chain, key []byte) error {
	return mtls.WriteIdentity(d.certFile("api"), d.keyFile("api"), chain, key)
}

// IssueCertificates issues the member and API certificates. join identifies this admission of the member to the
// cluster. It is empty for the member that ran init.
func (d Dir) IssueCertificates(cluster fleet.ClusterID, join fleet.TokenID, k *keys.Keys, now time.Time) error {
	if err := d.issueMember(cluster, join, k, now); err != nil {
		return err
	}
	return d.issueAPI(k, now)
}

// issueMember generates a key and issues this member's identity certificate.
func (d Dir) issueMember(cluster fleet.ClusterID, join fleet.TokenID, k *keys.Keys, now time.Time) error {
	key, keyPEM, _, err := NewKey()
	if err != nil {
		return err
	}
	cert, err := k.MemberCA.SignJoined(cluster, d.Member, join, key.Public(), now)
	if err != nil {
		return err
	}
	return d.SaveMemberCertificate(cert, keyPEM)
}

// issueAPI generates a key and issues this member's API certificate.
func (d Dir) issueAPI(k *keys.Keys, now time.Time) error {
	key, keyPEM, _, err := NewKey()
	if err != nil {
		return err
	}
	cert, err := k.APICA.SignServer([]string{d.Advertise, "localhost"}, key.Public(), now)
	if err != nil {
		return err
	}
	return d.SaveAPICertificate(mtls.ServerChain(cert, k.APICA.CertPEM()), keyPEM)
}
