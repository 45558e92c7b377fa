package release

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/sigstore/sigstore/pkg/signature"
	"github.com/theupdateframework/go-tuf/v2/metadata"
	"github.com/theupdateframework/go-tuf/v2/metadata/trustedmetadata"

	"github.com/edgefleet/edgefleet/fleet"
)

// Repository is the offline-signed part of a TUF repository. Every change clears the affected signatures, so a
// threshold of signers must sign again.
type Repository struct {
	// Roots is the list of all versions of the root metadata, oldest first. Nodes follow it from their trusted root to
	// the latest.
	Roots [][]byte `json:"roots"`
	// Targets is the targets metadata, which lists the binary releases, managed rules and patch plans.
	Targets []byte `json:"targets"`
	// Descriptors is the exact signed descriptor of each listed release, by version.
	Descriptors map[string][]byte `json:"manifests,omitempty"`
	// Plans is the exact signed content of each listed patch plan, by name.
	Plans map[string][]byte `json:"plans,omitempty"`
}

// Roles assigns public keys to the TUF roles.
type Roles struct {
	// Root is the list of offline keys that authorize all other keys.
	Root []ed25519.PublicKey `json:"root"`
	// Targets is the list of offline keys that sign releases.
	Targets []ed25519.PublicKey `json:"targets"`
	// Threshold is the number of signatures required for the root and targets roles.
	Threshold int `json:"threshold"`
	// Online is the list of control plane keys for the snapshot and timestamp roles.
	Online []ed25519.PublicKey `json:"online"`
}

// NewRepository returns an empty, unsigned repository.
func NewRepository(r Roles, expires time.Time) (Repository, error) {
	targets := metadata.Targets(expires)
	b, err := targets.ToBytes(false)
	if err != nil {
		return Repository{}, fmt.Errorf("create targets metadata: %w", err)
	}
	return Repository{Targets: b, Descriptors: map[string][]byte{}}.Rotate(r, expires)
}

// Rotate adds a root with the given keys and expiry. A threshold of both the old and the new root keys must sign it. If
// the latest root is still unsigned, Rotate replaces it.
func (r Repository) Rotate(roles Roles, expires time.Time) (Repository, error) {
	root := metadata.Root(expires)
	root.Signed.Version = int64(len(r.Roots)) + 1
	roots := slices.Clone(r.Roots)
	if n := len(r.Roots); n > 0 {
		last, err := parseMetadata(metadata.Root(expires), RootName(int64(n)), r.Roots[n-1])
		if err != nil {
			return r, err
		}
		if len(last.Signatures) == 0 {
			root.Signed.Version, roots = int64(n), roots[:n-1]
		}
	}
	if root.Signed.Version > MaxRoots {
		return r, fleet.NewError(fleet.ErrTooLarge, "root", "the root metadata has reached the limit of %d versions",
			MaxRoots)
	}
	for name, keys := range map[string][]ed25519.PublicKey{
		metadata.ROOT: roles.Root, metadata.TARGETS: roles.Targets, metadata.SNAPSHOT: roles.Online,
		metadata.TIMESTAMP: roles.Online,
	} {
		if err := assignRole(root, name, keys, roles.Threshold); err != nil {
			return r, err
		}
	}
	b, err := root.ToBytes(false)
	if err != nil {
		return r, fmt.Errorf("create root metadata: %w", err)
	}
	r.Roots = append(roots, b)
	return r.editTargets(expires, func(*metadata.TargetsType) error { return nil })
}

// assignRole authorizes keys for a role. Online roles have a threshold of 1 because all members share the same keys.
func assignRole(root *metadata.Metadata[metadata.RootType], name string, keys []ed25519.PublicKey, threshold int) error {
	if name == metadata.SNAPSHOT || name == metadata.TIMESTAMP {
		threshold = 1
	}
	for _, k := range keys {
		key, err := metadata.KeyFromPublicKey(k)
		if err == nil {
			err = root.Signed.AddKey(key, name)
		}
		if err != nil {
			return fmt.Errorf("create root metadata: %w", err)
		}
	}
	role := root.Signed.Roles[name]
	if threshold < 1 || len(role.KeyIDs) < threshold {
		return fleet.Invalid("threshold", "invalid threshold %d for role %s, which has %d keys", threshold, name,
			len(role.KeyIDs))
	}
	role.Threshold = threshold
	return nil
}

// Add adds a release to the targets. Listed releases are immutable.
func (r Repository) Add(n fleet.NodeRelease, expires time.Time) (Repository, error) {
	if err := n.Validate(); err != nil {
		return r, err
	}
	b, err := json.Marshal(n)
	if err != nil {
		return r, fmt.Errorf("add release: %w", err)
	}
	if len(b) > MaxTargetBytes {
		return r, fleet.NewError(fleet.ErrTooLarge, "release",
			"the descriptor of release %s has %d bytes; the limit is %d", n.Version, len(b), MaxTargetBytes)
	}
	if previous, listed := r.Descriptors[n.Version]; listed {
		if bytes.Equal(previous, b) {
			return r, nil
		}
		return r, fleet.NewError(fleet.ErrConflict, "version",
			"release %s is already listed with different content: choose a new version", n.Version)
	}
	descriptors := map[string][]byte{n.Version: b}
	maps.Copy(descriptors, r.Descriptors)
	r.Descriptors = descriptors
	return r.addTarget(DescriptorName(n.Version), b, expires)
}

// addTarget adds a file to the targets.
func (r Repository) addTarget(name string, b []byte, expires time.Time) (Repository, error) {
	file, err := metadata.TargetFile().FromBytes(name, b, "sha256")
	if err != nil {
		return r, fmt.Errorf("add target %s: %w", name, err)
	}
	return r.editTargets(expires, func(t *metadata.TargetsType) error {
		t.Targets[name] = file
		return nil
	})
}

// Withdraw removes a release from the targets, so nodes neither upgrade nor roll back to it.
func (r Repository) Withdraw(version string, expires time.Time) (Repository, error) {
	if _, listed := r.Descriptors[version]; !listed {
		return r, fleet.NewError(fleet.ErrNotFound, "version", "release %.40s is not listed", version)
	}
	r.Descriptors = maps.Clone(r.Descriptors)
	delete(r.Descriptors, version)
	return r.editTargets(expires, func(t *metadata.TargetsType) error {
		delete(t.Targets, DescriptorName(version))
		return nil
	})
}

// editTargets applies edit to the targets and clears their signatures. It increments the version if they were signed.
func (r Repository) editTargets(expires time.Time, edit func(*metadata.TargetsType) error) (Repository, error) {
	t, err := parseMetadata(metadata.Targets(expires), "targets.json", r.Targets)
	if err != nil {
		return r, err
	}
	if err := edit(&t.Signed); err != nil {
		return r, err
	}
	if len(t.Signatures) > 0 {
		t.Signed.Version++
	}
	t.Signed.Expires = expires.UTC().Truncate(time.Second)
	t.ClearSignatures()
	if r.Targets, err = t.ToBytes(false); err != nil {
		return r, fmt.Errorf("encode targets metadata: %w", err)
	}
	return r, nil
}

// Sign signs the latest root and the targets with key. It skips a file that the key is not authorized to sign, and
// returns ErrDenied if the key may sign neither. It is idempotent.
func (r Repository) Sign(key ed25519.PrivateKey) (Repository, error) {
	pub, _ := key.Public().(ed25519.PublicKey)
	id, err := tufKeyID(pub)
	if err != nil {
		return r, err
	}
	n := len(r.Roots)
	if n == 0 {
		return r, fleet.Invalid("roots", "there is no root metadata yet: run 'fleetctl release key init' first")
	}
	root, err := parseMetadata(metadata.Root(time.Time{}), RootName(int64(n)), r.Roots[n-1])
	if err != nil {
		return r, err
	}
	signsRoot := slices.Contains(root.Signed.Roles[metadata.ROOT].KeyIDs, id)
	if n > 1 {
		previous, err := parseMetadata(metadata.Root(time.Time{}), RootName(int64(n-1)), r.Roots[n-2])
		if err != nil {
			return r, err
		}
		signsRoot = signsRoot || slices.Contains(previous.Signed.Roles[metadata.ROOT].KeyIDs, id)
	}
	if signsRoot {
		r.Roots = slices.Clone(r.Roots)
		if r.Roots[n-1], err = signMetadata(root, id, key); err != nil {
			return r, err
		}
	}
	if !slices.Contains(root.Signed.Roles[metadata.TARGETS].KeyIDs, id) {
		if !signsRoot {
			return r, fleet.NewError(fleet.ErrDenied, "key",
				"this key is not authorized to sign the root or releases: authorize it with 'fleetctl release key rotate'")
		}
		return r, nil
	}
	t, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", r.Targets)
	if err != nil {
		return r, err
	}
	r.Targets, err = signMetadata(t, id, key)
	return r, err
}

func tufKeyID(pub ed25519.PublicKey) (string, error) {
	k, err := metadata.KeyFromPublicKey(pub)
	if err != nil {
		return "", fmt.Errorf("compute key ID: %w", err)
	}
	return k.ID()
}

func signMetadata[T metadata.Roles](m *metadata.Metadata[T], id string, key ed25519.PrivateKey) ([]byte, error) {
	signer, err := signature.LoadED25519Signer(key)
	if err != nil {
		return nil, fmt.Errorf("sign metadata: %w", err)
	}
	m.Signatures = slices.DeleteFunc(m.Signatures, func(s metadata.Signature) bool { return s.KeyID == id })
	if _, err := m.Sign(signer); err != nil {
		return nil, fmt.Errorf("sign metadata: %w", err)
	}
	return m.ToBytes(false)
}

// Listing is the verified content of a repository.
type Listing struct {
	// Root and Version are the versions of the root and targets metadata. Expires is the earlier of their expiry times.
	Root, Version int64
	Expires       time.Time
	// Releases and Rules are sorted newest first. Plans is sorted by name.
	Releases []fleet.NodeRelease
	Rules    []fleet.RulesRelease
	Plans    []fleet.PatchPlan
	Roles    Roles
}

// Check verifies the signatures, expiry and files of r and returns its content.
func (r Repository) Check(now time.Time) (l Listing, err error) {
	defer recoverAsError("repository", &err)
	set, err := r.verifyRoots(now)
	if err != nil {
		return l, err
	}
	l.Root, l.Expires = set.Root.Signed.Version, set.Root.Signed.Expires
	if set.Root.Signed.IsExpired(now) {
		return l, expiredError(RootName(l.Root), l.Expires)
	}
	t, err := parseMetadata(metadata.Targets(now), "targets.json", r.Targets)
	if err != nil {
		return l, err
	}
	if err := set.Root.VerifyDelegate(metadata.TARGETS, t); err != nil {
		return l, rejectionError("targets.json", err)
	}
	if t.Signed.IsExpired(now) {
		return l, expiredError("targets.json", t.Signed.Expires)
	}
	if t.Signed.Expires.Before(l.Expires) {
		l.Expires = t.Signed.Expires
	}
	l.Version = t.Signed.Version
	if l.Roles, err = rolesOf(set.Root.Signed); err != nil {
		return l, err
	}
	if l.Rules, err = listedRules(t.Signed); err != nil {
		return l, err
	}
	if l.Releases, err = r.verifyReleases(t.Signed, len(l.Rules)); err != nil {
		return l, err
	}
	l.Plans, err = r.verifyPlans(t.Signed)
	return l, err
}

// verifyRoots verifies each root against its predecessor.
func (r Repository) verifyRoots(now time.Time) (*trustedmetadata.TrustedMetadata, error) {
	if len(r.Roots) == 0 || len(r.Roots) > MaxRoots {
		return nil, fleet.Invalid("roots", "the repository has %d versions of the root metadata; it must have 1 to %d",
			len(r.Roots), MaxRoots)
	}
	var set *trustedmetadata.TrustedMetadata
	for i, b := range r.Roots {
		name := RootName(int64(i) + 1)
		root, err := parseMetadata(metadata.Root(now), name, b)
		switch {
		case err != nil:
			return nil, err
		case root.Signed.Version != int64(i)+1:
			return nil, fleet.Invalid("roots", "%s has the version %d", name, root.Signed.Version)
		case i == 0:
			set, err = trustedmetadata.New(b)
		default:
			_, err = set.UpdateRoot(b)
		}
		if err != nil {
			return nil, rejectionError(name, err)
		}
	}
	return set, nil
}

// verifyReleases verifies all release descriptors against the targets. rules is the number of managed rules
// releases, which have no file in r.
func (r Repository) verifyReleases(t metadata.TargetsType, rules int) ([]fleet.NodeRelease, error) {
	if present := len(r.Descriptors) + len(r.Plans) + rules; len(t.Targets) != present || present > MaxPublished ||
		t.Delegations != nil {
		return nil, fleet.Invalid("manifests",
			"%d releases and patch plans are signed, and %d are present: the counts must match and be at most %d, "+
				"without delegations", len(t.Targets), present, MaxPublished)
	}
	out := make([]fleet.NodeRelease, 0, len(r.Descriptors))
	for version, b := range r.Descriptors {
		n, err := verifyDescriptor(t, version, b)
		if err != nil {
			return nil, err
		}
		out = append(out, n)
	}
	slices.SortFunc(out, func(a, b fleet.NodeRelease) int { return fleet.CompareVersions(b.Version, a.Version) })
	return out, nil
}

// verifyDescriptor verifies and decodes a release descriptor.
func verifyDescriptor(t metadata.TargetsType, version string, b []byte) (n fleet.NodeRelease, err error) {
	name := DescriptorName(version)
	if err := verifyTarget(t, name, b, "release "+version); err != nil {
		return n, err
	}
	// allow unknown fields, because a release can be newer than the running binary
	if err := json.Unmarshal(b, &n); err != nil {
		return n, fmt.Errorf("read %s: %w", name, err)
	}
	if n.Version != version {
		return n, fleet.NewError(fleet.ErrDenied, "version", "%s is the descriptor of release %s", name, n.Version)
	}
	return n, n.Validate()
}

// verifyTarget checks b against the named target in t. label describes the file in errors.
func verifyTarget(t metadata.TargetsType, name string, b []byte, label string) error {
	file, ok := t.Targets[name]
	if !ok || file == nil || len(file.Hashes["sha256"]) == 0 {
		return fleet.NewError(fleet.ErrDenied, "version", "%.80s is not listed: it was withdrawn or never signed", label)
	}
	if len(b) > MaxTargetBytes {
		return fleet.NewError(fleet.ErrTooLarge, name, "%s has %d bytes; the limit is %d", name, len(b), MaxTargetBytes)
	}
	if err := file.VerifyLengthHashes(b); err != nil {
		return rejectionError(name, err)
	}
	return nil
}

// rolesOf returns the keys that root authorizes.
func rolesOf(root metadata.RootType) (r Roles, err error) {
	r.Threshold = root.Roles[metadata.ROOT].Threshold
	for name, to := range map[string]*[]ed25519.PublicKey{
		metadata.ROOT: &r.Root, metadata.TARGETS: &r.Targets, metadata.TIMESTAMP: &r.Online,
	} {
		for _, id := range root.Roles[name].KeyIDs {
			b, err := hex.DecodeString(root.Keys[id].Value.PublicKey)
			if err != nil || len(b) != ed25519.PublicKeySize {
				return r, fleet.Invalid("roots", "key %.16s of role %s is not an Ed25519 key", id, name)
			}
			*to = append(*to, b)
		}
	}
	return r, nil
}

// PendingSignatures describes metadata that has not reached its signature threshold.
type PendingSignatures struct {
	// Subject is a description of the metadata to sign.
	Subject string `json:"subject"`
	// Threshold is the number of required signatures.
	Threshold int `json:"threshold"`
	// Signed is the list of keys that have signed.
	Signed []ed25519.PublicKey `json:"signed,omitempty"`
	// Unsigned is the list of authorized keys that have not signed.
	Unsigned []ed25519.PublicKey `json:"unsigned,omitempty"`
}

// PendingSignatures returns the metadata that still needs signatures. It does not verify signatures; see
// [Repository.Check].
func (r Repository) PendingSignatures() (out []PendingSignatures, err error) {
	defer recoverAsError("repository", &err)
	n := len(r.Roots)
	if n == 0 {
		return nil, fleet.Invalid("roots", "there is no root metadata yet")
	}
	root, err := parseMetadata(metadata.Root(time.Time{}), RootName(int64(n)), r.Roots[n-1])
	if err != nil {
		return nil, err
	}
	t, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", r.Targets)
	if err != nil {
		return nil, err
	}
	addPending := func(label string, authorizing metadata.RootType, role string, signatures []metadata.Signature) error {
		w := PendingSignatures{Subject: label, Threshold: authorizing.Roles[role].Threshold}
		for _, id := range authorizing.Roles[role].KeyIDs {
			key, err := hex.DecodeString(authorizing.Keys[id].Value.PublicKey)
			if err != nil {
				return fleet.Invalid("roots", "key %.16s is not an Ed25519 key", id)
			}
			if slices.ContainsFunc(signatures, func(s metadata.Signature) bool { return s.KeyID == id }) {
				w.Signed = append(w.Signed, key)
			} else {
				w.Unsigned = append(w.Unsigned, key)
			}
		}
		if len(w.Signed) < w.Threshold {
			out = append(out, w)
		}
		return nil
	}
	if n > 1 {
		previous, err := parseMetadata(metadata.Root(time.Time{}), RootName(int64(n-1)), r.Roots[n-2])
		if err != nil {
			return nil, err
		}
		if err := addPending("the new keys (with the previous keys)", previous.Signed, metadata.ROOT,
			root.Signatures); err != nil {
			return nil, err
		}
	}
	return out, errors.Join(addPending("root metadata", root.Signed, metadata.ROOT, root.Signatures),
		addPending("release list", root.Signed, metadata.TARGETS, t.Signatures))
}

// Roles returns the keys that the latest root authorizes.
func (r Repository) Roles() (roles Roles, err error) {
	defer recoverAsError("repository", &err)
	n := len(r.Roots)
	if n == 0 {
		return roles, fleet.Invalid("roots", "there is no root metadata yet")
	}
	root, err := parseMetadata(metadata.Root(time.Time{}), RootName(int64(n)), r.Roots[n-1])
	if err != nil {
		return roles, err
	}
	return rolesOf(root.Signed)
}

// Contents returns the distinct files that the binary releases and managed rules of r refer to. They are stored and
// transferred separately from the metadata.
func (r Repository) Contents() ([]fleet.Content, error) {
	rules, err := r.Rules()
	p := Published{Repository: r}
	p.Rules = p.nextRules(rules, time.Time{})
	return p.Contents(), err
}

// Root returns the latest root metadata, the trust anchor for new nodes.
func (r Repository) Root() []byte {
	if len(r.Roots) == 0 {
		return nil
	}
	return r.Roots[len(r.Roots)-1]
}

// CheckRoot returns ErrDenied unless the trusted root is one of the roots of r. [Repository.Check] verifies the rest of
// the chain.
func (r Repository) CheckRoot(root []byte) error {
	if !slices.ContainsFunc(r.Roots, func(b []byte) bool { return sameSigned(b, root) }) {
		return fleet.NewError(fleet.ErrDenied, "roots",
			"the repository is not trusted: it does not contain your root metadata")
	}
	return nil
}
