package keyring

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

const (
	kekPrefix = "edgefleet-kek-v1:"
	// maxKEKs is the maximum number of keys in a file: the active key and its predecessors during a rotation.
	maxKEKs = 4
	// maxKEKFile limits the bytes read from a file, which may not be a KEK file at all.
	maxKEKFile = maxKEKs * 128
)

// KEK is a cluster's key-encryption key. It encrypts every secret in the replicated state with AES-256-GCM and a random
// 96-bit nonce. A cluster encrypts far fewer than the 2^32 secrets at which random nonces become unsafe. During a
// rotation a KEK contains several keys. All of them decrypt, and only the active key encrypts.
type KEK struct {
	keys []kekKey
	// activeName returns the name of the key that encrypts. If it is nil, the first key is used.
	activeName func() string
}

type kekKey struct {
	// name identifies the key in ciphertexts. It is derived from a digest of the key.
	name string
	key  [keySize]byte
}

var _ Sealer = (*KEK)(nil)

// NewKEK generates a random KEK.
func NewKEK() (*KEK, error) {
	var key [keySize]byte
	if _, err := rand.Read(key[:]); err != nil {
		return nil, fmt.Errorf("generate key-encryption key: %w", err)
	}
	return &KEK{keys: []kekKey{newKEKKey(key)}}, nil
}

func newKEKKey(key [keySize]byte) kekKey {
	sum := sha256.Sum256([]byte(encode("edgefleet kek name", key[:])))
	return kekKey{"kek-" + hex.EncodeToString(sum[:8]), key}
}

// ParseKEK parses the format that Save writes: one key per line, newest last.
func ParseKEK(b []byte) (*KEK, error) {
	if len(b) > maxKEKFile {
		return nil, fleet.Invalid("kek", "the file is larger than %d bytes, so it is not a key-encryption key", maxKEKFile)
	}
	k := &KEK{}
	for line := range strings.Lines(strings.TrimSpace(string(b)) + "\n") {
		text, ok := strings.CutPrefix(strings.TrimSpace(line), kekPrefix)
		if !ok {
			return nil, fleet.Invalid("kek",
				"each line of a key-encryption key file must start with %s: use the file that `controlplane init` wrote",
				kekPrefix)
		}
		b, err := base64.StdEncoding.Strict().DecodeString(text)
		if err != nil || len(b) != keySize {
			// Omit the decoder's error, which could quote key material.
			return nil, fleet.Invalid("kek",
				"the text after %s is not %d base64-encoded bytes: the file is truncated or was edited; restore it from escrow",
				kekPrefix, keySize)
		}
		key := newKEKKey([keySize]byte(b))
		if slices.Contains(k.Names(), key.name) || len(k.keys) == maxKEKs {
			return nil, fleet.Invalid("kek", "the file must contain at most %d key-encryption keys and no duplicates",
				maxKEKs)
		}
		k.keys = append(k.keys, key)
	}
	return k, nil
}

// Names returns the names of the keys, newest last.
func (k *KEK) Names() []string {
	out := make([]string, len(k.keys))
	for i, key := range k.keys {
		out[i] = key.name
	}
	return out
}

// Use sets the function that returns the name of the active key. Seal calls the function each time. An empty name
// selects the first key.
func (k *KEK) Use(activeName func() string) { k.activeName = activeName }

// With returns a Sealer that has the same keys and encrypts with the named key.
func (k *KEK) With(name string) Sealer { return &KEK{k.keys, func() string { return name }} }

// find returns the named key, or the first key if name is empty.
func (k *KEK) find(name string) (kekKey, bool) {
	if name == "" && len(k.keys) > 0 {
		return k.keys[0], true
	}
	i := slices.IndexFunc(k.keys, func(key kekKey) bool { return key.name == name })
	if i < 0 {
		return kekKey{}, false
	}
	return k.keys[i], true
}

// LoadKEK reads a KEK from a file, which must be accessible only to its owner.
func LoadKEK(path string) (*KEK, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("load key-encryption key: %w", err)
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("load key-encryption key: %w", err)
	}
	if !info.Mode().IsRegular() {
		return nil, fleet.Invalid("kek", "%s is not a regular file", path)
	}
	if perm := info.Mode().Perm(); perm&forbiddenPerm(path) != 0 {
		return nil, fleet.Invalid("kek",
			"%s is accessible to other users (mode %#o): run chmod 600 %s, and create a new key if they may have read it",
			path, perm, path)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxKEKFile+1))
	if err != nil {
		return nil, fmt.Errorf("load key-encryption key: %w", err)
	}
	k, err := ParseKEK(b)
	if err != nil {
		return nil, fmt.Errorf("load %s: %w", path, err)
	}
	return k, nil
}

// forbiddenPerm returns the permission bits that a KEK file must not have. systemd grants access to credentials with an
// ACL whose mask appears as group permission, so group read is allowed in the credentials directory.
func forbiddenPerm(path string) fs.FileMode {
	if dir := os.Getenv("CREDENTIALS_DIRECTORY"); dir != "" && filepath.Dir(path) == filepath.Clean(dir) {
		return 0o037
	}
	return 0o077
}

// Save writes the KEK to a new file with mode 0600 and syncs it. It never overwrites a file, because losing a KEK makes
// every backup unusable.
func (k *KEK) Save(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return fleet.NewError(fleet.ErrConflict, "kek",
			"%s already exists and a key-encryption key is never overwritten: move the file if it is no longer needed", path)
	}
	if err != nil {
		return fmt.Errorf("save key-encryption key: %w", err)
	}
	_, err = f.WriteString(k.marshal())
	err = errors.Join(err, f.Sync(), f.Close())
	if err == nil {
		err = atomicfile.SyncDir(filepath.Dir(path))
	}
	if err != nil {
		return fmt.Errorf("save key-encryption key: %w", errors.Join(err, os.Remove(path)))
	}
	return nil
}

func (k *KEK) marshal() string {
	var lines strings.Builder
	for _, key := range k.keys {
		lines.WriteString(kekPrefix + base64.StdEncoding.EncodeToString(key.key[:]) + "\n")
	}
	return lines.String()
}

// Seal encrypts plaintext with the active key and a random nonce.
func (k *KEK) Seal(plaintext, aad []byte) (fleet.Sealed, error) {
	name := ""
	if k.activeName != nil {
		name = k.activeName()
	}
	key, ok := k.find(name)
	if !ok {
		return fleet.Sealed{}, fleet.NewError(fleet.ErrSealed, "kek_file",
			"this member lacks the cluster's active key-encryption key %s: copy kek_file from another member and "+
				"restart this member", name)
	}
	aead, err := newGCM(key.key[:])
	if err != nil {
		return fleet.Sealed{}, fmt.Errorf("encrypt secret: %w", err)
	}
	nonce := make([]byte, gcmNonceSize)
	if _, err := rand.Read(nonce); err != nil {
		return fleet.Sealed{}, fmt.Errorf("encrypt secret: %w", err)
	}
	return fleet.Sealed{Key: key.name, Nonce: nonce, Ciphertext: aead.Seal(nil, nonce, plaintext, aad)}, nil
}

// Open decrypts the output of Seal, given the same aad.
func (k *KEK) Open(s fleet.Sealed, aad []byte) ([]byte, error) {
	key, ok := k.find(s.Key)
	if !ok || s.Key == "" {
		return nil, fleet.NewError(fleet.ErrCorrupt, "sealed",
			"the secret is encrypted with key %q, but the available keys are %q", s.Key, k.Names())
	}
	if err := checkSealed(s, key.name, gcmNonceSize); err != nil {
		return nil, err
	}
	return open(key.key[:], s.Nonce, key.name, s, aad)
}

// String returns a placeholder without key material, so it is safe to log.
func (KEK) String() string { return "key-encryption key (hidden)" }

// GoString is like String, for the %#v verb.
func (k KEK) GoString() string { return k.String() }

// AddKEK appends a new key to the file at path. The key can decrypt immediately, and encrypts once the cluster
// activates it.
func AddKEK(path string) (*KEK, error) {
	k, err := LoadKEK(path)
	if err != nil {
		return nil, err
	}
	if len(k.keys) == maxKEKs {
		return nil, fleet.NewError(fleet.ErrConflict, "kek",
			"%s already contains %d keys: finish the previous rotation with 'fleetctl cluster kek rotate' and drop "+
				"the unused keys", path, maxKEKs)
	}
	fresh, err := NewKEK()
	if err != nil {
		return nil, err
	}
	k.keys = append(k.keys, fresh.keys...)
	return k, k.replace(path)
}

// DropKEK removes the named key from the file at path. The newest key cannot be removed.
func DropKEK(path, name string) (*KEK, error) {
	k, err := LoadKEK(path)
	if err != nil {
		return nil, err
	}
	names := k.Names()
	i := slices.Index(names, name)
	switch i {
	case -1:
		return nil, fleet.NewError(fleet.ErrNotFound, "kek", "%s does not contain key %s: its keys are %q", path, name, names)
	case len(names) - 1:
		return nil, fleet.NewError(fleet.ErrConflict, "kek", "%s is the newest key in %s and cannot be dropped", name, path)
	}
	k.keys = slices.Delete(k.keys, i, i+1)
	return k, k.replace(path)
}

// replace atomically rewrites the file at path.
func (k *KEK) replace(path string) error {
	next := path + ".new"
	if err := os.Remove(next); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("replace key-encryption key: %w", err)
	}
	if err := k.Save(next); err != nil {
		return err
	}
	if err := atomicfile.Rename(next, path); err != nil {
		return fmt.Errorf("replace key-encryption key: %w", err)
	}
	return nil
}
