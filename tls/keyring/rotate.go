package keyring

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// AddKEK appends a new key to the file at path. The key can decrypt immediately, and encrypts once the cluster
// activates it.
func AddKEK(path string) (*KEK, error) {
	k, err := LoadKEK(path)
	if err != nil {
		return nil, err
	}
	if len(k.keys) == maxKEKs {
		return nil, fleet.NewError(fleet.ErrConflict, "kek", "%s already contains %d keys: finish the previous rotation with 'fleetctl cluster kek rotate' and drop the unused keys", path, maxKEKs)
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
	if err := os.Rename(next, path); err != nil {
		return fmt.Errorf("replace key-encryption key: %w", err)
	}
	return syncDir(filepath.Dir(path))
}
