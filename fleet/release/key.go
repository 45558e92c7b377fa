package release

import (
	"crypto/ed25519"
	"encoding/base64"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// EncodePrivateKey encodes a release key as PKCS #8 PEM.
func EncodePrivateKey(key ed25519.PrivateKey) ([]byte, error) { return manifest.EncodeRecoveryKey(key) }

// ParsePrivateKey parses the output of EncodePrivateKey.
func ParsePrivateKey(b []byte) (ed25519.PrivateKey, error) {
	key, err := manifest.ParseRecoveryKey(b, nil)
	if err != nil {
		return nil, fleet.Invalid("key", "invalid release key: use a file written by 'fleetctl ruleset key'")
	}
	return key, nil
}

// EncodePublicKey returns the base64-encoded public key of key, as used in configuration files.
func EncodePublicKey(key ed25519.PrivateKey) string {
	pub, _ := key.Public().(ed25519.PublicKey)
	return base64.StdEncoding.EncodeToString(pub)
}
