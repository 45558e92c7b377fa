// Package certstore implements certmagic.Storage over a key-value store in the replicated state. It stores the ACME
// client's data, chiefly the CA account and its key. Certificates are separate objects in the replicated state and are
// not stored here.
//
// Values are encrypted with the key-encryption key (KEK) and bound to their storage key. The store, its log, snapshots
// and backups contain only ciphertext, and a value that is moved to another key fails to decrypt. On a member without
// the KEK, storing or reading a value returns fleet.ErrSealed. If the store is unavailable (no quorum), its error is
// returned and the ACME attempt fails.
//
// Locks are leases in the same store. A holder retains its lock across leader changes until its context is done. The
// locks of a crashed member are freed when their leases expire.
package certstore

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Size limits. An account with its key takes less than 4 KiB.
const (
	// MaxKeyBytes is the maximum length of a key.
	MaxKeyBytes = 512
	// MaxValueBytes is the maximum size of a value before encryption.
	MaxValueBytes = 64 << 10
)

// KV is a key-value store whose keys are slash-separated paths. It must be safe for concurrent use.
type KV interface {
	// Get returns the value and its modification time. ok is false if the key does not exist.
	Get(ctx context.Context, key string) (value []byte, modified time.Time, ok bool, err error)
	// Put stores value durably before it returns.
	Put(ctx context.Context, key string, value []byte) error
	// Delete removes key durably. Deleting a missing key is not an error.
	Delete(ctx context.Context, key string) error
	// List returns the keys that begin with prefix, in any order.
	List(ctx context.Context, prefix string) ([]string, error)
}

// Backend provides the storage and locks of a Store.
type Backend interface {
	KV
	Locks
}

// Store implements certmagic.Storage.
type Store struct {
	kv     Backend
	sealer keyring.Sealer
	locks  locks
}

var _ certmagic.Storage = (*Store)(nil)

// New returns a Store over kv. If sealer is nil, values cannot be stored or loaded.
func New(kv Backend, sealer keyring.Sealer) *Store {
	return &Store{kv: kv, sealer: sealer, locks: locks{held: map[string]*heldLock{}}}
}

// Store encrypts value and stores it at key.
func (s *Store) Store(ctx context.Context, key string, value []byte) error {
	key, err := cleanKey(key)
	if err != nil {
		return err
	}
	if len(value) > MaxValueBytes {
		return fleet.NewError(fleet.ErrTooLarge, "value", "acme storage: %s has %d bytes; the limit is %d", key,
			len(value), MaxValueBytes)
	}
	if s.sealer == nil {
		return errSealed(key)
	}
	sealed, err := s.sealer.Seal(value, keyring.StorageAAD(key))
	if err != nil {
		return fmt.Errorf("encrypt %s: %w", key, err)
	}
	b, err := json.Marshal(sealed)
	if err != nil {
		return fmt.Errorf("encode %s: %w", key, err)
	}
	if err := s.kv.Put(ctx, key, b); err != nil {
		return fmt.Errorf("store %s: %w", key, err)
	}
	return nil
}

// Load returns the value at key. It returns fs.ErrNotExist if the key is missing, and fleet.ErrCorrupt if the value was
// not encrypted for this key.
func (s *Store) Load(ctx context.Context, key string) ([]byte, error) {
	value, _, err := s.load(ctx, key)
	return value, err
}

func (s *Store) load(ctx context.Context, key string) ([]byte, time.Time, error) {
	key, err := cleanKey(key)
	if err != nil {
		return nil, time.Time{}, err
	}
	b, modified, ok, err := s.kv.Get(ctx, key)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("load %s: %w", key, err)
	}
	if !ok {
		return nil, time.Time{}, &fs.PathError{Op: "load", Path: key, Err: fs.ErrNotExist}
	}
	if s.sealer == nil {
		return nil, time.Time{}, errSealed(key)
	}
	var sealed fleet.Sealed
	if err := fleet.DecodeStrict(b, &sealed); err != nil {
		return nil, time.Time{}, fleet.NewError(fleet.ErrCorrupt, "value",
			"acme storage: %s is not an encrypted value: %v", key, err)
	}
	value, err := s.sealer.Open(sealed, keyring.StorageAAD(key))
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("decrypt %s: %w", key, err)
	}
	return value, modified, nil
}

// Delete removes key and everything below it.
func (s *Store) Delete(ctx context.Context, key string) error {
	key, err := cleanKey(key)
	if err != nil {
		return err
	}
	children, err := s.kv.List(ctx, key+"/")
	if err != nil {
		return fmt.Errorf("delete %s: %w", key, err)
	}
	for _, k := range append(children, key) {
		if err := s.kv.Delete(ctx, k); err != nil {
			return fmt.Errorf("delete %s: %w", k, err)
		}
	}
	return nil
}

// Exists reports whether there is a value at key or below it. It returns false if the backend fails.
func (s *Store) Exists(ctx context.Context, key string) bool {
	key, err := cleanKey(key)
	if err != nil {
		return false
	}
	if _, _, ok, err := s.kv.Get(ctx, key); err != nil || ok {
		return err == nil
	}
	children, err := s.kv.List(ctx, key+"/")
	return err == nil && len(children) > 0
}

// List returns the sorted children of dir. If recursive is set, it returns all descendants, including directories. It
// returns fs.ErrNotExist if there are none.
func (s *Store) List(ctx context.Context, dir string, recursive bool) ([]string, error) {
	dir, err := cleanKey(dir)
	if err != nil {
		return nil, err
	}
	prefix := dir + "/"
	if dir == "." {
		prefix = ""
	}
	keys, err := s.kv.List(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	if len(keys) == 0 {
		return nil, &fs.PathError{Op: "list", Path: dir, Err: fs.ErrNotExist}
	}
	var out []string
	for _, k := range keys {
		parts := strings.Split(strings.TrimPrefix(k, prefix), "/")
		depth := len(parts)
		if !recursive {
			depth = 1
		}
		for i := 1; i <= depth; i++ {
			out = append(out, prefix+strings.Join(parts[:i], "/"))
		}
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// Stat returns information about the value or directory at key.
func (s *Store) Stat(ctx context.Context, key string) (certmagic.KeyInfo, error) {
	key, err := cleanKey(key)
	if err != nil {
		return certmagic.KeyInfo{}, err
	}
	if _, _, ok, err := s.kv.Get(ctx, key); err == nil && !ok && s.Exists(ctx, key) {
		return certmagic.KeyInfo{Key: key}, nil
	}
	value, modified, err := s.load(ctx, key)
	if err != nil {
		return certmagic.KeyInfo{}, err
	}
	return certmagic.KeyInfo{Key: key, Modified: modified, Size: int64(len(value)), IsTerminal: true}, nil
}

// cleanKey returns the canonical form of key, which cannot escape the store's namespace.
func cleanKey(key string) (string, error) {
	c := strings.TrimPrefix(path.Clean("/"+key), "/")
	if c == "" {
		c = "."
	}
	if len(c) > MaxKeyBytes {
		return "", fleet.NewError(fleet.ErrTooLarge, "key", "acme storage: key of %d bytes; the limit is %d",
			len(c), MaxKeyBytes)
	}
	return c, nil
}

func errSealed(key string) error {
	return fleet.NewError(fleet.ErrSealed, "value",
		"acme storage: %s needs the key-encryption key, which this member does not have: install it and restart", key)
}
