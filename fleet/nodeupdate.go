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
		u.State, u.Overdue = EndOfLife, fmt.Sprintf("support for release %s ended on %s", h.Release, c.Listed[i].SupportedUntil.UTC().Format(time.DateOnly))
	}
	for _, f := range c.Findings {
		if u.Overdue == "" && f.Release == h.Release && f.IsOpen() && !now.Before(f.Due()) {
			u.Overdue = fmt.Sprintf("%s had to be remediated by %s", f, f.Due().UTC().Format(time.DateOnly))
		}
	}
	return &u
}

// CheckEnrollment returns ErrDenied if a new node runs an end-of-life version. An unpublished version inherits the
// status of the next newer release. Enrolled nodes are never cut off for their version, because they would keep serving
// without new rules and certificates.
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
		return NewError(ErrDenied, "software", "the node runs release %s, which is too old: support for %s ended on %s; install a supported release from 'fleetctl release list'",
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
