package manifest

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		return nil, fleet.Invalid("recovery-key", "invalid recovery key: the PEM block is not a PKCS #8 Ed25519 key; %s", hint)
	}
	if pub, _ := key.Public().(ed25519.PublicKey); want != nil && !pub.Equal(ed25519.PublicKey(want)) {
		return nil, fleet.NewError(fleet.ErrDenied, "recovery-key", "recovery key %s belongs to another cluster; expected key %s: %s", KeyID(pub), KeyID(want), hint)
	}
	return key, nil
}
