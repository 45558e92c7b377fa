// Package release distributes binaries, managed rules and patch plans with The Update Framework (TUF,
// theupdateframework.io).
//
// Signers maintain a [Repository] offline. It contains the root metadata, which authorizes keys, and the targets
// metadata, which lists release descriptors, managed rules and patch plans. A descriptor refers to its binaries by
// digest. The control plane adds snapshot and timestamp metadata with an online key. On a node, the supervisor verifies
// binaries and patch plans with a [Client], and the worker verifies managed rules with a [RulesTrust]. Both start from
// the same root metadata.
//
// A compromised control plane can withhold updates until the offline metadata expires. It cannot make a node run an
// unsigned release, or a release that the node knows to be withdrawn.
package release

import (
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"time"

	"github.com/theupdateframework/go-tuf/v2/metadata"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

// Limits on metadata that nodes and members read. MaxMetadata and MaxTargetBytes are in bytes.
const (
	MaxMetadata    = 1 << 20
	MaxTargetBytes = 64 << 10
	MaxRoots       = 256
	MaxPublished   = 512 // binary releases, managed rules and patch plans
)

// TimestampName is the name of the timestamp metadata, which refers to the latest snapshot. The other metadata files
// have versioned names, so a node gets a consistent set even from several members.
const TimestampName = "timestamp.json"

// RootName returns the file name of a version of the root metadata. Versions start at 1.
func RootName(version int64) string { return fmt.Sprintf("%d.root.json", version) }

// SnapshotName returns the file name of a version of the snapshot metadata.
func SnapshotName(version int64) string { return fmt.Sprintf("%d.snapshot.json", version) }

// TargetsName returns the file name of a version of the targets metadata.
func TargetsName(version int64) string { return fmt.Sprintf("%d.targets.json", version) }

// DescriptorName returns the TUF target name of a release descriptor.
func DescriptorName(release string) string { return "node/" + release + ".json" }

// ParsePublicKey parses a base64-encoded Ed25519 public key.
func ParsePublicKey(text string) (ed25519.PublicKey, error) {
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(b) != ed25519.PublicKeySize {
		return nil, fleet.Invalid("key",
			"%.64q is not a public key: use the output of 'fleetctl release key new' or 'fleetctl release key online'", text)
	}
	return b, nil
}

// EncodePublicKey returns the public key of key in the format of ParsePublicKey.
func EncodePublicKey(key ed25519.PrivateKey) string {
	pub, _ := key.Public().(ed25519.PublicKey)
	return base64.StdEncoding.EncodeToString(pub)
}

// EncodePrivateKey encodes a signer's key as PKCS #8 PEM.
func EncodePrivateKey(key ed25519.PrivateKey) ([]byte, error) { return manifest.EncodeRecoveryKey(key) }

// ParsePrivateKey parses the output of EncodePrivateKey.
func ParsePrivateKey(b []byte) (ed25519.PrivateKey, error) {
	key, err := manifest.ParseRecoveryKey(b, nil)
	if err != nil {
		return nil, fleet.Invalid("key", "invalid release key: use a file written by 'fleetctl release key new'")
	}
	return key, nil
}

// parseMetadata parses a metadata file without verifying its signatures.
func parseMetadata[T metadata.Roles](
	empty *metadata.Metadata[T], name string, b []byte,
) (m *metadata.Metadata[T], err error) {
	defer recoverAsError(name, &err)
	if len(b) > MaxMetadata {
		return nil, fleet.NewError(fleet.ErrTooLarge, name, "%s has %d bytes; the limit is %d", name, len(b), MaxMetadata)
	}
	if m, err = empty.FromBytes(b); err != nil {
		return nil, fleet.Invalid(name, "%s is not valid TUF metadata: %v", name, err)
	}
	return m, nil
}

// recoverAsError converts a panic into an error. go-tuf assumes that signed metadata is well formed, but the online key
// may be compromised.
func recoverAsError(name string, err *error) {
	if p := recover(); p != nil {
		*err = fleet.NewError(fleet.ErrDenied, name, "%s is incomplete: %v", name, p)
	}
}

// rejectionError wraps a verification error in ErrDenied with an explanation for operators. It returns nil if err is
// nil.
func rejectionError(name string, err error) error {
	var unsigned *metadata.ErrUnsignedMetadata
	var version *metadata.ErrBadVersionNumber
	var expired *metadata.ErrExpiredMetadata
	var mixed *metadata.ErrLengthOrHashMismatch
	reason := "it failed verification"
	switch {
	case err == nil:
		return nil
	case errors.As(err, &unsigned):
		reason = "it has too few authorized signatures"
	case errors.As(err, &version):
		reason = "its version is inconsistent with the trusted metadata, which may be a rollback or mix-and-match attack"
	case errors.As(err, &expired):
		reason = "it expired because it was not renewed or newer metadata is being withheld; the current release " +
			"keeps running, but no new release is accepted"
	case errors.As(err, &mixed):
		reason = "its hash does not match the signed metadata, which may be a mix-and-match attack"
	}
	return fleet.NewError(fleet.ErrDenied, name, "%s is rejected: %s (%v)", name, reason, err)
}

// expiredError returns the error for metadata that expired at the given time.
func expiredError(name string, at time.Time) error {
	return rejectionError(name, &metadata.ErrExpiredMetadata{Msg: "at " + at.UTC().Format(time.RFC3339)})
}
