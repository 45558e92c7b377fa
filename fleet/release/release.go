// Package release signs and verifies what reaches nodes in releases: people sign the statement of a release offline, and
// nodes follow only one that enough of the keys in their own configuration signed.
//
// It owns the signatures and the file that a release travels in, not what is in it. Whoever holds the control plane can
// offer any release that was once signed, and none that was not.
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
	// context separates these signatures from any other use of a key.
	context = "edgefleet release v1\x00"
	// maxStatement bounds a statement in bytes, maxSignatures the signatures beside it.
	maxStatement  = 16 << 10
	maxSignatures = 16
)

// File is a release as people keep and publish it.
type File struct {
	Signed fleet.SignedRelease `json:"signed"`
	// Packed is what the release names by its digest, compressed (gzip). The digest is that of the content itself.
	Packed []byte `json:"content"`
}

// New makes the file of a release, without signatures.
func New(kind fleet.ReleaseKind, version string, content []byte) (File, error) {
	r := fleet.Release{Kind: kind, Version: version, Digest: fleet.DigestOf(content), Size: int64(len(content))}
	if err := r.Validate(); err != nil {
		return File{}, err
	}
	statement, err := json.Marshal(r)
	if err != nil {
		return File{}, fmt.Errorf("make release: %w", err)
	}
	return Pack(fleet.SignedRelease{Statement: statement}, content)
}

// Pack makes the file of a release and its content.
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

// Read reads a file.
func Read(b []byte) (File, error) {
	var f File
	if err := fleet.DecodeStrict(b, &f); err != nil {
		return File{}, fmt.Errorf("read release: %w", err)
	}
	return f, nil
}

// Open returns what f states and its content, if they belong together. It does not look at the signatures.
func (f File) Open() (fleet.Release, []byte, error) {
	r, err := Statement(f.Signed)
	if err != nil {
		return r, nil, err
	}
	unpacked, err := gzip.NewReader(bytes.NewReader(f.Packed))
	if err != nil {
		return r, nil, fleet.Invalid("content", "the content of release %s is not compressed as it should be: %v", r.Version, err)
	}
	content, err := io.ReadAll(io.LimitReader(unpacked, r.Size+1))
	if err != nil {
		return r, nil, fleet.Invalid("content", "the content of release %s is damaged: %v", r.Version, err)
	}
	return r, content, Matches(r, content)
}

// Matches reports whether content is that of r, else ErrCorrupt.
func Matches(r fleet.Release, content []byte) error {
	if got := fleet.DigestOf(content); got != r.Digest || int64(len(content)) != r.Size {
		return fleet.NewError(fleet.ErrCorrupt, "content", "the content of release %s has the digest %s; the release says %s", r.Version, got.Short(), r.Digest.Short())
	}
	return nil
}

// Statement reads what s says, whoever signed it.
func Statement(s fleet.SignedRelease) (fleet.Release, error) {
	if len(s.Statement) > maxStatement || len(s.Signatures) > maxSignatures {
		return fleet.Release{}, fleet.NewError(fleet.ErrTooLarge, "release", "a statement of %d bytes with %d signatures; the limits are %d and %d", len(s.Statement), len(s.Signatures), maxStatement, maxSignatures)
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

// Sign adds the signature of key to s; signing twice changes nothing.
func Sign(s fleet.SignedRelease, key ed25519.PrivateKey) fleet.SignedRelease {
	pub, _ := key.Public().(ed25519.PublicKey)
	id := manifest.KeyID(pub)
	others := slices.DeleteFunc(slices.Clone(s.Signatures), func(o fleet.ReleaseSignature) bool { return o.KeyID == id })
	s.Signatures = append(others, fleet.ReleaseSignature{KeyID: id, Signature: ed25519.Sign(key, signedBytes(s))})
	return s
}

func signedBytes(s fleet.SignedRelease) []byte { return append([]byte(context), s.Statement...) }

// Trust is who may release: Threshold of Keys together.
type Trust struct {
	Keys      []ed25519.PublicKey
	Threshold int
}

// ParseTrust reads the keys as they stand in configuration files. A threshold of 0 is 1.
func ParseTrust(keys []string, threshold int) (Trust, error) {
	t := Trust{Threshold: max(1, threshold)}
	for _, text := range keys {
		k, err := base64.StdEncoding.DecodeString(text)
		if err != nil || len(k) != ed25519.PublicKeySize {
			return Trust{}, fleet.Invalid("release_keys", "%q is not the public half of a release key: give what 'fleetctl ruleset key' printed", text)
		}
		if !slices.ContainsFunc(t.Keys, func(o ed25519.PublicKey) bool { return o.Equal(ed25519.PublicKey(k)) }) {
			t.Keys = append(t.Keys, k)
		}
	}
	if len(keys) > 0 && t.Threshold > len(t.Keys) || threshold < 0 {
		return Trust{}, fleet.Invalid("release_threshold", "%d signatures are wanted, and there are %d keys", threshold, len(t.Keys))
	}
	return t, nil
}

// Verify returns the release that s states, if enough keys signed it; else ErrDenied.
func (t Trust) Verify(s fleet.SignedRelease) (fleet.Release, error) {
	if len(t.Keys) == 0 {
		return fleet.Release{}, fleet.NewError(fleet.ErrDenied, "release", "no release is trusted here: set release_keys in the configuration file")
	}
	r, err := Statement(s)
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
		return fleet.Release{}, fleet.NewError(fleet.ErrDenied, "release", "release %s is signed by %d of the keys that are trusted here; %d are needed", r.Version, signed, t.Threshold)
	}
	return r, nil
}
