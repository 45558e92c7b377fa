package keyring

import (
	"crypto/hpke"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

// kem returns X-Wing, the hybrid of X25519 and ML-KEM-768. An envelope stays confidential as long as either algorithm
// is unbroken. ML-KEM protects recorded envelopes against a future quantum computer.
func kem() hpke.KEM { return hpke.MLKEM768X25519() }

// NewHPKEKey generates a node's HPKE key pair. The private key is the 32-byte seed.
func NewHPKEKey() (private, public []byte, err error) {
	k, err := kem().GenerateKey()
	if err != nil {
		return nil, nil, fmt.Errorf("generate HPKE key: %w", err)
	}
	if private, err = k.Bytes(); err != nil {
		return nil, nil, fmt.Errorf("generate HPKE key: %w", err)
	}
	return private, k.PublicKey().Bytes(), nil
}

// ValidateHPKEKey returns an error unless public, as sent by an enrolling node, is a key that SealTo accepts.
func ValidateHPKEKey(public []byte) error {
	if _, err := kem().NewPublicKey(public); err != nil {
		return fleet.Invalid("hpke", "the node's HPKE key of %d bytes is not an X25519+ML-KEM-768 public key", len(public))
	}
	return nil
}

// SealTo encrypts the group key to a node's public key (RFC 9180, base mode). The envelope is not secret. It is bound
// to the node, group and epoch.
func (g GroupKey) SealTo(node fleet.NodeID, public []byte) (fleet.KeyEnvelope, error) {
	if g.key == [keySize]byte{} {
		return fleet.KeyEnvelope{}, fleet.NewError(fleet.ErrSealed, "group",
			"the key of group %s is not set: derive it from the master secret first", g.Group)
	}
	if err := ValidateHPKEKey(public); err != nil {
		return fleet.KeyEnvelope{}, err
	}
	pub, err := kem().NewPublicKey(public)
	if err != nil {
		return fleet.KeyEnvelope{}, fmt.Errorf("encrypt group key for node %s: %w", node, err)
	}
	enc, sender, err := hpke.NewSender(pub, hpke.HKDFSHA256(), hpke.AES256GCM(), envelopeInfo(node, g.Group, g.Epoch))
	if err != nil {
		return fleet.KeyEnvelope{}, fmt.Errorf("encrypt group key for node %s: %w", node, err)
	}
	ciphertext, err := sender.Seal(nil, g.key[:])
	if err != nil {
		return fleet.KeyEnvelope{}, fmt.Errorf("encrypt group key for node %s: %w", node, err)
	}
	return fleet.KeyEnvelope{Group: g.Group, Epoch: g.Epoch, Enc: enc, Ciphertext: ciphertext}, nil
}

// OpenEnvelope decrypts the group key from an envelope addressed to node. It returns fleet.ErrCorrupt if decryption
// fails.
//
// HPKE base mode does not authenticate the sender. The caller must rely on the connection or signature that delivered
// the envelope.
func OpenEnvelope(e fleet.KeyEnvelope, node fleet.NodeID, private []byte) (GroupKey, error) {
	priv, err := kem().NewPrivateKey(private)
	if err != nil {
		return GroupKey{}, fleet.Invalid("hpke", "the node's HPKE key is corrupt: enroll the node again")
	}
	if err := fleet.ValidateID("group", e.Group); err != nil {
		return GroupKey{}, err
	}
	errDecrypt := fleet.NewError(fleet.ErrCorrupt, "envelope",
		"cannot decrypt the key of group %s, epoch %d: it was encrypted for another node or key, or was modified",
		e.Group, e.Epoch)
	r, err := hpke.NewRecipient(e.Enc, priv, hpke.HKDFSHA256(), hpke.AES256GCM(), envelopeInfo(node, e.Group, e.Epoch))
	if err != nil {
		return GroupKey{}, errDecrypt
	}
	key, err := r.Open(nil, e.Ciphertext)
	if err != nil || len(key) != keySize {
		return GroupKey{}, errDecrypt
	}
	g := GroupKey{Group: e.Group, Epoch: e.Epoch}
	copy(g.key[:], key)
	return g, nil
}

func envelopeInfo(node fleet.NodeID, group fleet.GroupName, epoch uint64) []byte {
	return []byte(encode("edgefleet group key", []byte(node), []byte(group), encodeUint64(epoch)))
}
