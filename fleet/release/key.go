package release

import (
	"crypto/ed25519"
	"encoding/base64"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// EncodeKey is a release key as a file; ParseKey reads it.
func EncodeKey(key ed25519.PrivateKey) ([]byte, error) { return manifest.EncodeRecoveryKey(key) }

// ParseKey reads what EncodeKey wrote.
func ParseKey(b []byte) (ed25519.PrivateKey, error) {
	key, err := manifest.ParseRecoveryKey(b, nil)
	if err != nil {
		return nil, fleet.Invalid("key", "that is no release key: give a file that 'fleetctl ruleset key' wrote")
	}
	return key, nil
}

// Public is the public half of key as it stands in configuration files.
func Public(key ed25519.PrivateKey) string {
	pub, _ := key.Public().(ed25519.PublicKey)
	return base64.StdEncoding.EncodeToString(pub)
}
