// Package keys provides a running member with the cluster's private keys, decrypted with the KEK. The encrypted forms
// are stored in the state, and package keyring manages the KEK.
//
// A member without a KEK has a nil *Keys, whose methods all return fleet.ErrSealed. Such a member votes and serves
// reads but cannot sign or encrypt.
package keys

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// caLifetime is the validity period of the cluster's CAs.
const caLifetime = 10 * 365 * 24 * time.Hour

// Keys contains the decrypted secrets of a cluster.
type Keys struct {
	// Sealer encrypts and decrypts with the KEK.
	Sealer keyring.Sealer
	// MemberCA, NodeCA and APICA issue identity and API certificates.
	MemberCA, NodeCA, APICA *mtls.CA

	manifestKey ed25519.PrivateKey
	auditKey    ed25519.PrivateKey
	groupMaster []byte
}

// Generate creates the secrets of a new cluster and returns the record with their public and encrypted parts.
func Generate(
	id fleet.ClusterID, zone fleet.HostName, sealer keyring.Sealer, recovery ed25519.PublicKey, now time.Time,
) (fleet.ClusterRecord, error) {
	rec := fleet.ClusterRecord{
		Cluster: fleet.Cluster{ID: id, Zone: zone, RecoveryKey: recovery}, Secrets: map[fleet.SecretName]fleet.Sealed{},
	}
	secrets := map[fleet.SecretName][]byte{}
	for name, pem := range map[fleet.SecretName]*string{
		fleet.SecretMemberCA: &rec.MemberCA, fleet.SecretNodeCA: &rec.NodeCA, fleet.SecretAPICA: &rec.APICA,
	} {
		ca, err := mtls.NewCA(fmt.Sprintf("%s %s", id, name), now, caLifetime)
		if err != nil {
			return rec, fmt.Errorf("generate %s: %w", name, err)
		}
		*pem, secrets[name] = string(ca.CertPEM()), ca.KeyDER()
	}
	for name, pub := range map[fleet.SecretName]*[]byte{fleet.SecretManifestKey: nil, fleet.SecretAuditKey: &rec.AuditKey} {
		p, key, err := ed25519.GenerateKey(rand.Reader)
		if err != nil {
			return rec, fmt.Errorf("generate %s: %w", name, err)
		}
		secrets[name] = key.Seed()
		if pub == nil {
			rec.ManifestKeys = [][]byte{p}
		} else {
			*pub = p
		}
	}
	master := make([]byte, 32)
	if _, err := rand.Read(master); err != nil {
		return rec, fmt.Errorf("generate group master key: %w", err)
	}
	secrets[fleet.SecretGroupMaster] = master
	for name, plain := range secrets {
		sealed, err := sealer.Seal(plain, keyring.SecretAAD(id, name))
		if err != nil {
			return rec, fmt.Errorf("encrypt %s: %w", name, err)
		}
		rec.Secrets[name] = sealed
	}
	return rec, nil
}

// Open decrypts and validates the cluster's secrets. It returns fleet.ErrDenied for a wrong KEK.
func Open(c fleet.ClusterRecord, sealer keyring.Sealer) (*Keys, error) {
	k := &Keys{Sealer: sealer}
	plain := map[fleet.SecretName][]byte{}
	for name, sealed := range c.Secrets {
		b, err := sealer.Open(sealed, keyring.SecretAAD(c.ID, name))
		if err != nil {
			return nil, fleet.NewError(fleet.ErrDenied, "kek_file",
				"the key-encryption key does not decrypt the secrets of cluster %s, which are encrypted with %s: use "+
					"the kek_file of a running member or the matching key from escrow", c.ID, sealed.Key)
		}
		plain[name] = b
	}
	for name, ca := range map[fleet.SecretName]struct {
		pem string
		to  **mtls.CA
	}{
		fleet.SecretMemberCA: {c.MemberCA, &k.MemberCA}, fleet.SecretNodeCA: {c.NodeCA, &k.NodeCA},
		fleet.SecretAPICA: {c.APICA, &k.APICA},
	} {
		loaded, err := mtls.LoadCA([]byte(ca.pem), plain[name])
		if err != nil {
			return nil, fmt.Errorf("load %s: %w", name, err)
		}
		*ca.to = loaded
	}
	seed := plain[fleet.SecretManifestKey]
	if len(seed) != ed25519.SeedSize {
		return nil, fleet.NewError(fleet.ErrCorrupt, "manifest-key",
			"the manifest key has an invalid length of %d bytes", len(seed))
	}
	k.manifestKey, k.groupMaster = ed25519.NewKeyFromSeed(seed), plain[fleet.SecretGroupMaster]
	pub, _ := k.manifestKey.Public().(ed25519.PublicKey)
	if !slices.ContainsFunc(c.ManifestKeys, func(known []byte) bool { return bytes.Equal(known, pub) }) {
		return nil, fleet.NewError(fleet.ErrCorrupt, "manifest-key",
			"the manifest key does not match any public manifest key of cluster %s", c.ID)
	}
	if seed = plain[fleet.SecretAuditKey]; len(seed) != ed25519.SeedSize {
		return nil, fleet.NewError(fleet.ErrCorrupt, "audit-key", "the audit key has an invalid length of %d bytes",
			len(seed))
	}
	k.auditKey = ed25519.NewKeyFromSeed(seed)
	if known := ed25519.PublicKey(c.AuditKey); !known.Equal(k.auditKey.Public()) {
		return nil, fleet.NewError(fleet.ErrCorrupt, "audit-key",
			"the audit key does not match the public audit key of cluster %s", c.ID)
	}
	if _, err := k.Group(fleet.DefaultGroup, 1); err != nil {
		return nil, fmt.Errorf("%w: load %s: %w", fleet.ErrCorrupt, fleet.SecretGroupMaster, err)
	}
	return k, nil
}

func errNoKEK() error {
	return fleet.NewError(fleet.ErrSealed, "kek_file",
		"this member has no key-encryption key and cannot sign or encrypt: set kek_file or use another member")
}

// Check returns fleet.ErrSealed if the member has no KEK.
func (k *Keys) Check() error {
	if k == nil {
		return errNoKEK()
	}
	return nil
}

// SignManifest signs a group's manifest. The result is identical on every member.
func (k *Keys) SignManifest(h fleet.GroupManifest) (fleet.SignedManifest, error) {
	if k == nil {
		return fleet.SignedManifest{}, errNoKEK()
	}
	return manifest.Sign(manifest.Manifest{Group: h.Group, Kind: h.Kind, Version: h.Version, Root: h.Root}, k.manifestKey)
}

// SignAssignment signs a node's release assignment. The result is identical on every member.
func (k *Keys) SignAssignment(a fleet.Assignment) (fleet.SignedAssignment, error) {
	if k == nil {
		return fleet.SignedAssignment{}, errNoKEK()
	}
	return manifest.SignAssignment(a, k.manifestKey)
}

// SignCanary signs the manifest that a group's canary node runs instead of the group's manifest.
func (k *Keys) SignCanary(h fleet.GroupManifest) (fleet.SignedManifest, error) {
	if k == nil {
		return fleet.SignedManifest{}, errNoKEK()
	}
	return manifest.Sign(manifest.Manifest{
		Node: h.Canary.Node, Kind: h.Kind, Version: h.Canary.Version, Root: h.Canary.Root,
	}, k.manifestKey)
}

// Group derives a node group's key for an epoch. See state.View.EpochKey.
func (k *Keys) Group(g fleet.GroupName, epoch uint64) (keyring.GroupKey, error) {
	if k == nil {
		return keyring.GroupKey{}, errNoKEK()
	}
	return keyring.DeriveGroupKey(k.groupMaster, g, epoch)
}

// SignAudit signs a statement about the audit chain. It returns fleet.ErrSealed without the KEK.
func (k *Keys) SignAudit(message []byte) ([]byte, error) {
	if k == nil {
		return nil, errNoKEK()
	}
	return ed25519.Sign(k.auditKey, message), nil
}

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
			return nil, fleet.NewError(fleet.ErrCorrupt, "release-keys",
				"an online key has an invalid length of %d bytes", len(seed))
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
