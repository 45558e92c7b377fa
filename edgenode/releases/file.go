package releases

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/edgefleet/edgefleet/fleet"
)

// install verifies a downloaded file and moves it to its final path.
func (d *Disk) install(to string, c fleet.Content) error {
	part := d.PartPath(c)
	if err := verifyFile(part, c); err != nil {
		return errors.Join(err, os.Remove(part)) // restart the download next time
	}
	f, err := os.Open(part)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Chmod(0o700), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(part, to)
}

// verifyFile checks the size and digest of a file.
func verifyFile(path string, c fleet.Content) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	sum := sha256.New()
	n, err := io.Copy(sum, io.LimitReader(f, c.Size+1))
	if err != nil {
		return err
	}
	if n != c.Size || hex.EncodeToString(sum.Sum(nil)) != c.Digest.Hex() {
		return fleet.NewError(fleet.ErrCorrupt, "binary", "%s does not match the released binary", filepath.Base(path))
	}
	return nil
}

// writeFile replaces a file atomically and durably.
func writeFile(dir, name string, b []byte) error {
	f, err := os.CreateTemp(dir, partPrefix+"*")
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), filepath.Join(dir, name))
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", name, errors.Join(err, os.Remove(f.Name())))
	}
	return syncDir(dir)
}

func syncDir(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	return errors.Join(f.Sync(), f.Close())
}
