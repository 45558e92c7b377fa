package keyring

import (
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// GroupKey encrypts the secrets that all nodes of a group receive during one epoch.
type GroupKey struct {
	// Group and Epoch identify the key. Both are inputs to its derivation.
	Group fleet.GroupName
	Epoch uint64

	key [keySize]byte
}

const (
	// minMasterSize is the minimum size of the master secret, in bytes.
	minMasterSize = 32
	// saltSize is the size of the salt that is stored in the Nonce field of a secret encrypted with a group key.
	saltSize = 32
)

// DeriveGroupKey derives the key for a group and epoch from the cluster's master secret with HKDF-SHA256. Every member
// that can decrypt the master secret derives the same key, so group keys are never stored.
func DeriveGroupKey(master []byte, group fleet.GroupName, epoch uint64) (GroupKey, error) {
	if len(master) < minMasterSize {
		return GroupKey{}, fleet.Invalid("master", "the group master secret is %d bytes; the minimum is %d",
			len(master), minMasterSize)
	}
	if err := fleet.ValidateID("group", group); err != nil {
		return GroupKey{}, err
	}
	info := encode("edgefleet group key", []byte(group), encodeUint64(epoch))
	key, err := hkdf.Key(sha256.New, master, nil, info, keySize)
	if err != nil {
		return GroupKey{}, fmt.Errorf("derive group key: %w", err)
	}
	g := GroupKey{Group: group, Epoch: epoch}
	copy(g.key[:], key)
	return g, nil
}

// Seal encrypts plaintext deterministically: the same key, plaintext and aad produce the same bytes. All members
// therefore derive identical bundles and digests from the same state.
//
// AES-GCM is insecure if two messages share a key and nonce, so each message gets its own key, as in the synthetic-IV
// modes (RFC 5297, RFC 8452). HKDF, keyed with the group key, derives a 256-bit salt from aad and the SHA-256 of the
// plaintext. It then derives the message key from aad and the salt. That key is used once, with a zero nonce. Barring a
// 256-bit collision, two messages share a key only if their aad and plaintext are equal, in which case their
// ciphertexts are equal too.
//
// The salt is stored in place of the nonce, because Open cannot compute it without the plaintext. It is the output of a
// keyed PRF and reveals nothing about the plaintext. An observer learns only whether two ciphertexts contain the same
// secret for the same purpose.
func (g GroupKey) Seal(plaintext, aad []byte) (fleet.Sealed, error) {
	sum := sha256.Sum256(plaintext)
	salt, err := g.derive("edgefleet sealing salt", aad, sum[:])
	if err != nil {
		return fleet.Sealed{}, fmt.Errorf("encrypt secret: %w", err)
	}
	key, err := g.derive("edgefleet message key", aad, salt)
	if err != nil {
		return fleet.Sealed{}, fmt.Errorf("encrypt secret: %w", err)
	}
	aead, err := newGCM(key)
	if err != nil {
		return fleet.Sealed{}, fmt.Errorf("encrypt secret: %w", err)
	}
	return fleet.Sealed{
		Key: g.name(), Nonce: salt, Ciphertext: aead.Seal(nil, make([]byte, gcmNonceSize), plaintext, aad),
	}, nil
}

// Open decrypts the output of Seal. It returns fleet.ErrCorrupt unless the group, epoch and aad match.
func (g GroupKey) Open(s fleet.Sealed, aad []byte) ([]byte, error) {
	if err := checkSealed(s, g.name(), saltSize); err != nil {
		return nil, err
	}
	key, err := g.derive("edgefleet message key", aad, s.Nonce)
	if err != nil {
		return nil, fmt.Errorf("decrypt secret: %w", err)
	}
	return open(key, make([]byte, gcmNonceSize), g.name(), s, aad)
}

// derive is a PRF keyed with the group key. purpose provides domain separation.
func (g GroupKey) derive(purpose string, aad, input []byte) ([]byte, error) {
	if g.key == [keySize]byte{} {
		return nil, fleet.NewError(fleet.ErrSealed, "group",
			"the key of group %s is not set: derive it from the master secret or decrypt the node's envelope", g.Group)
	}
	return hkdf.Expand(sha256.New, g.key[:], encode(purpose, aad, input), keySize)
}

// name returns the value of fleet.Sealed.Key for secrets encrypted with g.
func (g GroupKey) name() string {
	return "group/" + string(g.Group) + "/" + strconv.FormatUint(g.Epoch, 10)
}

// String returns the key's name without the key material, so it is safe to log.
func (g GroupKey) String() string { return g.name() + " (hidden)" }

// GoString is like String, for the %#v verb.
func (g GroupKey) GoString() string { return g.String() }

// TicketPeriod is how long a session ticket key is used to issue tickets.
const TicketPeriod = 8 * time.Hour

// TicketPeriodOf returns the number of the period that contains at. Nodes agree on it without coordination.
func TicketPeriodOf(at time.Time) int64 { return at.Unix() / int64(TicketPeriod/time.Second) }

// TicketKey derives a tenant's session ticket key for a period from the group key. All nodes of a group derive the same
// key and rotate it without the control plane. The key differs between groups and tenants, and changes with the group
// key's epoch.
func (g GroupKey) TicketKey(tenant fleet.TenantID, period int64) (key [32]byte, err error) {
	b, err := g.derive("edgefleet session ticket key", []byte(tenant), encodeUint64(uint64(period)))
	copy(key[:], b)
	return key, err
}

// CountingKey derives the key with which nodes hash the values that they count. The nodes of a group can then compare
// counts without revealing the values to other parties.
func (g GroupKey) CountingKey() (key [32]byte, err error) {
	b, err := g.derive("edgefleet counting key", nil, nil)
	copy(key[:], b)
	return key, err
}
