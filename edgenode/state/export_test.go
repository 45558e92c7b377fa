package state

import (
	"context"

	"github.com/edgefleet/edgefleet/fleet"
)

// DecodeBundle decodes a tenant's bundle as Apply does, without a tree, disk or group key.
func DecodeBundle(kind fleet.ManifestKind, tenant fleet.TenantID, b []byte) error {
	l := loader{
		options: Options{Group: fleet.DefaultGroup},
		fetch:   func(context.Context, fleet.Digest) ([]byte, error) { return b, nil },
	}
	_, err := l.loadBundle(context.Background(), kind, tenant, fleet.DigestOf(b))
	return err
}

// ErrPanicked is a substring of the error for a bundle whose decoding panicked.
const ErrPanicked = "panicked"

// DecodeManifests decodes the manifests file in dir.
func DecodeManifests(dir string) error {
	d, err := openDisk(dir)
	if err == nil {
		_, err = d.read(manifestsFile)
	}
	return err
}

// DisableInlining makes the store write every blob to a separate file.
func (s *Store) DisableInlining() { s.disk.inlineLimit = 0 }
