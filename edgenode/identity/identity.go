// Package identity stores a node's identity and trust anchors in a directory that the supervisor writes and the worker
// reads.
//
// The directory (mode 0700) contains node.crt, node.key, hpke.key and trust.json (mode 0600), plus the keys of any
// enrollment or renewal in progress. The package makes no network calls; package supervisor performs enrollment and
// renewal. If a renewed file is unreadable, the last valid identity stays in use.
package identity

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

const (
	certFile  = "node.crt"
	keyFile   = "node.key"
	hpkeFile  = "hpke.key"
	trustFile = "trust.json"
	// enrollFile stores the keys of an unfinished enrollment, so a retry uses the same keys.
	enrollFile = "enroll.key"
)

// maxFile is the maximum size of each file, in bytes.
const maxFile = 1 << 20

// Identity is the identity of an enrolled node.
type Identity struct {
	// Trust is the enrollment response without the certificate.
	Trust fleet.EnrollResponse
	// Source provides the node certificate, which is renewed while the node runs.
	Source *mtls.Source
	// HPKE is the private key that decrypts key envelopes.
	HPKE []byte
	// Members and API verify the members' NATS and API servers.
	Members, API *x509.CertPool
	// ManifestKeys verify manifest signatures.
	ManifestKeys []ed25519.PublicKey
}

// Open loads the identity in dir. It returns fs.ErrNotExist if the node is not enrolled.
func Open(dir string) (*Identity, error) {
	b, err := os.ReadFile(filepath.Join(dir, trustFile))
	if err != nil {
		return nil, fmt.Errorf("open identity: %w", err)
	}
	var id Identity
	if err := json.Unmarshal(b, &id.Trust); err != nil {
		return nil, errCorrupt(dir, trustFile, err)
	}
	if id.HPKE, err = os.ReadFile(filepath.Join(dir, hpkeFile)); err != nil {
		return nil, errCorrupt(dir, hpkeFile, err)
	}
	if id.Source, err = mtls.OpenSource(filepath.Join(dir, certFile), filepath.Join(dir, keyFile)); err != nil {
		return nil, errCorrupt(dir, certFile, err)
	}
	if err := id.parseTrust(); err != nil {
		return nil, errCorrupt(dir, trustFile, err)
	}
	return &id, nil
}

// parseTrust validates id.Trust and decodes its CAs and keys.
func (id *Identity) parseTrust() error {
	t := id.Trust
	if err := errors.Join(fleet.ValidateID("node", t.Node), fleet.ValidateID("group", t.Group),
		fleet.ValidateID("cluster", t.Cluster)); err != nil {
		return err
	}
	var err error
	if id.Members, err = mtls.PoolFromPEM([]byte(t.MemberCA)); err != nil {
		return fmt.Errorf("member CA: %w", err)
	}
	if id.API, err = mtls.PoolFromPEM([]byte(t.APICA)); err != nil {
		return fmt.Errorf("API CA: %w", err)
	}
	for _, k := range t.ManifestKeys {
		if len(k) != ed25519.PublicKeySize {
			return fleet.Invalid("manifest_keys", "invalid manifest key length: %d bytes", len(k))
		}
		id.ManifestKeys = append(id.ManifestKeys, ed25519.PublicKey(k))
	}
	if len(id.ManifestKeys) == 0 {
		return fleet.Invalid("manifest_keys", "no manifest verification key")
	}
	return nil
}

func errCorrupt(dir, file string, err error) error {
	return fleet.NewError(fleet.ErrCorrupt, "identity",
		"%s is corrupt: %v; restore it, or remove %s and enroll again with a new join token",
		filepath.Join(dir, file), err, dir)
}

// Keys contains a node's PEM private key and its HPKE key pair.
type Keys struct {
	KeyPEM, HPKEPrivate, HPKEPublic []byte
}

// NewKeys generates and persists the keys for enrollment. If an earlier attempt did not finish, it returns that
// attempt's keys, so a retry after a lost response is idempotent.
func NewKeys(dir string) (Keys, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return Keys{}, fmt.Errorf("create identity directory: %w", err)
	}
	var stored Keys
	b, err := os.ReadFile(filepath.Join(dir, enrollFile))
	if err == nil && json.Unmarshal(b, &stored) == nil && keyring.ValidateHPKEKey(stored.HPKEPublic) == nil {
		return stored, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Keys{}, fmt.Errorf("read enrollment keys: %w", err)
	}
	key, err := mtls.NewKey()
	if err != nil {
		return Keys{}, err
	}
	var k Keys
	if k.KeyPEM, err = mtls.EncodeKey(key); err != nil {
		return Keys{}, err
	}
	if k.HPKEPrivate, k.HPKEPublic, err = keyring.NewHPKEKey(); err != nil {
		return Keys{}, err
	}
	if b, err = json.Marshal(k); err != nil {
		return Keys{}, fmt.Errorf("encode enrollment keys: %w", err)
	}
	return k, writeFile(dir, enrollFile, b)
}

// Save stores a new identity. The trust file is written last, because its presence marks the node as enrolled.
func Save(dir string, k Keys, r fleet.EnrollResponse) error {
	if err := writeFile(dir, hpkeFile, k.HPKEPrivate); err != nil {
		return err
	}
	if err := Renew(dir, k.KeyPEM, r); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dir, enrollFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove enrollment keys: %w", err)
	}
	return nil
}

// Renew replaces the certificate, its key and the trust file. It preserves the incarnation, manifest keys and recovery
// key that were pinned at enrollment. A renewal response cannot change the manifest keys; only a statement signed by
// the recovery key can.
func Renew(dir string, keyPEM []byte, r fleet.EnrollResponse) error {
	if b, err := os.ReadFile(filepath.Join(dir, trustFile)); err == nil {
		var pinned fleet.EnrollResponse
		if json.Unmarshal(b, &pinned) == nil && len(pinned.RecoveryKey) > 0 {
			r.Incarnation, r.ManifestKeys, r.RecoveryKey = pinned.Incarnation, pinned.ManifestKeys, pinned.RecoveryKey
		}
	}
	check := Identity{Trust: r}
	if err := check.parseTrust(); err != nil {
		return fmt.Errorf("invalid control plane response: %w", err)
	}
	if err := mtls.WriteIdentity(filepath.Join(dir, certFile), filepath.Join(dir, keyFile), []byte(r.Certificate),
		keyPEM); err != nil {
		return err
	}
	r.Certificate = ""
	b, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return fmt.Errorf("encode trust: %w", err)
	}
	return errors.Join(writeFile(dir, trustFile, b), removeNextKey(dir))
}

// writeFile atomically replaces a file, using mode 0600.
func writeFile(dir, name string, b []byte) error {
	if len(b) > maxFile {
		return fleet.NewError(fleet.ErrTooLarge, name, "%s would have %d bytes; the limit is %d", name, len(b), maxFile)
	}
	if err := atomicfile.Write(filepath.Join(dir, name), b, 0o600); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// nextKeyFile stores the key of an unfinished renewal. It is written before the request is sent, so a retry uses the
// same key. A different key would look like a cloned node to the control plane.
const nextKeyFile = "next.key"

// NextKey returns the PEM private key for the next renewal. It reuses the key of an unfinished attempt or generates a
// new key.
func NextKey(dir string) ([]byte, error) {
	path := filepath.Join(dir, nextKeyFile)
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read renewal key: %w", err)
	}
	if err == nil && isUnusedKey(dir, b) {
		return b, nil
	}
	key, err := mtls.NewKey()
	if err != nil {
		return nil, err
	}
	if b, err = mtls.EncodeKey(key); err != nil {
		return nil, err
	}
	return b, writeFile(dir, nextKeyFile, b)
}

// isUnusedKey reports whether b is a valid key that differs from the current key. The two are equal if a renewal was
// interrupted just before its cleanup.
func isUnusedKey(dir string, b []byte) bool {
	current, err := os.ReadFile(filepath.Join(dir, keyFile))
	if err != nil || bytes.Equal(b, current) {
		return false
	}
	_, err = mtls.ParseKey(b)
	return err == nil
}

// removeNextKey removes the key file of a completed renewal.
func removeNextKey(dir string) error {
	if err := os.Remove(filepath.Join(dir, nextKeyFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove renewal key: %w", err)
	}
	return nil
}
