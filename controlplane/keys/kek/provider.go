// Package kek loads a member's key-encryption key (KEK), monitors its availability, and edits key files for a rotation.
//
// A [Provider] supplies the key. A [Source] calls the provider and lives as long as the process. A [Manager] belongs to
// one run of the member. It decrypts the cluster's secrets at startup and then polls the source. A member that starts
// without the key still votes and serves reads, and restarts its components when the key becomes available.
package kek

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Provider supplies a member's key-encryption key. It is either the file or systemd credential named by kek_file, or
// a key management service that unwraps the key.
type Provider interface {
	// Load returns the key. It is called at startup and periodically, never concurrently. A result is discarded if ctx
	// is already done. Errors must not contain key material. fleet.ErrInvalid means that the key is malformed, which is
	// fatal at startup. All other errors are retried.
	Load(ctx context.Context) (*keyring.KEK, error)
	// String describes the provider in messages, for example "kek_file /etc/edgefleet/kek".
	String() string
}

const (
	// loadTimeout limits one call to the provider.
	loadTimeout = 5 * time.Second
	// PollInterval is the default interval between calls to the provider.
	PollInterval = 5 * time.Second
)

// file is a Provider that reads a file.
type file string

// Load reads the file. A read that hangs on an unavailable file system leaks at most one goroutine, because loader
// serializes calls.
func (f file) Load(context.Context) (*keyring.KEK, error) { return keyring.LoadKEK(string(f)) }

func (f file) String() string { return "kek_file " + string(f) }

// credential is a Provider that reads a systemd credential, which exists for the lifetime of the service.
type credential struct{ file }

func (c credential) String() string {
	return "kek_file " + string(c.file) + " (systemd credential " + filepath.Base(string(c.file)) +
		", loaded at service start from the file named by LoadCredential in the unit)"
}

// FileProvider returns the Provider for the kek_file setting, or nil if path is empty.
func FileProvider(path string) Provider {
	if path == "" {
		return nil
	}
	if dir := os.Getenv("CREDENTIALS_DIRECTORY"); dir != "" && filepath.Dir(path) == filepath.Clean(dir) {
		return credential{file(path)}
	}
	return file(path)
}

// loader calls a provider with a timeout. It does not start a call until the previous call has returned.
type loader struct {
	provider Provider
	timeout  time.Duration
	// idle contains a token while no call is in flight.
	idle chan struct{}
}

func newLoader(p Provider, timeout time.Duration) *loader {
	idle := make(chan struct{}, 1)
	idle <- struct{}{}
	return &loader{p, timeout, idle}
}

func (p *loader) load(ctx context.Context) (*keyring.KEK, error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	type result struct {
		kek *keyring.KEK
		err error
	}
	timeoutErr := fleet.NewError(fleet.ErrTimeout, "kek_file", "%s did not respond within %s", p.provider, p.timeout)
	select {
	case <-p.idle:
	case <-ctx.Done():
		return nil, timeoutErr
	}
	results := make(chan result, 1)
	go func() {
		kek, err := p.provider.Load(ctx)
		if err == nil && kek == nil {
			err = fleet.NewError(fleet.ErrUnavailable, "kek_file", "%s returned no key", p.provider)
		}
		results <- result{kek, err}
		p.idle <- struct{}{}
	}()
	select {
	case a := <-results:
		return a.kek, a.err
	case <-ctx.Done():
		return nil, timeoutErr
	}
}

// LoadFile loads the keys in a file. It returns nil if path is empty or the file does not exist.
func LoadFile(path string) (*keyring.KEK, error) {
	if path == "" {
		return nil, nil
	}
	k, err := newLoader(FileProvider(path), loadTimeout).load(context.Background())
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, fleet.ErrNotFound) {
		return nil, nil
	}
	return k, err
}

// LoadOrCreateFile loads the keys in a file, creating it with a new key if it does not exist.
func LoadOrCreateFile(path string) (*keyring.KEK, error) {
	k, err := LoadFile(path)
	if err != nil || k != nil {
		return k, err
	}
	if k, err = keyring.NewKEK(); err != nil {
		return nil, err
	}
	return k, k.Save(path)
}

// Names returns the names of the key-encryption keys in a file, oldest first.
func Names(path string) ([]string, error) { return namesOf(keyring.LoadKEK(path)) }

// Add adds a new key-encryption key to a file and returns all key names.
func Add(path string) ([]string, error) { return namesOf(keyring.AddKEK(path)) }

// Drop removes a key-encryption key from a file and returns the remaining names. The caller must first check, with
// GET /v1/cluster/kek, that no secret is still encrypted with it.
func Drop(path, name string) ([]string, error) { return namesOf(keyring.DropKEK(path, name)) }

func namesOf(k *keyring.KEK, err error) ([]string, error) {
	if err != nil {
		return nil, err
	}
	return k.Names(), nil
}
