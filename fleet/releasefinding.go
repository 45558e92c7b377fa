package fleet

import (
	"fmt"
	"time"
)

// ReleaseFinding is a vulnerability that somebody found in a release of the edge hosts' programs.
type ReleaseFinding struct {
	// ID is Release and Name.
	ID string `json:"id"`
	// Release is the version that has it, Name what it is known by, such as CVE-2027-1234.
	Release  string          `json:"release"`
	Name     string          `json:"name"`
	Severity FindingSeverity `json:"severity"`
	// Note says more to people.
	Note string `json:"note,omitempty"`
	// ClosedAt is when it was found to be none, or to be dealt with, and Closed why; zero while it is open.
	ClosedAt    time.Time `json:"closed_at,omitzero"`
	CloseReason string    `json:"closed,omitempty"`
	Meta
}

// FindingSeverity is how bad a finding is, or an incident.
type FindingSeverity string

// The severities.
const (
	FindingCritical FindingSeverity = "critical"
	FindingHigh     FindingSeverity = "high"
	FindingMedium   FindingSeverity = "medium"
	FindingLow      FindingSeverity = "low"
)

// FindingSeverities lists them, the worst first.
var FindingSeverities = []FindingSeverity{FindingCritical, FindingHigh, FindingMedium, FindingLow}

// deadlineDays are within how many days of a finding nodes run another release.
var deadlineDays = map[FindingSeverity]int{FindingCritical: 7, FindingHigh: 30, FindingMedium: 90, FindingLow: 180}

// Validate reports whether s is one of the severities.
func (s FindingSeverity) Validate() error {
	if deadlineDays[s] == 0 {
		return Invalid("severity", "%q is not a severity: use critical, high, medium or low", string(s))
	}
	return nil
}

// Due is by when something as bad as s is to be dealt with that was found at a time.
func (s FindingSeverity) Due(found time.Time) time.Time { return found.AddDate(0, 0, deadlineDays[s]) }

// MaxFindings bounds the findings that are kept.
const MaxFindings = 1000

// FindingID names a finding.
func FindingID(release, name string) string { return release + "/" + name }

// IsOpen reports whether the finding is to be dealt with.
func (f ReleaseFinding) IsOpen() bool { return f.ClosedAt.IsZero() }

// Due is when no node may run the release any more.
func (f ReleaseFinding) Due() time.Time { return f.Severity.Due(f.CreatedAt) }

// String names f for people.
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

// CheckFindings names the open critical findings of a release, with which it goes further only if somebody overrides them and gives a reason:
// ErrConflict without the first, ErrInvalid without the second.
func CheckFindings(findings []ReleaseFinding, r ListedRelease, override bool, reason string) (names []string, err error) {
	for _, f := range findings {
		if !f.Blocks(r) {
			continue
		}
		if !override {
			return nil, NewError(ErrConflict, "release", "%s is open: take a release without it, or say --despite-findings and a --reason", f)
		}
		if reason == "" {
			return nil, Invalid("reason", "say with a reason why nodes take a release with %s", f)
		}
		names = append(names, f.Name)
	}
	return names, nil
}

// Blocks reports whether f keeps a release from nodes unless people overrule it.
func (f ReleaseFinding) Blocks(r ListedRelease) bool {
	return r.Kind == "" && f.Release == r.Version && f.Severity == FindingCritical && f.IsOpen()
}
