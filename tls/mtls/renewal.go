package mtls

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// SignRenewal creates a node's renewal request for the key in csr and signs it with the key of the node's last
// certificate.
func SignRenewal(
	last *tls.Certificate, cluster fleet.ClusterID, node fleet.NodeID, csr []byte, now time.Time,
) (fleet.RenewRequest, error) {
	key, ok := last.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return fleet.RenewRequest{}, fleet.NewError(fleet.ErrCorrupt, "identity", "the stored key is a %T", last.PrivateKey)
	}
	r := fleet.RenewRequest{
		Node: node, CSR: string(csr), Certificate: string(encodeCertificate(last.Certificate[0])), Sent: now.UTC(),
	}
	sum := sha256.Sum256(r.Statement(cluster))
	var err error
	if r.Signature, err = ecdsa.SignASN1(rand.Reader, key, sum[:]); err != nil {
		return fleet.RenewRequest{}, fmt.Errorf("sign renewal: %w", err)
	}
	return r, nil
}

// Renewal is a verified renewal request whose sender proved possession of both keys.
type Renewal struct {
	// Last is the SPKI hash of the signing key. Next is the SPKI hash of the key to certify.
	Last, Next string
	Public     crypto.PublicKey
}

// VerifyRenewal verifies a renewal request against the node CA. The enclosed certificate may have expired, but it must
// have been issued to the node and its key must have signed the request. If either check fails, the error is the same
// fleet.ErrUnauthenticated. The new key must have signed the CSR.
//
// The caller must check against the replicated state that the signing key is the node's latest.
func VerifyRenewal(cluster fleet.ClusterID, nodeCA string, r fleet.RenewRequest) (Renewal, error) {
	leaf, err := parseCertificate([]byte(r.Certificate))
	if err != nil {
		return Renewal{}, err
	}
	if !isIssuedTo(leaf, nodeCA, fleet.Identity{Cluster: cluster, Node: r.Node}) ||
		!verifySignature(leaf.PublicKey, r.Statement(cluster), r.Signature) {
		return Renewal{}, fleet.NewError(fleet.ErrUnauthenticated, "signature",
			"the renewal is not signed by a key that this cluster certified for node %s: enroll the machine with "+
				"a token from `fleetctl node join-token`", r.Node)
	}
	next, err := ParseCSR([]byte(r.CSR))
	if err != nil {
		return Renewal{}, err
	}
	out := Renewal{Public: next}
	if out.Last, err = SPKI(leaf.PublicKey); err != nil {
		return Renewal{}, err
	}
	out.Next, err = SPKI(next)
	return out, err
}

// isIssuedTo reports whether ca issued leaf to id. It ignores the validity period.
func isIssuedTo(leaf *x509.Certificate, ca string, id fleet.Identity) bool {
	caCert, err := parseCertificate([]byte(ca))
	if err != nil || checkKey(leaf.PublicKey) != nil || len(leaf.URIs) != 1 || leaf.CheckSignatureFrom(caCert) != nil {
		return false
	}
	leafID, err := fleet.ParseSPIFFE(leaf.URIs[0].String())
	return err == nil && leafID == id
}

func verifySignature(pub crypto.PublicKey, message, signature []byte) bool {
	sum := sha256.Sum256(message)
	switch k := pub.(type) {
	case *ecdsa.PublicKey:
		return ecdsa.VerifyASN1(k, sum[:], signature)
	case ed25519.PublicKey:
		return ed25519.Verify(k, message, signature)
	}
	return false
}
