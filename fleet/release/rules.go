package release

import (
	"bytes"
	"compress/gzip"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

const (
	// statementContext is the domain separation prefix for release signatures.
	statementContext = "edgefleet release v1\x00"
	// Maximum size of a statement in bytes, and maximum number of signatures.
	maxStatement  = 16 << 10
	maxSignatures = 16
)

// File is the distributable form of a release.
type File struct {
	// Signed is the release statement with its signatures.
	Signed fleet.SignedRelease `json:"signed"`
	// Packed is the gzip-compressed content. The digest in the statement covers the uncompressed content.
	Packed []byte `json:"content"`
}

// NewFile returns an unsigned release file for content.
func NewFile(kind fleet.ReleaseKind, version string, content []byte) (File, error) {
	r := fleet.Release{Kind: kind, Version: version, Digest: fleet.DigestOf(content), Size: int64(len(content))}
	if err := r.Validate(); err != nil {
		return File{}, err
	}
	statement, err := json.Marshal(r)
	if err != nil {
		return File{}, fmt.Errorf("encode release statement: %w", err)
	}
	return Pack(fleet.SignedRelease{Statement: statement}, content)
}

// Pack returns the file for a release statement and its content.
func Pack(s fleet.SignedRelease, content []byte) (File, error) {
	var packed bytes.Buffer
	w, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	if err == nil {
		_, err = w.Write(content)
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		return File{}, fmt.Errorf("pack release: %w", err)
	}
	return File{Signed: s, Packed: packed.Bytes()}, nil
}

// ParseFile decodes a release file.
func ParseFile(b []byte) (File, error) {
	var f File
	if err := fleet.DecodeStrict(b, &f); err != nil {
		return File{}, fmt.Errorf("read release: %w", err)
	}
	return f, nil
}

// Open returns the release and its decompressed content after checking the digest. It does not verify signatures.
func (f File) Open() (fleet.Release, []byte, error) {
	r, err := ParseStatement(f.Signed)
	if err != nil {
		return r, nil, err
	}
	unpacked, err := gzip.NewReader(bytes.NewReader(f.Packed))
	if err != nil {
		return r, nil, fleet.Invalid("content", "the content of release %s is not valid gzip: %v", r.Version, err)
	}
	content, err := io.ReadAll(io.LimitReader(unpacked, r.Size+1))
	if err != nil {
		return r, nil, fleet.Invalid("content", "the content of release %s is corrupt: %v", r.Version, err)
	}
	return r, content, VerifyContent(r, content)
}

// VerifyContent returns ErrCorrupt unless content has the digest and size of r.
func VerifyContent(r fleet.Release, content []byte) error {
	if got := fleet.DigestOf(content); got != r.Digest || int64(len(content)) != r.Size {
		return fleet.NewError(fleet.ErrCorrupt, "content", "the content of release %s has the digest %s, but the statement specifies %s", r.Version, got.Short(), r.Digest.Short())
	}
	return nil
}

// ParseStatement decodes and validates the statement in s without verifying its signatures.
func ParseStatement(s fleet.SignedRelease) (fleet.Release, error) {
	if len(s.Statement) > maxStatement || len(s.Signatures) > maxSignatures {
		return fleet.Release{}, fleet.NewError(fleet.ErrTooLarge, "release", "the statement has %d bytes and %d signatures; the limits are %d and %d", len(s.Statement), len(s.Signatures), maxStatement, maxSignatures)
	}
	var r fleet.Release
	if err := fleet.DecodeStrict(s.Statement, &r); err != nil {
		return r, fmt.Errorf("read release: %w", err)
	}
	if r.Size > fleet.MaxBundleBytes {
		return r, fleet.NewError(fleet.ErrTooLarge, "size", "release %s has %d bytes; the limit is %d", r.Version, r.Size, fleet.MaxBundleBytes)
	}
	return r, r.Validate()
}

// Sign returns s with the signature of key added. It is idempotent.
func Sign(s fleet.SignedRelease, key ed25519.PrivateKey) fleet.SignedRelease {
	pub, _ := key.Public().(ed25519.PublicKey)
	id := manifest.KeyID(pub)
	others := slices.DeleteFunc(slices.Clone(s.Signatures), func(o fleet.ReleaseSignature) bool { return o.KeyID == id })
	s.Signatures = append(others, fleet.ReleaseSignature{KeyID: id, Signature: ed25519.Sign(key, signedBytes(s))})
	return s
}

func signedBytes(s fleet.SignedRelease) []byte {
	return append([]byte(statementContext), s.Statement...)
}

// Trust is a signing policy: a release needs signatures from Threshold of Keys.
type Trust struct {
	Keys      []ed25519.PublicKey
	Threshold int
}

// ParseTrust parses base64-encoded public keys from a configuration file. A threshold of 0 means 1.
func ParseTrust(keys []string, threshold int) (Trust, error) {
	t := Trust{Threshold: max(1, threshold)}
	for _, text := range keys {
		k, err := base64.StdEncoding.DecodeString(text)
		if err != nil || len(k) != ed25519.PublicKeySize {
			return Trust{}, fleet.Invalid("release_keys", "%q is not a public release key: use the output of 'fleetctl ruleset key'", text)
		}
		if !slices.ContainsFunc(t.Keys, func(o ed25519.PublicKey) bool { return o.Equal(ed25519.PublicKey(k)) }) {
			t.Keys = append(t.Keys, k)
		}
	}
	if len(keys) > 0 && t.Threshold > len(t.Keys) || threshold < 0 {
		return Trust{}, fleet.Invalid("release_threshold", "the threshold is %d signatures, but there are %d keys", threshold, len(t.Keys))
	}
	return t, nil
}

// Verify returns the release in s, or ErrDenied if too few trusted keys signed it.
func (t Trust) Verify(s fleet.SignedRelease) (fleet.Release, error) {
	if len(t.Keys) == 0 {
		return fleet.Release{}, fleet.NewError(fleet.ErrDenied, "release", "no release keys are trusted: set release_keys in the configuration file")
	}
	r, err := ParseStatement(s)
	if err != nil {
		return fleet.Release{}, err
	}
	signed := 0
	for _, k := range t.Keys {
		if slices.ContainsFunc(s.Signatures, func(x fleet.ReleaseSignature) bool {
			return x.KeyID == manifest.KeyID(k) && ed25519.Verify(k, signedBytes(s), x.Signature)
		}) {
			signed++
		}
	}
	if signed < t.Threshold {
		return fleet.Release{}, fleet.NewError(fleet.ErrDenied, "release", "release %s is signed by %d of the trusted keys; %d are needed", r.Version, signed, t.Threshold)
	}
	return r, nil
}

// EncodePrivateKey encodes a release key as PKCS #8 PEM.
func EncodePrivateKey(key ed25519.PrivateKey) ([]byte, error) { return manifest.EncodeRecoveryKey(key) }

// ParsePrivateKey parses the output of EncodePrivateKey.
func ParsePrivateKey(b []byte) (ed25519.PrivateKey, error) {
	key, err := manifest.ParseRecoveryKey(b, nil)
	if err != nil {
		return nil, fleet.Invalid("key", "invalid release key: use a file written by 'fleetctl ruleset key'")
	}
	return key, nil
}

// EncodePublicKey returns the base64-encoded public key of key, as used in configuration files.
func EncodePublicKey(key ed25519.PrivateKey) string {
	pub, _ := key.Public().(ed25519.PublicKey)
	return base64.StdEncoding.EncodeToString(pub)
}
