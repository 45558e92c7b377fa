package keys

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// ReleaseKeyPrefix is the state entry prefix of the online keys, which sign the freshness of the release list. Each key
// is an encrypted entry named after its public key. Several keys may exist during a rotation.
const ReleaseKeyPrefix = "release-keys/"

// NewReleaseKey generates an online key and returns its state entry.
func (k *Keys) NewReleaseKey() (fleet.Entry, error) {
	if k == nil {
		return fleet.Entry{}, errNoKEK()
	}
	pub, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return fleet.Entry{}, fmt.Errorf("generate online key: %w", err)
	}
	e := fleet.Entry{Key: ReleaseKeyPrefix + hex.EncodeToString(pub)}
	s, err := k.Sealer.Seal(key.Seed(), keyring.StorageAAD(e.Key))
	if err != nil {
		return e, fmt.Errorf("encrypt online key: %w", err)
	}
	if e.Value, err = json.Marshal(s); err != nil {
		return e, fmt.Errorf("encode online key: %w", err)
	}
	return e, nil
}

// ReleaseKeys decrypts the online keys in entries.
func (k *Keys) ReleaseKeys(entries []fleet.Entry) ([]ed25519.PrivateKey, error) {
	if k == nil {
		return nil, errNoKEK()
	}
	var out []ed25519.PrivateKey
	for _, e := range entries {
		var s fleet.Sealed
		if err := fleet.DecodeStrict(e.Value, &s); err != nil {
			return nil, fmt.Errorf("%w: %s: %w", fleet.ErrCorrupt, e.Key, err)
		}
		seed, err := k.Sealer.Open(s, keyring.StorageAAD(e.Key))
		if err != nil {
			return nil, fmt.Errorf("decrypt online key: %w", err)
		}
		if len(seed) != ed25519.SeedSize {
			return nil, fleet.NewError(fleet.ErrCorrupt, "release-keys", "an online key has an invalid length of %d bytes", len(seed))
		}
		out = append(out, ed25519.NewKeyFromSeed(seed))
	}
	return out, nil
}

// ReleaseKey returns the public key of an online key entry.
func ReleaseKey(e fleet.Entry) (ed25519.PublicKey, error) {
	b, err := hex.DecodeString(e.Key[len(ReleaseKeyPrefix):])
	if err != nil || len(b) != ed25519.PublicKeySize {
		return nil, fleet.NewError(fleet.ErrCorrupt, "release-keys", "%q is not a valid online key name", e.Key)
	}
	return b, nil
}
