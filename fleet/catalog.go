package fleet

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// VersionState is the state of a node's release relative to the published releases.
type VersionState string

// Version states. A node without a supervisor report has no state.
const (
	UpToDate        VersionState = "up_to_date"
	UpdateAvailable VersionState = "update_available"
	// EndOfLife means that the release is no longer supported or was withdrawn.
	EndOfLife VersionState = "end_of_life"
)

// VersionStatus shows whether a node needs an upgrade. It is derived from the published releases and never stored.
type VersionStatus struct {
	// State is up_to_date, update_available or end_of_life.
	State VersionState `json:"state"`
	// Newest is the newest release for the node's platform, if the node runs an older release.
	Newest string `json:"newest,omitempty"`
	// Overdue is the reason why an upgrade is overdue. It is empty otherwise.
	Overdue string `json:"overdue,omitempty"`
}

// AuthorizeUpdate returns ErrDenied unless party p is responsible for updating the nodes of g.
func (g Group) AuthorizeUpdate(p Party) error {
	err := Authorize(DutyNodeUpdate, g.Spec.Form, p)
	if err != nil && p == Vendor {
		return NewError(ErrDenied, "group", "the client owns the nodes of group %s and applies releases to them", g.Name)
	}
	return err
}

// Catalog is the set of published binary releases, findings and patch plans.
type Catalog struct {
	// Listed contains the published releases, newest first. Available contains the versions that nodes can download.
	Listed    []NodeRelease
	Available []string
	Findings  []ReleaseFinding
	// Plans contains the published patch plans.
	Plans []PatchPlan
}

// VersionStatus returns the status of n at now. It returns nil if the node has no supervisor report or no release is
// published.
func (c Catalog) VersionStatus(n Node, now time.Time) *VersionStatus {
	h := n.Observed.Supervisor
	if h == nil || len(c.Listed) == 0 {
		return nil
	}
	u := VersionStatus{State: UpToDate}
	if newest := c.Newest(h.Platform); newest != "" && (h.Release == "" || CompareVersions(newest, h.Release) > 0) {
		u.State, u.Newest = UpdateAvailable, newest
	}
	if h.Release == "" { // the version of the originally installed binary is unknown
		return &u
	}
	switch i := slices.IndexFunc(c.Listed, func(r NodeRelease) bool { return r.Version == h.Release }); {
	case i < 0:
		u.State, u.Overdue = EndOfLife, fmt.Sprintf("release %s is no longer published", h.Release)
	case c.Listed[i].IsEndOfLife(now):
		u.State, u.Overdue = EndOfLife, fmt.Sprintf("support for release %s ended on %s", h.Release,
			c.Listed[i].SupportedUntil.UTC().Format(time.DateOnly))
	}
	for _, f := range c.Findings {
		if u.Overdue == "" && f.Release == h.Release && f.IsOpen() && !now.Before(f.Due()) {
			u.Overdue = fmt.Sprintf("%s had to be remediated by %s", f, f.Due().UTC().Format(time.DateOnly))
		}
	}
	return &u
}

// CheckEnrollment returns ErrDenied if a new node runs an end-of-life version. An unpublished version inherits the
// status of the next newer release. Nodes that are already enrolled are never rejected for their version, because they
// would keep serving without new rules and certificates.
func (c Catalog) CheckEnrollment(software string, now time.Time) error {
	version := strings.TrimPrefix(software, "v")
	if !validVersion(version) { // development build
		return nil
	}
	for _, r := range slices.Backward(c.Listed) {
		if CompareVersions(r.Version, version) < 0 {
			continue
		}
		if !r.IsEndOfLife(now) {
			break
		}
		return NewError(ErrDenied, "software",
			"the node runs release %s, which is too old: support for %s ended on %s; install a supported release "+
				"from 'fleetctl release list'",
			version, r.Version, r.SupportedUntil.UTC().Format(time.DateOnly))
	}
	return nil
}

// Newest returns the newest downloadable version for platform, or "" if there is none.
func (c Catalog) Newest(platform string) string {
	for _, r := range c.Listed {
		if _, ok := r.Binaries[platform]; ok && slices.Contains(c.Available, r.Version) {
			return r.Version
		}
	}
	return ""
}

// IsEndOfLife reports whether support for r has ended at now.
func (r NodeRelease) IsEndOfLife(now time.Time) bool {
	return !r.SupportedUntil.IsZero() && !now.Before(r.SupportedUntil)
}

// ReleaseFinding is a known vulnerability in a binary release.
type ReleaseFinding struct {
	// ID is the release version and the name, separated by a slash.
	ID string `json:"id"`
	// Release is the affected version.
	Release string `json:"release"`
	// Name is the identifier of the vulnerability, such as cve-2027-1234.
	Name string `json:"name"`
	// Severity is critical, high, medium or low. The remediation deadlines are 7, 30, 90 and 180 days.
	Severity FindingSeverity `json:"severity"`
	// Note is a free-text description.
	Note string `json:"note,omitempty"`
	// ClosedAt is when the finding was dismissed or remediated. It is omitted while the finding is open.
	ClosedAt time.Time `json:"closed_at,omitzero"`
	// CloseReason is the justification for closing the finding.
	CloseReason string `json:"close_reason,omitempty"`
	Meta
}

// FindingSeverity is the severity of a finding or an incident.
type FindingSeverity string

// Finding severities.
const (
	FindingCritical FindingSeverity = "critical"
	FindingHigh     FindingSeverity = "high"
	FindingMedium   FindingSeverity = "medium"
	FindingLow      FindingSeverity = "low"
)

// FindingSeverities lists the severities in descending order.
var FindingSeverities = []FindingSeverity{FindingCritical, FindingHigh, FindingMedium, FindingLow}

// deadlineDays is the number of days allowed for remediation, by severity.
var deadlineDays = map[FindingSeverity]int{FindingCritical: 7, FindingHigh: 30, FindingMedium: 90, FindingLow: 180}

// Validate returns an error unless s is in FindingSeverities.
func (s FindingSeverity) Validate() error {
	if deadlineDays[s] == 0 {
		return Invalid("severity", "%q is not a severity: use critical, high, medium or low", string(s))
	}
	return nil
}

// Due returns the remediation deadline for a finding of severity s that was recorded at found.
func (s FindingSeverity) Due(found time.Time) time.Time { return found.AddDate(0, 0, deadlineDays[s]) }

// MaxFindings is the maximum number of stored findings.
const MaxFindings = 1000

// FindingID returns the ID of the named finding in a release.
func FindingID(release, name string) string { return release + "/" + name }

// IsOpen reports whether f has not been closed.
func (f ReleaseFinding) IsOpen() bool { return f.ClosedAt.IsZero() }

// Due returns the deadline by which all nodes must have left the affected release.
func (f ReleaseFinding) Due() time.Time { return f.Severity.Due(f.CreatedAt) }

// String returns a human-readable name for f.
func (f ReleaseFinding) String() string {
	return fmt.Sprintf("%s (%s) of release %s", f.Name, f.Severity, f.Release)
}

// Validate checks the invariants of f.
func (f ReleaseFinding) Validate() error {
	if !validVersion(f.Release) {
		return Invalid("release", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", f.Release)
	}
	if err := ValidateID("finding", f.Name); err != nil {
		return err
	}
	if err := f.Severity.Validate(); err != nil {
		return err
	}
	if len(f.Note) > MaxCommentLength {
		return NewError(ErrTooLarge, "note", "the note has %d bytes; the limit is %d", len(f.Note), MaxCommentLength)
	}
	return nil
}

// CheckFindings returns the names of the open critical findings of r. If there are any, it returns ErrConflict unless
// override is set. An override without a reason results in ErrInvalid.
func CheckFindings(findings []ReleaseFinding, r ListedRelease, override bool, reason string) (names []string, err error) {
	for _, f := range findings {
		if !f.Blocks(r) {
			continue
		}
		if !override {
			return nil, NewError(ErrConflict, "release",
				"%s is open: choose an unaffected release, or pass --ignore-findings and --reason", f)
		}
		if reason == "" {
			return nil, Invalid("reason", "a reason is required to deploy a release with %s", f)
		}
		names = append(names, f.Name)
	}
	return names, nil
}

// Blocks reports whether f prevents the deployment of r unless it is overridden.
func (f ReleaseFinding) Blocks(r ListedRelease) bool {
	return r.Kind == "" && f.Release == r.Version && f.Severity == FindingCritical && f.IsOpen()
}
