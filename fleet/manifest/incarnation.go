package manifest

import (
	"crypto/ed25519"
	"encoding/json"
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
		return fleet.Invalid("incarnation", "incarnation %d needs no statement: nodes trust the first incarnation from enrollment", i.Number)
	}
	if len(i.ManifestKeys) == 0 || len(i.ManifestKeys) > maxManifestKeys {
		return fleet.Invalid("manifest_keys", "an incarnation must have 1 to %d manifest keys, got %d", maxManifestKeys, len(i.ManifestKeys))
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
	return fleet.SignedIncarnation{Statement: b, Signature: ed25519.Sign(recovery, append([]byte(incarnationContext), b...))}, nil
}

// VerifyIncarnation returns the statement in s. It returns ErrDenied unless s is signed by the recovery key and is for
// cluster. The caller must check that the incarnation is newer.
func VerifyIncarnation(s fleet.SignedIncarnation, recovery []byte, cluster fleet.ClusterID) (Incarnation, error) {
	if len(s.Statement) > maxEncoded {
		return Incarnation{}, fleet.NewError(fleet.ErrTooLarge, "incarnation", "the statement has %d bytes; the limit is %d", len(s.Statement), maxEncoded)
	}
	if len(recovery) != ed25519.PublicKeySize || !ed25519.Verify(recovery, append([]byte(incarnationContext), s.Statement...), s.Signature) {
		return Incarnation{}, fleet.NewError(fleet.ErrDenied, "incarnation", "the incarnation statement is not signed by the recovery key of cluster %s", cluster)
	}
	var i Incarnation
	if err := fleet.DecodeStrict(s.Statement, &i); err != nil {
		return Incarnation{}, fmt.Errorf("verify incarnation: %w", err)
	}
	if i.Cluster != cluster {
		return Incarnation{}, fleet.NewError(fleet.ErrDenied, "incarnation", "the statement of incarnation %d is for cluster %s, but this cluster is %s", i.Number, i.Cluster, cluster)
	}
	return i, i.Validate()
}
