package manifest

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Incarnation is the statement that starts a new incarnation of a cluster and lists its manifest keys. Keys that it
// omits are revoked.
type Incarnation struct {
	// Cluster is the ID of the cluster.
	Cluster fleet.ClusterID `json:"cluster"`
	// Number is the new incarnation number, at least 2.
	Number uint64 `json:"incarnation"`
	// ManifestKeys is the list of Ed25519 public keys that verify manifests of this incarnation.
	ManifestKeys [][]byte `json:"manifest_keys"`
	// Time is the time of signing. It is informational.
	Time time.Time `json:"time"`
}

const (
	// incarnationContext is the domain separation prefix for incarnation signatures.
	incarnationContext = "edgefleet incarnation v1\x00"
	// maxManifestKeys is the maximum number of keys per incarnation.
	maxManifestKeys = 8
)

// Validate checks the invariants of i.
func (i Incarnation) Validate() error {
	if err := fleet.ValidateID("cluster", i.Cluster); err != nil {
		return err
	}
	if i.Number < 2 {
		return fleet.Invalid("incarnation",
			"incarnation %d needs no statement: nodes trust the first incarnation from enrollment", i.Number)
	}
	if len(i.ManifestKeys) == 0 || len(i.ManifestKeys) > maxManifestKeys {
		return fleet.Invalid("manifest_keys", "an incarnation must have 1 to %d manifest keys, got %d", maxManifestKeys,
			len(i.ManifestKeys))
	}
	for _, k := range i.ManifestKeys {
		if len(k) != ed25519.PublicKeySize {
			return fleet.Invalid("manifest_keys", "invalid manifest key length %d", len(k))
		}
	}
	return nil
}

// SignIncarnation encodes and signs i with the recovery key.
func SignIncarnation(i Incarnation, recovery ed25519.PrivateKey) (fleet.SignedIncarnation, error) {
	if err := i.Validate(); err != nil {
		return fleet.SignedIncarnation{}, fmt.Errorf("sign incarnation: %w", err)
	}
	b, err := json.Marshal(i)
	if err != nil {
		return fleet.SignedIncarnation{}, fmt.Errorf("sign incarnation: %w", err)
	}
	return fleet.SignedIncarnation{
		Statement: b, Signature: ed25519.Sign(recovery, append([]byte(incarnationContext), b...)),
	}, nil
}

// VerifyIncarnation returns the statement in s. It returns ErrDenied unless s is signed by the recovery key and is for
// cluster. The caller must check that the incarnation is newer.
func VerifyIncarnation(s fleet.SignedIncarnation, recovery []byte, cluster fleet.ClusterID) (Incarnation, error) {
	if len(s.Statement) > maxEncoded {
		return Incarnation{}, fleet.NewError(fleet.ErrTooLarge, "incarnation",
			"the statement has %d bytes; the limit is %d", len(s.Statement), maxEncoded)
	}
	if len(recovery) != ed25519.PublicKeySize ||
		!ed25519.Verify(recovery, append([]byte(incarnationContext), s.Statement...), s.Signature) {
		return Incarnation{}, fleet.NewError(fleet.ErrDenied, "incarnation",
			"the incarnation statement is not signed by the recovery key of cluster %s", cluster)
	}
	var i Incarnation
	if err := fleet.DecodeStrict(s.Statement, &i); err != nil {
		return Incarnation{}, fmt.Errorf("verify incarnation: %w", err)
	}
	if i.Cluster != cluster {
		return Incarnation{}, fleet.NewError(fleet.ErrDenied, "incarnation",
			"the statement of incarnation %d is for cluster %s, but this cluster is %s", i.Number, i.Cluster, cluster)
	}
	return i, i.Validate()
}

// EncodeRecoveryKey encodes key as PKCS #8 PEM, the format that 'controlplane init' writes.
func EncodeRecoveryKey(key ed25519.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode recovery key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

// ParseRecoveryKey parses the output of EncodeRecoveryKey. If want is not nil, it returns ErrDenied unless want is the
// matching public key.
func ParseRecoveryKey(b, want []byte) (ed25519.PrivateKey, error) {
	const hint = "use the recovery.key file that 'controlplane init' wrote for this cluster"
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, fleet.Invalid("recovery-key", "invalid recovery key: no PEM block found; %s", hint)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	key, ok := parsed.(ed25519.PrivateKey)
	if err != nil || !ok {
		// Omit the parse error because it may quote the key.
		return nil, fleet.Invalid("recovery-key",
			"invalid recovery key: the PEM block is not a PKCS #8 Ed25519 key; %s", hint)
	}
	if pub, _ := key.Public().(ed25519.PublicKey); want != nil && !pub.Equal(ed25519.PublicKey(want)) {
		return nil, fleet.NewError(fleet.ErrDenied, "recovery-key",
			"recovery key %s belongs to another cluster; expected key %s: %s", KeyID(pub), KeyID(want), hint)
	}
	return key, nil
}
