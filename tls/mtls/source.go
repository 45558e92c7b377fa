package mtls

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

const (
	// reloadInterval is the minimum time between checks for replaced files.
	reloadInterval = 5 * time.Second
	// pendingSuffix marks a file that is fully written but not yet renamed into place.
	pendingSuffix = ".new"
)

// Source provides an identity from a certificate file and a key file, and reloads them when they are replaced.
type Source struct {
	certFile, keyFile string
	current           atomic.Pointer[tls.Certificate]

	mu        sync.Mutex // guards the fields below
	lastCheck time.Time
	fileInfos [2]os.FileInfo
}

// OpenSource loads the files, which must contain a matching key pair.
func OpenSource(certFile, keyFile string) (*Source, error) {
	s := &Source{certFile: certFile, keyFile: keyFile}
	if err := s.Reload(); err != nil {
		return nil, err
	}
	return s, nil
}

// Certificate returns the current identity. It checks for replaced files at most every five seconds and retains the
// current identity if they are invalid.
func (s *Source) Certificate() *tls.Certificate {
	// If the lock is held, another handshake is already checking, so there is no need to wait.
	if s.mu.TryLock() {
		defer s.mu.Unlock()
		if now := time.Now(); now.Sub(s.lastCheck) >= reloadInterval {
			s.lastCheck = now
			if s.filesChanged() {
				_ = s.load() // partly replaced or corrupt files: serve the last valid identity and retry on the next check
			}
		}
	}
	return s.current.Load()
}

// Reload reads the files immediately. On error the identity is unchanged.
func (s *Source) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastCheck = time.Now()
	return s.load()
}

func (s *Source) filesChanged() bool {
	for i, info := range s.stat() {
		old := s.fileInfos[i]
		if info == nil || old == nil || !os.SameFile(info, old) || !info.ModTime().Equal(old.ModTime()) ||
			info.Size() != old.Size() {
			return true
		}
	}
	return false
}

// stat returns the file info of the certificate and key files, with nil for a missing file.
func (s *Source) stat() (infos [2]os.FileInfo) {
	for i, f := range []string{s.certFile, s.keyFile} {
		if info, err := os.Stat(f); err == nil {
			infos[i] = info
		}
	}
	return infos
}

func (s *Source) load() error {
	fileInfos := s.stat() // stat before reading, so the next check detects a concurrent replacement
	cert, err := loadPair(s.certFile, s.keyFile)
	if err != nil {
		return err
	}
	s.fileInfos = fileInfos
	s.current.Store(cert)
	return nil
}

// loadPair loads a matching key pair. WriteIdentity renames the key before the certificate, so after an interruption
// the certificate may still be in its pending file.
func loadPair(certFile, keyFile string) (*tls.Certificate, error) {
	cert, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err == nil {
		return &cert, nil
	}
	if next, pendingErr := tls.LoadX509KeyPair(certFile+pendingSuffix, keyFile); pendingErr == nil {
		return &next, nil
	}
	return nil, fmt.Errorf("read identity %s and %s: %w", certFile, keyFile, err)
}

// WriteIdentity replaces a certificate file and its key file, using mode 0600. After a crash at any point, either the
// old or the new pair is readable. Only one process may write the files.
func WriteIdentity(certFile, keyFile string, certPEM, keyPEM []byte) error {
	if _, err := tls.X509KeyPair(certPEM, keyPEM); err != nil {
		return fleet.Invalid("identity", "the certificate does not match the key: %v", err)
	}
	if err := finishInterruptedWrite(certFile, keyFile); err != nil {
		return fmt.Errorf("finish interrupted write of %s: %w", certFile, err)
	}
	// Sync both files before renaming either.
	err := errors.Join(writeSynced(certFile+pendingSuffix, certPEM), writeSynced(keyFile+pendingSuffix, keyPEM))
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	if err := atomicfile.Rename(keyFile+pendingSuffix, keyFile); err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	if err := atomicfile.Rename(certFile+pendingSuffix, certFile); err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return nil
}

// finishInterruptedWrite completes a write that was interrupted between its two renames.
func finishInterruptedWrite(certFile, keyFile string) error {
	if _, err := tls.LoadX509KeyPair(certFile+pendingSuffix, keyFile); err != nil {
		return nil //nolint:nilerr // no pending certificate matches this key, so no write was interrupted
	}
	return atomicfile.Rename(certFile+pendingSuffix, certFile)
}

func writeSynced(path string, b []byte) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err // a leftover file is not reused, because it may have a different mode
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	return errors.Join(err, f.Sync(), f.Close())
}
