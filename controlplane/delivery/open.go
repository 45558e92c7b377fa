package delivery

import (
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Decrypt returns the receiver of an integration with its secret decrypted.
func Decrypt(v *state.View, sealer keyring.Sealer, i fleet.IntegrationRecord) (Receiver, error) {
	plain, err := sealer.Open(i.Secret, keyring.IntegrationAAD(i.Integration))
	if err != nil {
		return Receiver{}, fmt.Errorf("decrypt secret of integration %s: %w", i.ID, err)
	}
	defer clear(plain)
	var secret fleet.IntegrationSecret
	if err := fleet.DecodeStrict(plain, &secret); err != nil {
		return Receiver{}, fleet.NewError(fleet.ErrCorrupt, "secret", "the secret of integration %s is corrupt: set its URL again", i.ID)
	}
	return NewReceiver(v, i.Integration, secret), nil
}

// Encrypt encrypts the secret of an integration.
func Encrypt(sealer keyring.Sealer, i fleet.Integration, secret fleet.IntegrationSecret) (fleet.Sealed, error) {
	plain, err := json.Marshal(secret)
	if err != nil {
		return fleet.Sealed{}, fmt.Errorf("encode secret of integration %s: %w", i.ID, err)
	}
	defer clear(plain)
	if len(plain) > fleet.MaxIntegrationSecretBytes {
		return fleet.Sealed{}, fleet.NewError(fleet.ErrTooLarge, "headers", "the URL, headers and keys total %d bytes; the limit is %d", len(plain), fleet.MaxIntegrationSecretBytes)
	}
	return sealer.Seal(plain, keyring.IntegrationAAD(i))
}

// NewReceiver returns the receiver of an integration with the tenant's current address restrictions.
func NewReceiver(v *state.View, i fleet.Integration, secret fleet.IntegrationSecret) Receiver {
	t, _ := v.Tenant(i.Tenant)
	r := Receiver{Tenant: i.Tenant, Spec: i.Spec, Secret: secret, Allowed: t.Spec.AllowedTargets}
	for _, n := range v.Nodes() {
		if n.Identity.RevokedAt.IsZero() {
			r.EdgeAddrs = append(r.EdgeAddrs, n.Spec.Addresses...)
		}
	}
	return r
}
