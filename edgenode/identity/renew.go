package identity

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/edgefleet/edgefleet/tls/mtls"
)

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
