package release

import (
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/theupdateframework/go-tuf/v2/metadata"
	"github.com/theupdateframework/go-tuf/v2/metadata/trustedmetadata"

	"github.com/edgefleet/edgefleet/fleet"
)

const rulesPrefix = "rules/"

// RulesName returns the TUF target name of a managed rules release. The target is the rules file itself.
func RulesName(version string) string { return rulesPrefix + version + ".json" }

// AddRules adds a managed rules release to the targets. Listed releases are immutable.
func (r Repository) AddRules(version string, content []byte, expires time.Time) (Repository, error) {
	added := fleet.RulesRelease{
		Version: version, Content: fleet.Content{Digest: fleet.DigestOf(content), Size: int64(len(content))},
	}
	if err := added.Validate(); err != nil {
		return r, err
	}
	listed, err := r.Rules()
	switch {
	case err != nil || slices.Contains(listed, added):
		return r, err
	case slices.ContainsFunc(listed, func(o fleet.RulesRelease) bool { return o.Version == version }):
		return r, fleet.NewError(fleet.ErrConflict, "version",
			"managed rules %s are already listed with different content: choose a new version", version)
	}
	return r.addTarget(RulesName(version), content, expires)
}

// WithdrawRules removes a managed rules release from the targets, so nodes no longer load it.
func (r Repository) WithdrawRules(version string, expires time.Time) (Repository, error) {
	return r.editTargets(expires, func(t *metadata.TargetsType) error {
		if _, listed := t.Targets[RulesName(version)]; !listed {
			return fleet.NewError(fleet.ErrNotFound, "version", "managed rules %.40s are not listed", version)
		}
		delete(t.Targets, RulesName(version))
		return nil
	})
}

// Rules returns the listed managed rules releases, newest first. It does not verify signatures.
func (r Repository) Rules() ([]fleet.RulesRelease, error) {
	t, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", r.Targets)
	if err != nil {
		return nil, err
	}
	return listedRules(t.Signed)
}

// listedRules returns the managed rules releases in t, newest first.
func listedRules(t metadata.TargetsType) ([]fleet.RulesRelease, error) {
	var out []fleet.RulesRelease
	for name, file := range t.Targets {
		version, ok := strings.CutPrefix(strings.TrimSuffix(name, ".json"), rulesPrefix)
		if !ok || file == nil || name != RulesName(version) {
			continue
		}
		digest := fleet.Digest("sha256:" + hex.EncodeToString(file.Hashes["sha256"]))
		r := fleet.RulesRelease{Version: version, Content: fleet.Content{Digest: digest, Size: file.Length}}
		if err := r.Validate(); err != nil {
			return nil, err
		}
		out = append(out, r)
	}
	slices.SortFunc(out, func(a, b fleet.RulesRelease) int { return fleet.CompareVersions(b.Version, a.Version) })
	return out, nil
}

// nextRules returns the records of the listed releases. Releases that are already published keep their status.
func (p Published) nextRules(listed []fleet.RulesRelease, now time.Time) (out []fleet.PublishedRules) {
	for _, r := range listed {
		record, _ := p.RulesRelease(r.Version)
		if record.RulesRelease != r {
			record = fleet.PublishedRules{RulesRelease: r, PublishedAt: now.UTC()}
		}
		out = append(out, record)
	}
	return out
}

// RulesRelease returns a listed managed rules release, even if an operator withdrew it.
func (p Published) RulesRelease(version string) (fleet.PublishedRules, bool) {
	i := slices.IndexFunc(p.Rules, func(r fleet.PublishedRules) bool { return r.Version == version })
	if i < 0 {
		return fleet.PublishedRules{}, false
	}
	return p.Rules[i], true
}

// DeployableRules returns a managed rules release, or nil if it is not listed or an operator withdrew it.
func (p Published) DeployableRules(version string) *fleet.RulesRelease {
	r, listed := p.RulesRelease(version)
	if _, withdrawn := p.Withdrawals[r.Digest]; !listed || withdrawn {
		return nil
	}
	return &r.RulesRelease
}

// WithWithdrawal returns p with an operator's withdrawal of the managed rules that have digest d.
func (p Published) WithWithdrawal(d fleet.Digest, w fleet.Withdrawal) Published {
	p.Withdrawals = maps.Collect(maps.All(p.Withdrawals))
	p.Withdrawals[d] = w
	return p
}

// OfflineMetadata returns the encoded root and targets metadata of r, the input of [RulesTrust.Update].
func (r Repository) OfflineMetadata() []byte {
	b, _ := json.Marshal(Repository{Roots: r.Roots, Targets: r.Targets}) //nolint:errchkjson // bytes always encode
	return b
}

// RulesTrust is the TUF metadata that a worker trusts. It is an immutable value that the worker persists with its
// last-known-good state.
//
// It needs no snapshot or timestamp metadata. That metadata only attests which release list the control plane considers
// current. The signed manifest that delivers the list already attests this.
type RulesTrust struct {
	// InitialRoot is the digest of the root metadata that the node is configured with.
	InitialRoot fleet.Digest `json:"initial_root"`
	// Root and Targets are the newest verified metadata.
	Root    []byte `json:"root"`
	Targets []byte `json:"targets,omitempty"`
	// Accepted lists the releases that were accepted before the metadata expired.
	Accepted []fleet.RulesRelease `json:"accepted,omitempty"`
}

// NewRulesTrust returns the trust of a node that has only its configured root metadata. If root is empty, no release is
// ever accepted.
func NewRulesTrust(root []byte) RulesTrust {
	return RulesTrust{InitialRoot: fleet.DigestOf(root), Root: root}
}

// Update returns t advanced to offered, which is the output of [Repository.OfflineMetadata] and comes from an untrusted
// source. Metadata that is not newer than t is ignored, so a withdrawal or a key revocation is permanent. The result is
// valid even with an error: it includes the roots that were verified up to that point.
func (t RulesTrust) Update(offered []byte) (next RulesTrust, err error) {
	defer recoverAsError("metadata", &err)
	next = t
	if len(t.Root) == 0 {
		return next, fleet.NewError(fleet.ErrDenied, "updates_root_file",
			"this node cannot load managed rules releases: updates_root_file is not set or not readable")
	}
	var r Repository
	if err := fleet.DecodeStrict(offered, &r); err != nil {
		return next, err
	}
	set, err := trustedmetadata.New(t.Root)
	if err != nil {
		return next, rejectionError("the initial root", err)
	}
	for v := set.Root.Signed.Version; v < int64(min(len(r.Roots), MaxRoots)); v++ {
		if _, err := set.UpdateRoot(r.Roots[v]); err != nil {
			return next, rejectionError(RootName(v+1), err)
		}
		next.Root = r.Roots[v]
	}
	targets, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", r.Targets)
	if err != nil {
		return next, err
	}
	if err := set.Root.VerifyDelegate(metadata.TARGETS, targets); err != nil {
		return next, rejectionError("targets.json", err)
	}
	if t.Targets != nil {
		trusted, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", t.Targets)
		if err != nil || targets.Signed.Version <= trusted.Signed.Version {
			return next, err
		}
	}
	listed, err := listedRules(targets.Signed)
	if err != nil {
		return next, err
	}
	next.Targets = r.Targets
	next.Accepted = slices.DeleteFunc(slices.Clone(t.Accepted), func(r fleet.RulesRelease) bool {
		return !slices.Contains(listed, r)
	})
	return next, nil
}

// Accept returns t with r recorded as accepted. It returns fleet.ErrDenied if r was never signed, was withdrawn, or is
// listed only by revoked keys. A new release is also rejected if the metadata has expired at now. Expiry does not
// affect a release that was accepted before, so a node can always roll back.
func (t RulesTrust) Accept(r fleet.RulesRelease, now time.Time) (RulesTrust, error) {
	if t.Targets == nil {
		return t, fleet.NewError(fleet.ErrDenied, "release", "this node has no trusted release metadata yet")
	}
	root, err := parseMetadata(metadata.Root(time.Time{}), "root.json", t.Root)
	if err != nil {
		return t, err
	}
	targets, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", t.Targets)
	if err != nil {
		return t, err
	}
	// Update retains the targets for rollback protection even if a newer root has revoked the keys that signed them.
	if err := root.VerifyDelegate(metadata.TARGETS, targets); err != nil {
		return t, rejectionError("targets.json", err)
	}
	if slices.Contains(t.Accepted, r) {
		return t, nil
	}
	listed, err := listedRules(targets.Signed)
	switch {
	case err != nil:
		return t, err
	case !slices.Contains(listed, r):
		return t, fleet.NewError(fleet.ErrDenied, "release",
			"managed rules %.40s are not listed: they were withdrawn or never signed", r.Version)
	case root.Signed.IsExpired(now):
		return t, expiredError(RootName(root.Signed.Version), root.Signed.Expires)
	case targets.Signed.IsExpired(now):
		return t, expiredError("targets.json", targets.Signed.Expires)
	}
	t.Accepted = append(slices.Clone(t.Accepted), r)
	return t, nil
}
