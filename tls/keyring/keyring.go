// Package keyring encrypts secrets. The key-encryption key (KEK) encrypts the secrets in the replicated state. A group
// key, derived per node group and epoch, encrypts the secrets that nodes receive. HPKE envelopes deliver the group key
// to each node.
//
// The package defines ciphertext formats and key derivation using only standard library cryptography. It persists
// nothing except the KEK file, leaves rotation scheduling to its callers, and never logs. A member without a KEK has no
// Sealer, and callers return fleet.ErrSealed.
package keyring

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// keySize is the size of all symmetric keys (AES-256), in bytes.
	keySize = 32
	// gcmNonceSize is the AES-GCM nonce size, in bytes.
	gcmNonceSize = 12
)

// Sealer encrypts secrets before they are proposed to the replicated state. KEK is the file-based implementation. The
// interface leaves room for a key management service.
type Sealer interface {
	// Seal encrypts plaintext and binds it to aad, which is not stored.
	Seal(plaintext, aad []byte) (fleet.Sealed, error)
	// Open decrypts s. It returns fleet.ErrCorrupt unless s was encrypted with this key and the same aad.
	Open(s fleet.Sealed, aad []byte) ([]byte, error)
}

// CertKeyAAD returns the additional authenticated data (AAD) for a certificate's private key. It binds the ciphertext
// to the tenant, host, public key and generation.
func CertKeyAAD(tenant fleet.TenantID, host fleet.HostName, spki string, generation uint64) []byte {
	return []byte(encode("edgefleet certificate key", []byte(tenant), []byte(host), []byte(spki), encodeUint64(generation)))
}

// OriginKeyAAD returns the AAD for the private key of a client certificate that nodes present to an origin.
func OriginKeyAAD(c fleet.OriginCert) []byte {
	return []byte(encode("edgefleet origin key", []byte(c.Tenant), []byte(c.Host), []byte(c.Origin), []byte(c.SPKI),
		encodeUint64(c.Generation)))
}

// IntegrationAAD returns the AAD for an integration's address, headers and keys.
func IntegrationAAD(i fleet.Integration) []byte {
	return []byte(encode("edgefleet integration", []byte(i.Tenant), []byte(i.ID), encodeUint64(i.Generation)))
}

// SecretAAD returns the AAD for a cluster secret.
func SecretAAD(cluster fleet.ClusterID, name fleet.SecretName) []byte {
	return []byte(encode("edgefleet secret", []byte(cluster), []byte(name)))
}

// SnapshotAAD returns the AAD for the encrypted digest that authenticates a snapshot of the cluster.
func SnapshotAAD(cluster fleet.ClusterID) []byte {
	return []byte(encode("edgefleet snapshot", []byte(cluster)))
}

// StorageAAD returns the AAD for a value in certmagic storage.
func StorageAAD(key string) []byte { return []byte("edgefleet acme storage\x00" + key) }

// encode concatenates purpose and parts with length prefixes, so distinct inputs have distinct encodings.
func encode(purpose string, parts ...[]byte) string {
	b := binary.BigEndian.AppendUint64(nil, uint64(len(purpose)))
	b = append(b, purpose...)
	for _, p := range parts {
		b = binary.BigEndian.AppendUint64(b, uint64(len(p)))
		b = append(b, p...)
	}
	return string(b)
}

func encodeUint64(n uint64) []byte {
	return binary.BigEndian.AppendUint64(nil, n)
}

func newGCM(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// open decrypts s with key and nonce. name identifies the key in errors.
func open(key, nonce []byte, name string, s fleet.Sealed, aad []byte) ([]byte, error) {
	aead, err := newGCM(key)
	if err != nil {
		return nil, fmt.Errorf("decrypt secret: %w", err)
	}
	plaintext, err := aead.Open(nil, nonce, s.Ciphertext, aad)
	if err != nil {
		return nil, fleet.NewError(fleet.ErrCorrupt, "sealed",
			"cannot decrypt the secret with %s: it was encrypted with a different key of that name, belongs to "+
				"another object, or was modified", name)
	}
	return plaintext, nil
}

// checkSealed rejects a secret that names a different key or has a nonce size that would make cipher.AEAD panic.
func checkSealed(s fleet.Sealed, name string, nonceSize int) error {
	if s.Key != name {
		return fleet.NewError(fleet.ErrCorrupt, "sealed", "the secret is encrypted with key %q, not with key %q", s.Key, name)
	}
	if len(s.Nonce) != nonceSize {
		return fleet.NewError(fleet.ErrCorrupt, "sealed", "the encrypted secret has a nonce of %d bytes, expected %d",
			len(s.Nonce), nonceSize)
	}
	return nil
}
