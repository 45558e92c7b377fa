package fleet

import (
	"fmt"
	"time"
)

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
// override is set, and ErrInvalid unless a reason is given.
func CheckFindings(findings []ReleaseFinding, r ListedRelease, override bool, reason string) (names []string, err error) {
	for _, f := range findings {
		if !f.Blocks(r) {
			continue
		}
		if !override {
			return nil, NewError(ErrConflict, "release", "%s is open: choose an unaffected release, or pass --ignore-findings and --reason", f)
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
